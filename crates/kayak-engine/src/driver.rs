//! Node containers: how they are created and reached.
//!
//! A driver is a folder that implements [`Driver`]: [`local`] for this machine, [`machines`] for others.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Instant;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use ipnet::IpNet;
use kayak_core::base::format::UPDATABLE_AGENT;
use kayak_core::base::paths::BINARY;
use kayak_core::cluster::{Cluster, HostNetwork, MachineFacts};
use kayak_core::health::firewall::Exposure;
use kayak_core::health::preflight::Finding;
use kayak_core::node::disk::Disk;
use kayak_core::plan::{ContainerState, Update};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::event::Listener;

mod cluster_spec;
mod file;
mod leftovers;
pub mod local;
pub mod machines;
mod storage;

pub use self::cluster_spec::cluster_spec;
pub(crate) use self::file::Base64;
pub use self::file::{FileContent, NodeFile};
pub use self::leftovers::{Comparison, Kind, Leftover, Thing};
pub use self::storage::{MountReport, WrittenPath};

/// The directories of a node whose files a driver can read and write, also while the node is stopped.
pub const PERSISTENT: [&str; 2] = ["/var", "/etc/kubernetes"];

/// Creates and reaches node containers. Every method may be repeated, and completes what an interrupted call began.
///
/// # What a node consists of
///
/// - The root file system is [`NodeSpec::image`] with what the node has written. At each start the image's programs are
///   reset, and the running kayak becomes [`BINARY`]: it is both init and agent.
/// - The directories [`PERSISTENT`] are separate from it. `/run` and `/tmp` are empty at each start.
/// - Later mounts of the machine propagate into [`NodeSpec::mounts`], and none of the node's propagate back.
/// - [`NodeSpec::command`] is process 1. It runs as root with every capability and device that the machine can grant,
///   may write to `/proc/sys` and cgroups, and has no seccomp or AppArmor profile.
/// - The host name is the node's name, and the addresses are those of [`NodeSpec::network`].
/// - containerd's root, `/var/lib/containerd`, holds the bundle's images: nodes have no registry.
///
/// Everything else is done by running a program in the node, or by a file in a persistent directory.
#[async_trait]
pub trait Driver: fmt::Debug + Send + Sync {
    /// Reads the name servers, addresses and CAs of the machine on which the nodes run.
    async fn facts(&self) -> Result<MachineFacts, DriverError>;

    /// Checks whether a cluster can run on the machine. Returns all findings, worst first.
    async fn preflight(&self, cluster: &Cluster) -> Result<Vec<Finding>, DriverError>;

    /// Measures the disk of a directory on a node's machine, by default that with the node's persistent directories. The
    /// node need not exist.
    async fn disk(&self, node: &NodeId, directory: Option<&Utf8Path>) -> Result<Disk, DriverError>;

    /// Prepares the bundle's images for nodes that are created from now on. Without a bundle, nodes start with the
    /// images that they have.
    async fn prepare_images(&self) -> Result<(), DriverError>;

    /// Gives other machines what they lack of an asset directory, and of the bundle. This machine has both.
    async fn distribute(
        &self,
        _assets: &Utf8Path,
        _with_bundle: bool,
        _: Listener<'_>,
    ) -> Result<(), DriverError> {
        Ok(())
    }

    /// Returns the names of a running node's images. Those of a bundle have one with the tag, and one with the digest.
    async fn images(&self, node: &NodeId) -> Result<BTreeSet<String>, DriverError>;

    /// Loads those images of the bundle into a running node that it lacks.
    async fn load_images(&self, node: &NodeId) -> Result<(), DriverError>;

    /// Creates the network of a cluster's nodes.
    async fn prepare(&self, cluster: &ClusterSpec) -> Result<(), DriverError>;

    /// Stops what is left of a cluster's nodes and removes their network. Persistent directories stay, and
    /// [`Self::start`] creates the network again.
    async fn release(&self, cluster: &str) -> Result<(), DriverError>;

    /// Removes a cluster's nodes and network in any state, and compares the machine with what it was before the first
    /// [`Self::prepare`].
    async fn teardown(&self, cluster: &str) -> Result<Comparison, DriverError>;

    /// Whether [`Self::prepare`] has nothing to do: the network and its firewall rules are those of this specification.
    async fn is_guarded(&self, cluster: &ClusterSpec) -> Result<bool, DriverError>;

    /// Checks the network of a running cluster, and the machine's firewall. Skips machines that cannot be reached.
    async fn network(&self, cluster: &str) -> Result<NetworkReport, DriverError>;

    /// Lists a cluster's nodes, sorted. Any remains of a node count.
    async fn nodes(&self, cluster: &str) -> Result<Vec<String>, DriverError>;

    /// Creates a node's persistent directories, with images. An existing node gets the new specification at its next
    /// start.
    async fn create(&self, node: &NodeSpec) -> Result<(), DriverError>;

