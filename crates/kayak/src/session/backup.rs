//! Makes and opens backups.

pub mod bucket;
mod opened;
pub mod scheduled;

pub use opened::{Opened, SourceArgs};

use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_agent::control_plane::etcd::Members;
use kayak_backup::{BackupError, Draft, KEYS, Kind, Name, Recipients, Store, Writer, select_profile};
use kayak_core::backup::{LAST_BACKUP_KEY, LastBackup, Manifest, Origin};
use kayak_core::object::digest;
use kayak_core::pki::{KeyStore, Secret};
use kayak_engine::operations::sandbox::SNAPSHOT;
use kayak_engine::store::asset_dir;
use time::OffsetDateTime;

use crate::context::Context;
use crate::context::configuration::read;
use crate::context::passphrase::ask_passphrase;
use crate::error::CommandError;

/// The directory of a backup with the volumes, `NODE.tar` each.
pub const VOLUMES: &str = "volumes";

/// What a backup needs disk space for.
pub const PURPOSE: &str = "write the backup";

/// A backup to make.
pub struct Backup {
    pub name: Name,
    origin: Origin,
    /// By their paths in an asset directory.
    keys: BTreeMap<String, String>,
}

impl Backup {
    /// See [`KeyStore::given_files`] for `given_files`.
    pub fn new(
        origin: Origin,
        kind: Kind,
        roots: &KeyStore,
        given_files: BTreeMap<String, String>,
    ) -> Result<Self, CommandError> {
        // Clusters may share CAs, but not this key.
        let cluster =
            format!("{}_{}", origin.cluster, &digest(roots.service_account()?.key.expose().as_bytes())[..8]);
        let roots = roots
            .root_files()?
            .into_iter()
            .map(|(name, key)| (format!("tls/{name}"), key.expose().to_owned()));
        let name = Name { time: OffsetDateTime::now_utc().unix_timestamp(), cluster, kind };
        Ok(Self { name, origin, keys: roots.chain(given_files).collect() })
    }

    /// Writes everything but volumes.
    pub async fn write(
        &self,
        draft: Draft,
        recipients: &Recipients,
        members: &Members,
    ) -> Result<Writer<Draft>, CommandError> {
        // The cluster's work comes first. On Linux, this concerns the calling thread only.
        rustix::process::setpriority_process(None, 19)?;
        let mut writer =
            Writer::new(draft, recipients, &Manifest { time: self.name.time, origin: self.origin.clone() })?;
        for (path, content) in &self.keys {
            writer.add_file(&format!("{KEYS}/{path}"), content.as_bytes())?;
        }
        members.snapshot(|bytes| writer.append(SNAPSHOT, bytes)).await?;
        Ok(writer)
    }
}

/// Returns the directory that a draft is written to: the store's, or `scratch` before an upload.
pub fn draft_directory(store: &Store, name: &Name, scratch: &Utf8Path) -> Utf8PathBuf {
    let location = Utf8PathBuf::from(store.location(name));
    location.parent().filter(|_| location.is_absolute()).unwrap_or(scratch).to_owned()
}

/// Records a backup for `kayak status`. The backup is good even if that fails, as it does when etcd is full.
pub async fn record(members: &Members, backup: &LastBackup) {
    let put = async {
        Ok::<_, CommandError>(
            members.most_advanced().await?.1.put(LAST_BACKUP_KEY, serde_json::to_vec(backup)?).await?,
        )
    };
    if let Err(error) = put.await {
        tracing::warn!("`kayak status` will not show this backup: {}", error.line());
    }
}

#[derive(clap::Args)]
pub struct S3Args {
    /// A file with `AWS_ACCESS_KEY_ID=…` and similar lines; by default the environment, or `backup.s3CredentialsFile`
    #[arg(long, value_name = "FILE")]
    s3_credentials_file: Option<Utf8PathBuf>,

    /// The profile to use, if that file has several as `~/.aws/credentials` does
    #[arg(long, value_name = "NAME", env = "AWS_PROFILE")]
    s3_profile: Option<String>,
}

impl S3Args {
    pub fn store(&self, cx: &Context, location: &str) -> Result<Store, CommandError> {
        let credentials = match (&self.s3_credentials_file, cx.cluster_name()) {
            (Some(path), _) => Some(
                select_profile(&read_secret(path)?, self.s3_profile.as_deref()).map_err(BackupError::from)?,
            ),
            (None, Ok(name)) if std::env::var_os("AWS_ACCESS_KEY_ID").is_none() => {
                asset_dir::read_keys(&cx.dirs.assets(&name))?.s3_credentials
            }
            (None, _) => None,
        };
        Ok(Store::new(location, credentials.as_ref())?)
    }
}

/// Reads a file without the newline that editors append.
pub fn read_secret(path: &Utf8Path) -> Result<Secret, CommandError> {
    Ok(Secret::new(read(path).map_err(CommandError::of_usage)?.trim_end_matches(['\r', '\n']).into()))
}

/// Reads the passphrase for a new file, or asks for it twice.
pub fn new_passphrase(file: Option<&Utf8Path>) -> Result<Secret, CommandError> {
    let passphrase = file.map_or_else(|| ask_passphrase("New passphrase: "), read_secret)?;
    if file.is_none() && passphrase != ask_passphrase("Again: ")? {
        return Err(CommandError::usage("the passphrases differ"));
    }
    if passphrase.expose().is_empty() {
        return Err(
            CommandError::usage("the passphrase is empty").hint("the file contains all keys of the cluster")
        );
    }
    Ok(passphrase)
}
