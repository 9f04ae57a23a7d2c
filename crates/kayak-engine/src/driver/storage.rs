//! What a driver reports of a node's files and mounts.

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};

/// A file or directory that a pod or an installer has written into a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenPath {
    /// In the node.
    pub path: Utf8PathBuf,
    pub bytes: u64,
}

/// How a node's mounts compare with its machine. All paths are those of the machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountReport {
    /// Those of the paths in question that exist.
    pub existing: Vec<Utf8PathBuf>,
    pub missing_devices: Vec<Utf8PathBuf>,
    /// The node does not start without them.
    pub missing_directories: Vec<Utf8PathBuf>,
    /// The running node still sees what was at these paths before.
    pub stale: Vec<Utf8PathBuf>,
}