    /// Gives a running node the programs of a new specification, by passing them to `kayak update-programs` in the node.
    /// The rest of the image follows at the node's next start.
    async fn update(&self, node: &NodeSpec) -> Result<(), DriverError>;

    /// Starts a created node from its disk alone.
    async fn start(&self, node: &NodeId) -> Result<(), DriverError>;

    /// Stops a node.
    async fn stop(&self, node: &NodeId) -> Result<(), DriverError>;

    /// Stops a node and removes its persistent directories.
    async fn remove(&self, node: &NodeId) -> Result<(), DriverError>;

    /// Kills running nodes at the same instant, as a power cut does, and returns that instant.
    async fn cut_power(&self, nodes: &[NodeId]) -> Result<Instant, DriverError>;

    /// Returns the specification that a node was created with.
    async fn spec(&self, node: &NodeId) -> Result<Option<NodeSpec>, DriverError>;

    async fn state(&self, node: &NodeId) -> Result<ContainerState, DriverError>;

    /// Runs a program in a running node and returns its exit code: 128 plus the signal's number if it was killed.
    async fn exec(&self, node: &NodeId, command: &[String], io: ExecIo<'_>) -> Result<i32, DriverError>;

    /// Writes files atomically into a node's persistent directories, whether the node runs or not.
    async fn put(&self, node: &NodeId, files: &[NodeFile]) -> Result<(), DriverError>;

    /// Reads a file of a node's persistent directories.
    async fn get(&self, node: &NodeId, path: &Utf8Path) -> Result<Option<Vec<u8>>, DriverError>;

    /// Lists what pods and installers have written into a node, except volumes. The node may be stopped.
    async fn written(&self, node: &NodeId) -> Result<Vec<WrittenPath>, DriverError>;

    /// Compares a node's mounts with its machine, and checks which of `paths` exist there.
    async fn mounts(&self, node: &NodeId, paths: &[Utf8PathBuf]) -> Result<MountReport, DriverError>;

    /// Returns the last lines that process 1 wrote.
    async fn console(&self, node: &NodeId) -> Result<String, DriverError>;

    /// Returns the path of a node's persistent directory on this machine. Drivers of remote machines have none.
    fn directory(&self, node: &NodeId, persistent: &Utf8Path) -> Option<Utf8PathBuf>;

    /// Runs a program in a running node, without input, and collects its output.
    async fn output(&self, node: &NodeId, command: &[String]) -> Result<ExecOutput, DriverError> {
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let io = ExecIo::Streams { stdin: &mut tokio::io::empty(), stdout: &mut stdout, stderr: &mut stderr };
        let code = self.exec(node, command, io).await?;
        Ok(ExecOutput { code, stdout, stderr })
    }
}

/// The driver's own reason for a failure.
pub type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("failed to {operation}")]
pub struct DriverError {
    operation: String,
    source: Cause,
}

impl DriverError {
    /// `operation` completes "failed to …".
    pub fn new(operation: impl Into<String>, source: impl Into<Cause>) -> Self {
        Self { operation: operation.into(), source: source.into() }
    }

    pub fn is_unreachable(&self) -> bool {
        self.source.is::<Unreachable>()
    }
}

/// Maps an error to "failed to OPERATION `NAME`".
fn failed<E: Into<Cause>>(operation: &str, name: &str) -> impl FnOnce(E) -> DriverError + use<E> {
    let operation = format!("{operation} `{name}`");
    move |source| DriverError::new(operation, source)
}

#[derive(Debug, thiserror::Error)]
#[error("machine `{machine}` cannot be reached: {reason}")]
pub struct Unreachable {
    pub machine: String,
    pub reason: String,
}

