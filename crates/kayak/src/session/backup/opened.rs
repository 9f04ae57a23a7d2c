//! A backup that is decrypted into a private directory.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_agent::control_plane::etcd::Client;
use kayak_backup::{BackupError, Encrypted, KEYS, KeyFile, unpack};
use kayak_bundle::Bundle;
use kayak_core::backup::{Index, Manifest};
use kayak_core::pki::{KeyStore, Secret};
use kayak_engine::cluster::disks::ETCD_LOGS;
use kayak_engine::operations::sandbox::{SNAPSHOT, Sandbox};
use kayak_engine::store::asset_dir;

use super::{S3Args, VOLUMES, read_secret};
use crate::context::configuration::read_bytes;
use crate::context::passphrase::ask_passphrase;
use crate::context::{Context, disks, images};
use crate::error::CommandError;
use crate::output::Progress;

const PURPOSE: &str = "unpack the backup";

#[derive(clap::Args)]
pub struct SourceArgs {
    /// A backup, or a directory or `s3://BUCKET/PREFIX` for the newest one in it
    backup: String,

    /// The file with the private key, for a backup that is encrypted for a public key
    #[arg(short, long, value_name = "FILE")]
    identity: Option<Utf8PathBuf>,

    /// A file with the passphrase of the backup or of the private key, instead of a prompt
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<Utf8PathBuf>,

    #[command(flatten)]
    s3: S3Args,
}

/// Its files are removed when it is dropped, or when the process is killed.
pub struct Opened {
    pub location: String,
    pub manifest: Manifest,
    pub keys: KeyStore,
    /// Tar archives by node.
    pub volumes: BTreeMap<String, Utf8PathBuf>,
    pub sandbox: Sandbox,
}

impl SourceArgs {
    /// Decrypts and checks the whole backup. Without `with_volumes`, their archives stay empty.
    pub async fn open(&self, cx: &Context, with_volumes: bool) -> Result<Opened, CommandError> {
        let sandbox = Sandbox::new(&scratch(cx)?)?;
        let (store, progress) = (self.s3.store(cx, &self.backup)?, Progress::new(cx.output));
        progress.now("find the backup");
        let download = async { Ok(store.open(sandbox.directory()).await?) };
        let (location, file) = disks::writing(PURPOSE, &cx.dirs.cache, 0, download).await?;
        disks::require(PURPOSE, &cx.dirs.cache, if with_volumes { file.metadata()?.len() } else { 0 })?;
        let backup = Encrypted::new(file)?;
        let secret = progress.hidden(|| self.secret(backup.has_passphrase()))?;

        // Not beside the programs of the sandbox, which a forged backup could replace.
        let files = sandbox.directory().join("backup");
        let refusal = OnceCell::new();
        let is_wanted = |path: &Utf8Path| {
            if let Err(error) = disks::require_more(PURPOSE, &cx.dirs.cache) {
                refusal.get_or_init(|| error);
            }
            refusal.get().is_none() && (with_volumes || !path.starts_with(VOLUMES))
        };
        let unpacked = async { unpack(backup, &secret, &files, is_wanted) };
        let manifest = progress.step("decrypt and check the backup", unpacked).await?;
        refusal.into_inner().map_or(Ok(()), Err)?;
        progress.finish();
        let keys = asset_dir::read_keys(&files.join(KEYS))?;
        if !keys.has_roots() {
            return Err(BackupError::Damaged("it lacks keys of the cluster".into()).into());
        }
        fs::rename(files.join(SNAPSHOT), sandbox.directory().join(SNAPSHOT))?;
        Ok(Opened { location, manifest, keys, volumes: archives(&files.join(VOLUMES))?, sandbox })
    }

    fn secret(&self, is_passphrase: bool) -> Result<Secret, CommandError> {
        let passphrase =
            |prompt| self.passphrase_file.as_deref().map_or_else(|| ask_passphrase(prompt), read_secret);
        match (is_passphrase, &self.identity) {
            (true, _) => passphrase("Passphrase of the backup: "),
            (false, Some(path)) => KeyFile::new(read_bytes(path).map_err(CommandError::of_usage)?)?
                .open(|| passphrase("Passphrase of the private key: ")),
            (false, None) => Err(CommandError::usage("the backup is encrypted for a public key")
                .hint("name the file with the private key: `--identity FILE`")),
        }
    }
}

impl Opened {
    /// Starts etcd on the snapshot, and lists the objects.
    pub async fn index(&mut self, bundle: &Bundle) -> Result<Index, CommandError> {
        let snapshot = self.sandbox.directory().join(SNAPSHOT);
        disks::require(PURPOSE, self.sandbox.directory(), fs::metadata(snapshot)?.len() + ETCD_LOGS)?;
        let socket = self.sandbox.start_etcd(bundle, &images(None)?.etcd).await?;
        Ok(Client::without_tls(&format!("unix://{socket}"))?.index().await?)
    }
}

fn archives(directory: &Utf8Path) -> Result<BTreeMap<String, Utf8PathBuf>, CommandError> {
    fs::create_dir_all(directory)?;
    let by_node = |path: Utf8PathBuf| (path.file_stem().unwrap_or_default().to_owned(), path);
    directory.read_dir_utf8()?.map(|entry| Ok(by_node(entry?.into_path()))).collect()
}

/// Returns a directory for this process, and removes those that a power cut left.
fn scratch(cx: &Context) -> Result<Utf8PathBuf, CommandError> {
    let parent = camino::absolute_utf8(cx.dirs.cache.join("opened"))?;
    fs::create_dir_all(&parent)?;
    for entry in parent.read_dir_utf8()? {
        let entry = entry?;
        // The sandbox of a process that has just ended removes itself at the same time.
        if !Utf8Path::new("/proc").join(entry.file_name()).exists()
            && let Err(error) = fs::remove_dir_all(entry.path())
        {
            tracing::info!("{error}");
        }
    }
    Ok(parent.join(std::process::id().to_string()))
}
