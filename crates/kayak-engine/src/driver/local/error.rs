use std::io;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::format::FormatError;

use super::command::CommandError;

#[derive(Debug, thiserror::Error)]
pub enum LocalError {
    #[error(
        "the volumes in `{0}` are missing: mount their disk, or create the directory to start without them"
    )]
    NoVolumes(Utf8PathBuf),
    #[error("invalid name `{0}`: it needs 1 to 63 of a-z, 0-9 and -, and must not start or end with -")]
    Name(String),
    #[error(transparent)]
    Command(#[from] CommandError),
    /// Only for errors of `fs_err`, which name the path.
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("failed to read `{path}`")]
    Read { path: Utf8PathBuf, source: io::Error },
    #[error("failed to write `{path}`")]
    Write { path: Utf8PathBuf, source: io::Error },
    #[error("failed to lock `{path}`")]
    Lock { path: Utf8PathBuf, source: io::Error },
    #[error("failed to unmount `{path}`")]
    Unmount { path: Utf8PathBuf, source: io::Error },
    #[error("failed to parse `{what}`")]
    Parse { what: String, source: serde_json::Error },
    #[error("failed to read `{path}`, in which kayak recorded what it created")]
    Record { path: Utf8PathBuf, source: FormatError },
    #[error("failed to open the bundle")]
    Bundle(#[source] kayak_bundle::OpenError),
    #[error("bundle `{bundle}` has no image `{image}`")]
    NoImage { bundle: Utf8PathBuf, image: String },
    #[error("failed to unpack image `{image}`")]
    Unpack { image: String, source: super::super::Cause },
    #[error("cluster `{0}` was not prepared on this machine")]
    NotPrepared(String),
    #[error("node `{0}` was not created on this machine")]
    NotCreated(String),
    #[error("node `{0}` does not run")]
    NotRunning(String),
    #[error("failed to list the nftables tables")]
    Tables(#[source] io::Error),
    #[error("{0} lets no other program add rules; add them there, or set `network.firewall: ignore`")]
    OwnedTable(String),
    #[error("the network daemon failed")]
    Daemon(#[source] io::Error),
    #[error("failed to listen at {address} for DNS queries of the cluster")]
    Relay { address: std::net::SocketAddr, source: io::Error },
    #[error("failed to list the addresses")]
    Addresses(#[source] io::Error),
    #[error("failed to remove the network: its tools are in the node image, and `{0}` has none")]
    NoTools(Utf8PathBuf),
    #[error("`{0}` is not below a persistent directory of the node")]
    NotPersistent(Utf8PathBuf),
    #[error("failed to stop process {pid}")]
    Signal { pid: u32, source: io::Error },
    #[error("processes {pids:?} of control group `{group}` did not exit after SIGKILL")]
    Survivors { group: String, pids: Vec<u32> },
    #[error("an internal task failed")]
    Task(#[source] tokio::task::JoinError),
}

impl LocalError {
    pub(crate) fn read(path: &Utf8Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Read { path, source }
    }

    pub(crate) fn write(path: &Utf8Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Write { path, source }
    }
}
