//! Paths in a node that several parts of kayak share.

/// The agent's [`NodeConfig`](crate::node::NodeConfig).
pub const NODE_CONFIG: &str = "/etc/kubernetes/kayak/node.json";
/// The agent's status: a connection gets one JSON [`Status`](crate::node::Status) a line, now and at every change.
pub const STATUS_SOCKET: &str = "/run/kayak/agent.sock";
/// Where the CNI plugin asks the agent to load a new pod's NetworkPolicies.
pub const POLICIES_SOCKET: &str = "/run/kayak/policies.sock";
/// The NetworkPolicies for a start without the API.
pub const POLICIES_FILE: &str = "/var/lib/kayak/network-policies.json";
/// The kayak program in a node: first process, agent and tools.
pub const BINARY: &str = "/usr/bin/kayak";
/// The directory with the copy of the program that control-plane pods mount.
pub const BINARY_DIR: &str = "/opt/kayak/bin";
/// The directories of containerd, the kubelet and the other programs that an upgrade replaces in a running node.
pub const PROGRAM_DIRS: [&str; 2] = ["/usr/local/bin", "/opt/cni/bin"];
/// The directory of the units' logs, `NAME.log` each.
pub const LOG_DIR: &str = "/var/log/kayak";
/// The directory of the units' pid files.
pub const UNITS_DIR: &str = "/run/kayak/units";
/// Name servers that pods may inherit: the kubelet's `resolvConf`.
pub const RESOLV_CONF: &str = "/run/kayak/resolv.conf";
/// Present while a label makes a worker a controller.
pub const ACTING_FILE: &str = "/var/lib/kayak/acts-as-controller";
/// On a machine that joined: its [`Cluster`](crate::cluster::Cluster).
pub const JOINED_CLUSTER: &str = "/etc/kubernetes/kayak/joined.json";
/// On a machine that joined: the last [`Invitation`](crate::render::invitation::Invitation) that its node has followed.
pub const INVITATION_FILE: &str = "/var/lib/kayak/invitation.json";
/// The controllers as the API reported them last: a JSON object, node name to the address and port of its API server.
pub const REPORTED_CONTROLLERS: &str = "/var/lib/kayak/controllers.json";
/// A file that holds disk space for the time when the disk is full.
pub const DISK_RESERVE: &str = "/var/lib/kayak/reserve";
/// Checkpoints' generations, one directory per component.
pub const CHECKPOINTS_DIR: &str = "/var/lib/kayak/checkpoints";

/// The cluster CA's certificate.
pub const CA_FILE: &str = "/etc/kubernetes/pki/ca.crt";
/// The cluster's configuration as last applied, on controllers.
pub const CLUSTER_CONFIG: &str = "/etc/kubernetes/kayak/cluster.yaml";
/// The kubeconfig of a controller's agent.
pub const AGENT_KUBECONFIG: &str = "/etc/kubernetes/kayak/kubeconfig";
pub const KUBELET_CONFIG: &str = "/etc/kubernetes/kubelet/config.yaml";
pub const KUBELET_KUBECONFIG: &str = "/etc/kubernetes/kubelet/kubeconfig";
/// The certificates that the kubelet renews itself.
pub const KUBELET_PKI: &str = "/var/lib/kubelet/pki";
/// The static pods' manifests.
pub const MANIFEST_DIR: &str = "/etc/kubernetes/manifests";
/// Private files of a controller's components, one directory each. They are in no Secret: users and operators that
/// may read Secrets would control the cluster.
pub const SECRETS_DIR: &str = "/etc/kubernetes/static";

pub const CRI_SOCKET: &str = "/run/containerd/containerd.sock";
/// containerd's databases, below its root.
pub const CONTAINERD_DATABASES: [&str; 2] =
    ["io.containerd.metadata.v1.bolt/meta.db", "io.containerd.snapshotter.v1.overlayfs/metadata.db"];
/// The CNI configuration that containerd reads.
pub const CNI_CONFIG_DIR: &str = "/etc/kubernetes/cni/net.d";
/// Where other pod networks install their CNI configuration: a link to [`CNI_CONFIG_DIR`], which survives a restart.
pub const USUAL_CNI_CONFIG_DIR: &str = "/etc/cni/net.d";

pub const ETCD_DATA_DIR: &str = "/var/lib/etcd";
/// Allows a member without data to start a new cluster. The member removes the file once it has data.
pub const ETCD_BOOTSTRAP_FILE: &str = "/var/lib/etcd/bootstrap";
/// Present once the member has started or joined a cluster.
pub const ETCD_JOINED_FILE: &str = "/var/lib/etcd/joined";
/// What to do with the member's data before its next start, an [`Order`](crate::render::component::etcd::Order). Usually
/// absent.
pub const ETCD_ORDER_FILE: &str = "/var/lib/etcd/order";
/// The snapshot, or copy of another member's database, that
/// [`Order::Restore`](crate::render::component::etcd::Order::Restore) restores.
pub const ETCD_SNAPSHOT_FILE: &str = "/var/lib/etcd/given.db";
/// The directory of the next two files. The pod mounts the directory, as a mounted file would stay the old one when
/// it is replaced.
pub const ETCD_MEMBERS_DIR: &str = "/etc/kubernetes/etcd";
/// The controllers that a new member may ask to join: a JSON object, node name to address. It is not in the pod's
/// arguments, which would restart etcd whenever the cluster grows.
pub const ETCD_MEMBERS_FILE: &str = "/etc/kubernetes/etcd/members.json";
/// The same for controllers on other machines; the agent writes them down from the API.
pub const ETCD_REMOTE_MEMBERS_FILE: &str = "/etc/kubernetes/etcd/told.json";

/// On controllers, if backups are configured: their [`Schedule`](crate::backup::Schedule).
pub const BACKUP_SCHEDULE: &str = "/etc/kubernetes/static/pki/backup.json";
/// The mount of `backup.directory`.
pub const BACKUP_DIR: &str = "/kayak-backups";
/// With `network.publish`, on controllers: the network namespace of the machine.
pub const MACHINE_NETWORK: &str = "/run/machine-network";
/// With `nodes[].devices`: the machine's `/dev`.
pub const MACHINE_DEVICES: &str = "/run/machine-devices";
/// The variable of a node's first process that lists those devices, in JSON.
pub const DEVICES_VARIABLE: &str = "KAYAK_DEVICES";
/// The unpacked files of `nodes[].packages`. Links in the root file system lead there.
pub const PACKAGES_ROOT: &str = "/var/lib/kayak/packages";
/// The directories of PersistentVolumes, which a backup can contain.
pub const VOLUMES_DIR: &str = "/var/volumes";
/// Tar archives that the agent unpacks into [`VOLUMES_DIR`] before any pod starts.
pub const GIVEN_VOLUMES_DIR: &str = "/var/lib/kayak/given-volumes";

/// The file name of a service account's token.
pub(crate) const TOKEN: &str = "token";

/// The directory of a component's private files, in its container.
pub fn secret_dir(component: &str) -> String {
    format!("/etc/kubernetes/secrets/{component}")
}

/// The directory of a component's public files, in its container.
pub fn config_dir(component: &str) -> String {
    format!("/etc/kubernetes/config/{component}")
}

/// The service account's token of a component on the node's network.
pub fn token_file(component: &str) -> String {
    format!("{}/{TOKEN}", secret_dir(component))
}
