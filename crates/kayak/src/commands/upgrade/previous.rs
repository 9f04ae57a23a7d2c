//! What a cluster was before its last upgrade: for `kayak upgrade undo`.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::base::chain::chain;
use kayak_core::base::format;
use kayak_core::base::paths::BINARY;
use kayak_core::object::digest;
use kayak_core::render::assets::{Assets, CLUSTER_FILE};
use kayak_engine::driver::NodeId;
use kayak_engine::store::asset_dir;
use serde::{Deserialize, Serialize};

use crate::context::{Context, block_on, etcd};
use crate::error::CommandError;
use crate::host::atomic_write;

/// A directory of the cluster, which only root may read.
pub(super) struct Previous {
    cluster: String,
    directory: Utf8PathBuf,
    /// The cluster's own programs.
    programs: Utf8PathBuf,
}

/// The last upgrade.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The kayak that upgrades, by its digest, and the version of Kubernetes.
    to: String,
    finished: bool,
}

const RECORD: &str = "upgrade.json";

impl Previous {
    pub(super) fn of(cx: &Context, cluster: &str) -> Self {
        let directory = cx.dirs.cluster(cluster);
        Self {
            cluster: cluster.into(),
            programs: directory.join("bin"),
            directory: directory.join("previous"),
        }
    }

    pub(super) fn assets(&self) -> Utf8PathBuf {
        self.directory.join("assets")
    }

    pub(super) fn snapshot(&self) -> Utf8PathBuf {
        self.directory.join("etcd.db")
    }

    pub(super) fn program(&self) -> Utf8PathBuf {
        self.directory.join("kayak")
    }

    fn record(&self) -> Option<Record> {
        format::read(&fs::read(self.directory.join(RECORD)).ok()?).ok()
    }

    /// Returns the format that the former kayak wrote; `None` if no upgrade was made.
    pub(super) fn format(&self) -> Option<u64> {
        self.record()?;
        format::version(&fs::read(self.assets().join(CLUSTER_FILE)).ok()?)
    }

    /// Whether the last upgrade was interrupted.
    pub(super) fn is_unfinished(&self) -> bool {
        self.record().is_some_and(|record| !record.finished)
    }

    /// Keeps the cluster's kayak, its assets and a snapshot of etcd, then makes this kayak the cluster's own. After an
    /// interrupted upgrade the former ones stay: the cluster is a mixture of two versions then.
    pub(super) fn keep(&self, cx: &Context, kubernetes: &str) -> Result<(), CommandError> {
        let own = fs::read(std::env::current_exe()?)?;
        let to = format!("{} {kubernetes}", digest(&own));
        if !self.record().is_some_and(|record| !record.finished || record.to == to) {
            let saved = self.save(cx, to);
            remove(&self.partial())?;
            saved?;
        }
        self.replace_programs(&own).map(drop)
    }

    /// Where [`Self::save`] writes.
    fn partial(&self) -> Utf8PathBuf {
        self.directory.with_extension("partial")
    }

    fn save(&self, cx: &Context, to: String) -> Result<(), CommandError> {
        let partial = Self { directory: self.partial(), ..Self::of(cx, &self.cluster) };
        remove(&partial.directory)?;
        std::fs::DirBuilder::new().mode(0o700).create(&partial.directory)?;
        let assets = asset_dir::read(&cx.dirs.assets(&self.cluster))?;
        block_on(async {
            write_program(&partial.program(), &node_program(cx, &assets).await?)?;
            Ok(etcd::members(cx, &self.cluster).await?.save_snapshot(partial.snapshot().as_ref()).await?)
        })?;
        asset_dir::write(&partial.assets(), &assets)?;
        partial.write_record(&Record { to, finished: false })?;
        remove(&self.directory)?;
        Ok(fs::rename(&partial.directory, &self.directory)?)
    }

    pub(super) fn finish(&self) -> Result<(), CommandError> {
        let Some(record) = self.record().filter(|record| !record.finished) else { return Ok(()) };
        self.write_record(&Record { finished: true, ..record })
    }

    fn write_record(&self, record: &Record) -> Result<(), CommandError> {
        Ok(atomic_write::write(&self.directory.join(RECORD), format::write(record)?.as_bytes())?)
    }

    /// Makes the former kayak the cluster's own, and returns its path.
    pub(super) fn restore_program(&self) -> Result<Utf8PathBuf, CommandError> {
        self.replace_programs(&fs::read(self.program())?)
    }

    /// Writes the cluster's own kayak, which starts it at boot. kubectl is copied from the bundle when it is needed next.
    fn replace_programs(&self, kayak: &[u8]) -> Result<Utf8PathBuf, CommandError> {
        fs::create_dir_all(&self.programs)?;
        match fs::remove_file(self.programs.join("kubectl")) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let own = self.programs.join("kayak");
        write_program(&own, kayak)?;
        Ok(own)
    }

    pub(super) fn remove(&self) -> Result<(), CommandError> {
        Ok(remove(&self.directory)?)
    }
}

/// Copies the kayak that runs in the nodes: the user may have replaced the one of this machine.
async fn node_program(cx: &Context, assets: &Assets) -> Result<Vec<u8>, CommandError> {
    let driver = cx.driver();
    for node in assets.cluster.controllers() {
        let id = NodeId::new(assets.cluster.name(), &node.name);
        match driver.output(&id, &["cat", BINARY].map(str::to_owned)).await {
            Ok(output) if output.code == 0 => return Ok(output.stdout),
            Ok(output) => tracing::info!("{}", String::from_utf8_lossy(&output.stderr)),
            Err(error) => tracing::info!("{}", chain(&error)),
        }
    }
    Err(CommandError::failed("failed to copy the cluster's kayak: no controller answers"))
}

fn write_program(path: &Utf8Path, content: &[u8]) -> Result<(), CommandError> {
    let set_mode = |file: &std::fs::File| file.set_permissions(Permissions::from_mode(0o755));
    Ok(atomic_write::replace(path, content, set_mode)?)
}

fn remove(directory: &Utf8Path) -> std::io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
