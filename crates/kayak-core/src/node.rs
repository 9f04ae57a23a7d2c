//! The configuration that a node's agent reads, and the status that it reports.

pub mod checkpoint;
pub mod disk;
pub mod instance;
pub mod pods;
pub mod released;
pub mod services;
pub mod shutdown;
pub mod sockets;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::backup::LastBackup;
use crate::config::{ControllerLabel, NetworkProvider};
use crate::node::checkpoint::reserve::Reserve;
use crate::object::digest;

/// How long an agent holds a connection while no API server is ready. Clients that are refused pause for longer than
/// an API server takes to become ready. Clients that are held give up after 10 s or more.
pub const FRONTEND_HOLDS: Duration = Duration::from_secs(8);
/// The nftables table (family `inet`) that exempts the node's own connections from address translation.
pub const NAT_EXEMPTION_TABLE: &str = "kayak_nat_exemption";
/// The prefix of [`vip_label`].
pub const VIP_LABEL: &str = "kayakvip-";

/// The label of [`NodeConfig::api_address`] on the loopback. It names the cluster, so that kayak removes only this
/// cluster's address from a machine. The kernel allows 15 bytes.
pub fn api_address_label(cluster: &str) -> String {
    format!("lo:kayak-{}", &digest(cluster.as_bytes())[..6])
}

/// The label of [`Controller::vip`] on the node's interface. It has no room for the interface's name.
pub fn vip_label(cluster: &str) -> String {
    format!("{VIP_LABEL}{}", &digest(cluster.as_bytes())[..6])
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeConfig {
    pub cluster: String,
    /// The node's name and host name.
    pub name: String,
    /// The node's address of the primary family.
    pub address: IpAddr,
    /// On dual stack, the address of the other family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<IpAddr>,
    /// The configured interface. Units start once it has the node's addresses.
    pub interface: Option<String>,
    /// Entries of `/etc/hosts`: the controllers and this node.
    pub hosts: BTreeMap<String, IpAddr>,
    /// Name servers outside the cluster, without loopback addresses. Empty without egress.
    pub nameservers: Vec<IpAddr>,
    /// Kernel settings such as `net.ipv4.ip_forward`. Failing to set one is an error unless it already has the value.
    pub sysctls: BTreeMap<String, String>,
    /// Supervised processes. Each starts after the one before it is ready.
    pub units: Vec<Unit>,
    #[serde(alias = "fronts")]
    pub frontends: Vec<Frontend>,
    /// The address behind the API's Service. Every node has it on its loopback.
    pub api_address: IpAddr,
    /// `None` if the user installs the pod network.
    pub pod_network: Option<PodNetworkConfig>,
    /// The path of the agent's kubeconfig.
    pub kubeconfig: String,
    pub controller: Option<Controller>,
    /// Set if a label can make the node a controller.
    pub candidate: Option<Candidate>,
    /// Whether the node's machine has joined the cluster of another one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved: Vec<crate::cluster::Moved>,
    /// The addresses of LoadBalancer Services.
    #[serde(default, skip_serializing_if = "crate::config::is_default")]
    pub services: services::Mode,
    /// Whether other machines publish Services, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publishes_with_others: bool,
    /// Whether the agent serves metrics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub metrics: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<Packages>,
}

/// Debian packages that the agent adds to the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packages {
    pub names: Vec<String>,
    /// Lines of sources.list(5). Empty for Debian's own servers.
    pub sources: Vec<String>,
    /// The variables for the proxy.
    pub env: BTreeMap<String, String>,
}

impl NodeConfig {
    /// The node's addresses, the primary family's first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address].into_iter().chain(self.second_address)
    }
}

/// A node that is a controller while it has the controllers' label. All files are paths in the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub label: ControllerLabel,
    /// Present while the node acts as a controller and reads `config_file` instead of the usual configuration.
    pub acting_file: String,
    pub config_file: String,
    /// The manifest of the node's etcd member.
    pub member_file: String,
    /// The certificate and key of the agent's identity as a controller.
    pub agent_file: String,
}

/// The files of a CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signer {
    pub certificate_file: String,
    pub key_file: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controller {
    /// Access to the node's etcd member.
    pub etcd: EtcdClient,
    /// The virtual IP, which one healthy controller holds.
    pub vip: Option<IpAddr>,
    /// The label of controllers on other machines. The default is not written.
    #[serde(default, skip_serializing_if = "ControllerLabel::is_default")]
    pub label: ControllerLabel,
    /// etcd's CA, if this node signs certificates of controllers on other machines.
    pub signer: Option<Signer>,
    /// The address of the server for images that no registry has. Format 1 has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<SocketAddr>,
    /// Room for checkpoints. Format 1 has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserve: Option<Reserve>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdClient {
    pub address: SocketAddr,
    pub ca_file: String,
    pub certificate_file: String,
    pub key_file: String,
}

/// A supervised process of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unit {
    pub name: String,
    pub command: Vec<String>,
    /// Variables besides PATH.
    pub env: BTreeMap<String, String>,
    /// Without a health check, the unit is healthy while it runs.
    pub health: Option<Health>,
    /// The unit restarts when the content of one of these files changes.
    pub files: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// An HTTP server that answers 200.
    Http { address: SocketAddr, path: String },
    /// A container runtime that reports its version on a unix socket.
    Runtime { socket: String },
}

