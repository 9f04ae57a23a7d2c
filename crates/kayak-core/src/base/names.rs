//! Names that several parts of kayak share: components, labels, and what kayak calls its objects in a cluster.

pub const KUBE_APISERVER: &str = "kube-apiserver";
pub const KUBE_CONTROLLER_MANAGER: &str = "kube-controller-manager";
pub const KUBE_SCHEDULER: &str = "kube-scheduler";
pub const KUBE_PROXY: &str = "kube-proxy";
pub const ETCD: &str = "etcd";
pub const FLANNEL: &str = "flannel";
pub const COREDNS: &str = "coredns";
pub const KUBELET: &str = "kubelet";
pub const CONTAINERD: &str = "containerd";
pub const LOCAL_PATH: &str = "local-path-provisioner";
pub const METRICS_SERVER: &str = "metrics-server";
pub const SKIPPER: &str = "skipper";

/// The default StorageClass.
pub const STORAGE_CLASS: &str = "local-path";
/// The APIService of metrics-server.
pub const METRICS_API: &str = "v1beta1.metrics.k8s.io";
/// The service account for Prometheus.
pub const MONITORING_ACCOUNT: &str = "kayak-monitoring";
/// The role by which nodes enforce NetworkPolicies, or else the admission policy that warns that nothing does.
pub const NETWORK_POLICIES: &str = "kayak-network-policies";
/// The admission policy that keeps the label of controllers from workers.
pub const WORKERS_POLICY: &str = "kayak-workers";

/// The components that elect a leader, by the lease in `kube-system` with their name. An agent frees the lease of an
/// instance that died on its node.
pub const LEADER_ELECTED: [&str; 2] = [KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER];

/// The label that Kubernetes' tools know controllers by. It makes a node a controller unless the configuration names
/// another label.
pub const CONTROLLER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The label of all other nodes, for `kubectl get nodes`.
pub const WORKER_LABEL: &str = "node-role.kubernetes.io/worker";
/// The name of a node's machine, in clusters with `machines`.
pub const MACHINE_LABEL: &str = "kayak.internal/machine";

/// The prefix of the temporary control plane's pods and manifests.
pub const TEMPORARY_PREFIX: &str = "temporary-";
/// The prefix of checkpoints' pods and manifests.
pub const CHECKPOINT_PREFIX: &str = "checkpoint-";

/// The group of administrators.
pub const ADMINS_GROUP: &str = "kayak:admins";
/// The group of all nodes' agents.
pub const AGENTS_GROUP: &str = "kayak:agents";
/// The group of controllers' agents.
pub const CONTROLLER_AGENTS_GROUP: &str = "kayak:controller-agents";
/// The user of a node's agent is this and the node's name.
pub const AGENT_USER_PREFIX: &str = "kayak:agent:";
/// The group of all bootstrap tokens of a cluster.
pub const JOINING_GROUP: &str = "system:bootstrappers:kayak:worker";
/// The group of bootstrap tokens whose machine may become a controller.
pub const JOINING_CONTROLLER_GROUP: &str = "system:bootstrappers:kayak:controller";

/// The lease in `kube-system` whose holder has the virtual IP.
pub const VIP_LEASE: &str = "kayak-vip";
/// The ConfigMap in `kube-system` with the API endpoints of controllers: node name to address and port.
pub const CONTROLLERS_CONFIG_MAP: &str = "kayak-controllers";
/// The ConfigMap in `kube-system` with every node's addresses: node name to a comma-separated list.
pub const NODES_CONFIG_MAP: &str = "kayak-nodes";
/// The key in [`NODES_CONFIG_MAP`] with the names and addresses that no joining machine may have. It is no valid name
/// of a node.
pub const RESERVED_KEY: &str = "_reserved";
/// The key in [`NODES_CONFIG_MAP`] with the workers that have `mayControl`: a JSON list of [`Node`](crate::cluster::Node).
pub const CANDIDATES_KEY: &str = "_candidates";
/// The ConfigMap in `kube-system` with the cluster's configuration as last applied.
pub const CLUSTER_CONFIG_MAP: &str = "kayak-config";
/// The key in [`CLUSTER_CONFIG_MAP`].
pub const CLUSTER_CONFIG_KEY: &str = "cluster.yaml";
/// The ConfigMap in `kube-system` with the [`Invitation`](crate::render::invitation::Invitation) for joining machines.
pub const INVITATION_CONFIG_MAP: &str = "kayak-join";
/// The key in [`INVITATION_CONFIG_MAP`].
pub const INVITATION_KEY: &str = "invitation.json";
/// The ConfigMap in `kube-system` where controllers' agents record nodes that joined: node name to
/// [`Record`](crate::join::Record).
pub const JOINED_CONFIG_MAP: &str = "kayak-joined";
/// The ConfigMap in `kube-system` with the [`digest`](crate::render::shared_secrets::digest) of the shared secrets.
pub const SHARED_SECRETS_CONFIG_MAP: &str = "kayak-shared-secrets";
/// The key in [`SHARED_SECRETS_CONFIG_MAP`]. It is not `sha256`, which older agents take for a digest of all files.
pub const SHARED_SECRETS_KEY: &str = "keys-sha256";
/// The key in [`SHARED_SECRETS_CONFIG_MAP`] with the Kubernetes CA, for nodes of other machines.
pub const CA_KEY: &str = "ca.crt";
/// The annotation of joined nodes with the digest of the CA that they follow.
pub const CA_ANNOTATION: &str = "kayak/ca";

/// The annotation of [`CONTROLLERS_CONFIG_MAP`] with the joined node whose etcd member gets new settings.
pub const CHANGING_ETCD: &str = "kayak/changing-etcd";
/// The annotation of a joined machine's Node with its agent's [version](crate::base::format::AGENT), a hyphen, and the SHA-256
/// digest of the agent's program. It is empty from an update until the new programs work.
pub const AGENT_DIGEST: &str = "kayak/agent";
/// The annotation that asks a joined machine's agent to install the programs of the controller with this name.
pub const UPDATE_FROM: &str = "kayak/update-from";
/// The annotation of nodes that kayak cordoned for a restart.
pub const CORDONED: &str = "kayak/cordoned";
/// The annotation on a joining machine's certificate request with its address, or with both, separated by a comma.
pub const ADDRESS_ANNOTATION: &str = "kayak/address";

/// The signer of etcd members' certificates.
pub const ETCD_MEMBER_SIGNER: &str = "kayak.internal/etcd-member";
/// The signer of the certificates with which agents are clients of etcd.
pub const ETCD_CLIENT_SIGNER: &str = "kayak.internal/etcd-client";
/// The signer that answers a new controller's request with the control plane's private files.
pub const SHARED_SECRETS_SIGNER: &str = "kayak.internal/shared-secrets";
/// The signer of controllers' agents' certificates for the API.
pub const AGENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// A placeholder in the manifest of a promoted node's etcd member, for the digest of its future certificates.
pub const INPUTS: &str = "@certificates@";
