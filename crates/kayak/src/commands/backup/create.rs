use camino::{Utf8Path, Utf8PathBuf};
use kayak_agent::node::volumes::{pack_command, size_command};
use kayak_backup::{Draft, Kind, Recipients, Writer};
use kayak_core::backup::Origin;
use kayak_core::base::paths::VOLUMES_DIR;
use kayak_core::cluster::Cluster;
use kayak_engine::driver::{ExecIo, NodeId};
use kayak_engine::store::asset_dir;
use tokio::io::AsyncReadExt as _;

use crate::context::{Context, block_on, disks, etcd};
use crate::error::CommandError;
use crate::output::status::megabytes;
use crate::output::{self, Progress};
use crate::session::backup::{Backup, PURPOSE, S3Args, VOLUMES, draft_directory, new_passphrase, record};
use crate::session::{require_own, running_cluster};

const BUFFER: usize = 64 << 10;

#[derive(clap::Args)]
pub struct CreateArgs {
    /// A new file `NAME.age`, a directory, or `s3://BUCKET/PREFIX`; by default where scheduled backups go, else here
    destination: Option<String>,

    /// Encrypt for this public key; by default for `backup.recipients`, else with a passphrase
    #[arg(short, long, value_name = "KEY")]
    recipient: Vec<String>,

    /// A file with the passphrase, instead of a prompt
    #[arg(long, value_name = "FILE", conflicts_with = "recipient")]
    passphrase_file: Option<Utf8PathBuf>,

    /// Add `/var/volumes` of this machine's nodes
    #[arg(long)]
    with_volumes: bool,

    /// Afterwards, delete all but the newest N backups of this cluster and kind
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,

    #[command(flatten)]
    s3: S3Args,
}

impl CreateArgs {
    fn recipients(&self, configured: &[String]) -> Result<Recipients, CommandError> {
        let keys = if self.recipient.is_empty() { configured } else { &self.recipient };
        if self.passphrase_file.is_none() && !keys.is_empty() {
            return Ok(Recipients::public_keys(keys)?);
        }
        Ok(Recipients::passphrase(&new_passphrase(self.passphrase_file.as_deref())?))
    }
}

pub fn run(cx: &Context, args: &CreateArgs) -> Result<(), CommandError> {
    // `--keep` shows that a directory is meant.
    if let Some(destination) =
        args.destination.as_deref().filter(|it| args.keep.is_none() && is_misnamed_file(it.as_ref()))
    {
        let file = Utf8Path::new(destination).with_extension("age");
        return Err(CommandError::usage(format!(
            "the file of a backup must end in `.age`, and `{destination}` does not"
        ))
        .hint(format!(
            "write `{file}` for a file, or `{destination}/` for a new directory; nothing was changed"
        )));
    }
    let name = running_cluster(cx)?;
    // A backup names the configured nodes, which a machine that joined does not know.
    require_own(cx, &name)?;
    let assets = cx.dirs.assets(&name);
    let cluster = asset_dir::read(&assets)?.cluster;
    let destination = args.destination.clone().or_else(|| cluster.config.backup.destination());
    let store = args.s3.store(cx, destination.as_deref().unwrap_or("."))?;
    if store.is_one_file() && args.keep.is_some() {
        return Err(CommandError::usage("`--keep` needs a directory or a bucket, not one file"));
    }
    let recipients = args.recipients(&cluster.config.backup.recipients)?;
    let keys = asset_dir::read_keys(&assets)?;
    let kind = if args.with_volumes { Kind::WithVolumes } else { Kind::Manual };
    let backup = Backup::new(Origin::of(&cluster), kind, &keys, keys.given_files())?;
    block_on(async {
        let (members, progress) = (etcd::members(cx, &name).await?, Progress::new(cx.output));
        let draft = store.begin(&backup.name, &cx.dirs.cluster(&name)).await?;
        let directory = draft_directory(&store, &backup.name, &cx.dirs.cluster(&name));
        let writer = disks::writing(PURPOSE, &directory, members.snapshot_size().await?, async {
            let mut writer =
                progress.step("save objects and keys", backup.write(draft, &recipients, &members)).await?;
            if args.with_volumes {
                progress.step("save volumes", add_volumes(cx, &cluster, &directory, &mut writer)).await?;
            }
            Ok(writer)
        })
        .await?;
        let stored =
            progress.step("store and read back", store.commit(writer.finish()?, &backup.name)).await?;
        record(&members, &stored).await;
        progress.finish();
        let message =
            format!("cluster `{name}` is saved in `{}` ({})", stored.location, megabytes(stored.bytes));
        output::result(cx.output, &stored, &message)?;
        if let Some(keep) = args.keep {
            store.prune(&backup.name, keep).await?;
        }
        Ok(())
    })
}

