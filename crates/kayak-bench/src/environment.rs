//! The directories, addresses and programs of a measurement.

use std::net::Ipv4Addr;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err::{self as fs, File};
use ipnet::Ipv4Net;
use kayak_engine::host::dirs::Dirs;
use rustix::fs::FlockOperation;

use crate::error::BenchError;

/// The directory for files of the measurement in a node, below `/var` on its disk.
pub const NODE_DIR: &str = "/var/lib/kayak-bench";
/// The machine's address on the nodes' network.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 252, 71, 1);
/// The address of the first node.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 252, 71, 2);
pub const NODES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 252, 71, 0), 24);
pub const PODS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 211, 0, 0), 16);
pub const SERVICES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 151, 0, 0), 16);
/// The address of cluster DNS, with kayak and with kubeadm.
pub const DNS: Ipv4Addr = Ipv4Addr::new(10, 151, 0, 10);

#[derive(Debug, clap::Args)]
pub struct EnvironmentArgs {
    /// The kayak that is measured
    #[arg(long, value_name = "FILE")]
    kayak: Utf8PathBuf,

    /// The directory for logs
    #[arg(long, default_value = "target/bench", value_name = "DIR")]
    logs: Utf8PathBuf,

    /// A file to lock while a cluster runs, if others measure on the same machine
    #[arg(long, value_name = "FILE")]
    lock: Option<Utf8PathBuf>,
}

#[derive(Debug, Clone)]
pub struct Environment {
    /// The kayak that is measured.
    pub kayak: Utf8PathBuf,
    /// The program of this process.
    pub own: Utf8PathBuf,
    pub logs: Utf8PathBuf,
    /// kayak's state directory.
    pub state: Utf8PathBuf,
    pub cache: Utf8PathBuf,
    lock: Option<Utf8PathBuf>,
}

impl Environment {
    pub fn new(args: &EnvironmentArgs) -> Result<Self, BenchError> {
        fs::create_dir_all(&args.logs)?;
        let text = |path| Utf8PathBuf::from_path_buf(path).map_err(BenchError::NotText);
        let logs = text(fs::canonicalize(&args.logs)?)?;
        Ok(Self {
            kayak: text(fs::canonicalize(&args.kayak)?)?,
            own: text(std::env::current_exe()?)?,
            state: logs.join("state"),
            logs,
            cache: Dirs::from_env().cache,
            lock: args.lock.clone(),
        })
    }

    /// Creates an empty directory for the logs of one run.
    pub fn run_logs(&self, name: &str) -> Result<Utf8PathBuf, BenchError> {
        let directory = self.logs.join(name);
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        Ok(directory)
    }

    /// Waits for other measurements on this machine. The lock ends when the file is closed.
    pub fn lock(&self) -> Result<Option<File>, BenchError> {
        let Some(path) = &self.lock else { return Ok(None) };
        let file = File::create(path)?;
        rustix::fs::flock(&file, FlockOperation::LockExclusive).map_err(std::io::Error::from)?;
        Ok(Some(file))
    }

    /// The path of a node's persistent directory on this machine, as in the paths of the local driver.
    pub fn node_dir(&self, cluster: &str, node: &str, directory: &str) -> Utf8PathBuf {
        self.state.join(cluster).join("nodes").join(node).join(directory)
    }

    /// Where a node has its [`NODE_DIR`] on this machine.
    pub fn bench_dir(&self, cluster: &str, node: &str) -> Utf8PathBuf {
        self.node_dir(cluster, node, "var").join(NODE_DIR.trim_start_matches("/var/"))
    }
}

/// Writes a file, and creates its directory if needed.
pub fn write(path: &Utf8Path, content: impl AsRef<[u8]>) -> Result<(), BenchError> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    Ok(fs::write(path, content)?)
}
