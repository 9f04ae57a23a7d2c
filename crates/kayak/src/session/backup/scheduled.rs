//! A scheduled backup, inside a controller.
//!
//! Every controller looks at the destination, each a little later than the one before, and makes the backup if it is still
//! missing. So the schedule depends on no particular node.

use std::time::Duration;

use camino::Utf8Path;
use kayak_agent::control_plane::etcd::Members;
use kayak_backup::{Kind, Recipients, Store};
use kayak_core::backup::Schedule;
use kayak_core::base::paths::{BACKUP_DIR, BACKUP_SCHEDULE, NODE_CONFIG, SECRETS_DIR};
use kayak_core::base::{duration, format};
use kayak_core::node::NodeConfig;
use kayak_core::pki::{S3_CREDENTIALS, Secret};
use kayak_core::render::shared_secrets::PKI;
use kayak_engine::store::asset_dir;

use super::{Backup, PURPOSE, draft_directory, record};
use crate::context::disks;
use crate::error::CommandError;

/// The longest time that a controller gives the one before it, in seconds.
const TURN: i64 = 600;

/// Makes the backup if it is due. Returns the seconds until the next one.
pub async fn run() -> Result<i64, CommandError> {
    let Schedule { settings, origin, given_files } = format::read(&fs_err::read(BACKUP_SCHEDULE)?)?;
    let every = duration::seconds(&settings.every).map_err(CommandError::usage)?;
    // Only configured controllers have the directory.
    let node: NodeConfig = format::read(&fs_err::read(NODE_CONFIG)?)?;
    if settings.directory.is_some() && node.candidate.is_some() {
        return Ok(every);
    }
    if let Some(directory) = settings.directory.as_ref().filter(|_| !Utf8Path::new(BACKUP_DIR).exists()) {
        return Err(CommandError::failed(format!(
            "`{directory}` was missing when the node started; mount it, and run `kayak up`"
        )));
    }
    let credentials = given_files.get(S3_CREDENTIALS).cloned().map(Secret::new);
    let store = Store::new(settings.s3.as_deref().unwrap_or(BACKUP_DIR), credentials.as_ref())?;
    let (members, rank) = Members::of_node()?;
    let next = async || {
        let roots = asset_dir::read_tls(&Utf8Path::new(SECRETS_DIR).join(PKI))?;
        let backup = Backup::new(origin.clone(), Kind::Scheduled, &roots, given_files.clone())?;
        let last = backup.name.series(store.list().await?).first().map(|last| last.time);
        Ok::<_, CommandError>((last.map_or(0, |last| last + every - backup.name.time), backup))
    };
    let (mut left, mut backup) = next().await?;
    if left <= 0 {
        let turn = TURN.min(every / 4) * i64::try_from(rank)?;
        tokio::time::sleep(Duration::from_secs(turn.unsigned_abs())).await;
        (left, backup) = next().await?;
    }
    // Reading back is tried again until the next backup is due, and status reports each failure.
    let stored = if left <= 0 {
        let draft = store.begin(&backup.name, "/var".into()).await?;
        let recipients = Recipients::public_keys(&settings.recipients)?;
        let directory = draft_directory(&store, &backup.name, "/var".into());
        let write = backup.write(draft, &recipients, &members);
        let writer = disks::writing(PURPOSE, &directory, members.snapshot_size().await?, write).await?;
        left = every;
        Some(store.commit(writer.finish()?, &backup.name).await?)
    } else {
        store.verify_newest(&backup.name).await?
    };
    if let Some(mut stored) = stored {
        if let (Some(directory), Some(file)) =
            (&settings.directory, Utf8Path::new(&stored.location).file_name())
        {
            stored.location = directory.join(file).into();
        }
        record(&members, &stored).await;
    }
    store.prune(&backup.name, settings.keep).await?;
    Ok(left)
}