/// Whether a destination looks like the name of a file, but would become a directory.
fn is_misnamed_file(path: &Utf8Path) -> bool {
    let is_other = |ending: &str| {
        ending != "age"
            && (2..=6).contains(&ending.len())
            && ending.starts_with(|first: char| first.is_ascii_alphabetic())
    };
    path.extension().is_some_and(is_other)
        && !path.as_str().ends_with('/')
        && !path.as_str().contains("://")
        && !path.is_dir()
}

async fn add_volumes(
    cx: &Context,
    cluster: &Cluster,
    directory: &Utf8Path,
    writer: &mut Writer<Draft>,
) -> Result<(), CommandError> {
    // How well they compress is unknown, so this refuses nothing.
    if let Err(error) = disks::require(PURPOSE, directory, size_of_volumes(cx, cluster).await?) {
        tracing::warn!("unless the volumes compress well, there is {}", error.line());
    }
    let mut bytes = 0;
    for node in &cluster.nodes {
        bytes += add_volumes_of(cx, &NodeId::new(cluster.name(), &node.name), writer).await?;
    }
    if bytes == 0 {
        tracing::warn!("the backup has no volumes: no node has `{VOLUMES_DIR}`");
    }
    if cluster.config.join {
        tracing::warn!("volumes of machines that joined are not in the backup");
    }
    Ok(())
}

async fn size_of_volumes(cx: &Context, cluster: &Cluster) -> Result<u64, CommandError> {
    let mut bytes = 0;
    for node in &cluster.nodes {
        let output = cx.driver().output(&NodeId::new(cluster.name(), &node.name), &size_command()).await?;
        let printed = String::from_utf8_lossy(&output.stdout);
        bytes += printed.split('\t').next().and_then(|size| size.parse().ok()).unwrap_or(0);
    }
    Ok(bytes)
}

/// Returns the size of the node's archive.
async fn add_volumes_of(
    cx: &Context,
    node: &NodeId,
    writer: &mut Writer<Draft>,
) -> Result<usize, CommandError> {
    let ((stdout, mut archive), mut stderr) = (tokio::io::duplex(BUFFER), Vec::new());
    let pack = async {
        // Dropped with this future, which ends the archive.
        let mut stdout = stdout;
        let io = ExecIo::Streams { stdin: &mut tokio::io::empty(), stdout: &mut stdout, stderr: &mut stderr };
        Ok::<_, CommandError>(cx.driver().exec(node, &pack_command(), io).await?)
    };
    let copy = async {
        let (name, mut buffer, mut bytes) = (format!("{VOLUMES}/{}.tar", node.name), vec![0; BUFFER], 0);
        while let count @ 1.. = archive.read(&mut buffer).await? {
            writer.append(&name, &buffer[..count])?;
            bytes += count;
        }
        Ok(bytes)
    };
    let (code, bytes) = tokio::try_join!(pack, copy)?;
    let (node, reason) = (&node.name, String::from_utf8_lossy(stderr.trim_ascii()));
    match code {
        0 => {}
        1 if bytes > 0 => tracing::warn!(
            "files on `{node}` may be inconsistent; stop their pods for a clean copy:\n{reason}"
        ),
        _ => return Err(CommandError::failed(format!("failed to read the volumes of `{node}`: {reason}"))),
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_with_another_ending_does_not_become_a_directory() {
        for file in ["x.bak", "/mnt/home.tar.gz", "x.AGE"] {
            assert!(is_misnamed_file(file.into()), "{file}");
        }
        let existing = tempfile::Builder::new().suffix(".bak").tempdir().unwrap();
        let existing = existing.path().to_str().unwrap();
        for other in
            ["x.age", "x.bak/", "backups", "backups.d", "2026.12.26", "s3://my.bucket", ".", existing]
        {
            assert!(!is_misnamed_file(other.into()), "{other}");
        }
    }
}