/// A load balancer for the ready instances of one component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frontend {
    /// The `io.kubernetes.container.name` of the instances in `kube-system`.
    pub component: String,
    /// Listeners for other nodes and external clients. They lead to this node's instances.
    pub own: Vec<SocketAddr>,
    /// Listeners for clients on this node. They lead to any node's instances.
    pub shared: Vec<SocketAddr>,
    /// Other nodes' `own` listeners. The agent learns more API endpoints from the ConfigMap `kayak-controllers`.
    pub peers: BTreeMap<String, SocketAddr>,
    /// The port of each instance on its own address.
    pub port: u16,
    /// The HTTPS path that answers 200 when an instance is ready.
    pub ready_path: String,
    /// The name in the instances' serving certificates.
    pub server_name: String,
    pub ca_file: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodNetworkConfig {
    /// Not written for flannel.
    #[serde(default, skip_serializing_if = "crate::config::is_default")]
    pub provider: NetworkProvider,
    /// The cluster's pod ranges, one per family.
    pub pod_cidrs: Vec<IpNet>,
    /// Bytes that tunnels take off the MTU, such as 50 for VXLAN over IPv4.
    pub overhead: u32,
    /// Whether the agent enforces NetworkPolicies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub policies: bool,
    /// The kubelet's kubeconfig. Agents of formats 1 and 2 need the field to read their Node's `spec.podCIDRs`.
    pub kubeconfig: String,
}

/// The agent's report on [`STATUS_SOCKET`](crate::base::paths::STATUS_SOCKET).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub units: BTreeMap<String, UnitStatus>,
    /// Instances by component.
    #[serde(alias = "fronts")]
    pub frontends: BTreeMap<String, Vec<InstanceStatus>>,
    /// The node's pod ranges, once the API has assigned them.
    pub pod_cidrs: Vec<IpNet>,
    #[serde(default)]
    pub etcd: Option<MemberStatus>,
    /// What slows the node's etcd member down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub etcd_conditions: Vec<EtcdCondition>,
    /// Checkpoints of the control plane by component.
    #[serde(default)]
    pub checkpoints: BTreeMap<String, CheckpointStatus>,
    /// Checkpoints of pods with the annotation `kayak/checkpoint`.
    #[serde(default, alias = "marked")]
    pub user_pods: BTreeMap<String, UserPodStatus>,
    /// The virtual IP, if this node holds it.
    #[serde(default)]
    pub vip: Option<IpAddr>,
    /// The LoadBalancer Services of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<services::Summary>,
    /// Unresolved problems, newest last, a full sentence each.
    pub troubles: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitStatus {
    /// Whether the unit is healthy and runs with its current files.
    pub ready: bool,
    /// Why the unit is not ready.
    #[serde(alias = "because")]
    pub reason: Option<String>,
    /// The number of restarts since the agent's start.
    pub restarts: u32,
    /// The last exit status, with the last lines of the log.
    pub last_end: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceStatus {
    /// The pod's UID.
    pub uid: String,
    /// The pod's name.
    pub pod: String,
    pub address: IpAddr,
    /// The node behind whose load balancer the instance runs, if that is another one.
    #[serde(default)]
    pub node: Option<String>,
    /// Whether the instance gets new connections.
    pub ready: bool,
    /// Why the instance is not ready.
    #[serde(alias = "because")]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointStatus {
    /// The current generation. `None` until an instance was healthy.
    pub generation: Option<String>,
    /// The pod that the generation is a copy of.
    pub of: Option<String>,
    /// Whether the checkpoint runs, because no other instance serves.
    pub active: bool,
    /// Why the component's own pod does not serve, as far as the API shows it.
    #[serde(default, alias = "because")]
    pub reason: Option<String>,
    /// The command that repairs it.
    #[serde(default, alias = "mend")]
    pub remedy: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserPodStatus {
    /// The current generation. `None` until the pod was healthy.
    pub generation: Option<String>,
    /// The pod that the generation is a copy of.
    pub of: Option<String>,
    /// Whether the checkpoint runs, because there is no API and the pod does not run.
    pub active: bool,
    /// Why the pod cannot have a checkpoint.
    #[serde(default, alias = "because")]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Whether the member serves linearizable reads.
    pub healthy: bool,
    /// Why the member is not healthy.
    #[serde(alias = "because")]
    pub reason: Option<String>,
    /// The id in hexadecimal digits, as in etcd's tools.
    pub id: String,
    /// Whether the member has no vote yet.
    pub learner: bool,
    /// The leader's id, if known.
    pub leader: Option<String>,
    pub raft_index: u64,
    pub raft_applied_index: u64,
    /// The size of the database in bytes.
    pub db_size: u64,
    /// How many percent of its quota the database uses, without free pages.
    #[serde(default)]
    pub quota_used: Option<u64>,
    /// The cluster's members, for a learner as a voting member lists them. Empty if they are unknown.
    pub members: Vec<Member>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<LastBackup>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdCondition {
    /// `SlowDisk` or `ClockOffset`.
    pub r#type: String,
    /// The measured value.
    pub milliseconds: i64,
    pub message: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The id in hexadecimal digits.
    pub id: String,
    /// The node's name. Empty until the member has started.
    pub name: String,
    /// Whether the member has no vote yet.
    pub learner: bool,
}