/// Returns the nodes of a cluster with their states. Skips those on machines that cannot be reached.
pub async fn reachable_nodes(
    driver: &dyn Driver,
    cluster: &str,
) -> Result<Vec<(NodeId, ContainerState)>, DriverError> {
    let state = async |name| {
        let node = NodeId::new(cluster, name);
        driver.state(&node).await.map(|state| (node, state))
    };
    let states = futures::future::join_all(driver.nodes(cluster).await?.into_iter().map(state)).await;
    states.into_iter().filter(|state| !state.as_ref().is_err_and(DriverError::is_unreachable)).collect()
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId {
    pub cluster: String,
    /// Also the node's host name.
    pub name: String,
}

impl NodeId {
    pub fn new(cluster: impl Into<String>, name: impl Into<String>) -> Self {
        Self { cluster: cluster.into(), name: name.into() }
    }
}

/// What the nodes of a cluster share on a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    /// Part of the name of everything that the driver creates: clusters coexist.
    pub name: String,
    /// The node image. It also contains the driver's tools.
    pub image: String,
    pub network: ClusterNetwork,
    pub pod_ranges: Vec<IpNet>,
    pub service_ranges: Vec<IpNet>,
    /// The endpoint of the API's service. Each node has this address, from the pods' range, on its loopback interface.
    pub api_address: Option<IpAddr>,
    /// Whether nodes and pods can open connections to hosts outside the cluster.
    pub egress: bool,
    /// The interfaces from which connections may be forwarded to nodes on a bridge. The agents choose the ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<String>,
    /// Set if the cluster has `machines`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Tunnel>,
    #[serde(default)]
    pub exposure: Exposure,
    /// Set if the machine relays the cluster's DNS queries: to these name servers, or else to its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns_relay: Option<Vec<IpAddr>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkReport {
    /// Whether the firewall rules that protect the cluster's network are in force.
    pub is_isolated: bool,
    pub faults: Vec<NetworkFault>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkFault {
    pub what: String,
    /// Whether [`Driver::prepare`] repairs it. Otherwise the text says what to do.
    pub is_repairable: bool,
}

/// What joins a machine's bridge to those of the cluster's other machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tunnel {
    /// For UDP, the same on all machines.
    pub port: u16,
    /// The address at which the others reach this machine.
    pub address: Option<IpAddr>,
    pub peers: Vec<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClusterNetwork {
    Bridge {
        range: IpNet,
        /// The machine's address on the bridge.
        gateway: IpAddr,
        /// Range and gateway of the other address family, in a dual-stack cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        second: Option<(IpNet, IpAddr)>,
    },
    Host(HostNetwork),
}

/// A node container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    /// The [version](kayak_core::base::format::AGENT) of the node's agent: its kayak is the one that created or updated the node.
    #[serde(default = "first_format")]
    pub agent_format: u64,
    /// The SHA-256 digest of that kayak.
    #[serde(default)]
    pub agent_digest: Option<String>,
    pub id: NodeId,
    pub image: String,
    pub network: NodeNetwork,
    /// In bytes, for all processes of the node.
    pub memory_limit: Option<u64>,
    pub mounts: Vec<Mount>,
    /// The directory of the machine below which the node has its [volumes](Self::volumes).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Utf8PathBuf>,
    /// Whether the node gets [`MACHINE_NETWORK`](kayak_core::base::paths::MACHINE_NETWORK).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publishes: bool,
    /// Process 1.
    pub command: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeNetwork {
    Bridge {
        address: IpNet,
        gateway: IpAddr,
        /// Address and gateway of the other address family, in a dual-stack cluster.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        second: Option<(IpNet, IpAddr)>,
    },
    Host,
}

/// Versions of kayak that did not record a format.
fn first_format() -> u64 {
    1
}

impl NodeSpec {
    /// Names the parts of a created node that differ from the desired specification, and that only a restart changes.
    pub fn differs_from(&self, desired: &Self) -> Vec<String> {
        let parts = [
            (self.agent_format < UPDATABLE_AGENT, "its version of kayak"),
            (self.network != desired.network || self.publishes != desired.publishes, "its network"),
            (self.memory_limit != desired.memory_limit, "its memory limit"),
            (self.mounts != desired.mounts || self.storage != desired.storage, "its mounts"),
            (self.command != desired.command, "its first process"),
        ];
        parts.into_iter().filter(|(differs, _)| *differs).map(|(_, part)| part.to_owned()).collect()
    }

    /// Returns which programs differ from those of the desired specification.
    pub fn update_to(&self, desired: &Self) -> Option<Update> {
        if self.image != desired.image || self.agent_format != desired.agent_format {
            return Some(Update::All);
        }
        (self.agent_digest.as_ref() != Some(desired.agent_digest.as_ref()?)).then_some(Update::Agent)
    }

    /// Returns the directory of the machine that the node sees as [`VOLUMES_DIR`](kayak_core::base::paths::VOLUMES_DIR). It is
    /// created and removed with the node.
    pub fn volumes(&self) -> Option<Utf8PathBuf> {
        Some(self.storage.as_ref()?.join(format!("{}_{}", self.id.cluster, self.id.name)))
    }

    /// The command of nodes that run kayak's agent.
    pub fn init() -> Vec<String> {
        [BINARY, "init"].map(str::to_owned).into()
    }
}

/// A directory, file or device of the machine that a node sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub host: Utf8PathBuf,
    pub node: Utf8PathBuf,
    pub writable: bool,
}

/// The input and output of a program in a node.
pub enum ExecIo<'a> {
    Streams {
        stdin: &'a mut (dyn AsyncRead + Send + Unpin),
        stdout: &'a mut (dyn AsyncWrite + Send + Unpin),
        stderr: &'a mut (dyn AsyncWrite + Send + Unpin),
    },
    /// The terminal of this process.
    Terminal,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecOutput {
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}
