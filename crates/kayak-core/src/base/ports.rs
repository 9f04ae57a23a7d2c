//! The ports of a node. With `mode: host`, they must be free on the machine. Control-plane instances use the same
//! ports on their own loopback addresses.

use crate::base::names::{
    ETCD, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER, KUBELET,
};

/// The API server on the address of each control-plane node.
pub const API_PORT: u16 = 6443;
/// The API load balancer on the loopback address of each node.
pub const LOCAL_API_PORT: u16 = 7443;
/// The agent of each control-plane node serves images to other nodes.
pub const IMAGES_PORT: u16 = 7444;
/// The agent of each node serves metrics, if a Prometheus is configured.
pub const METRICS_PORT: u16 = 7445;
/// The network daemon relays DNS queries to name servers that only the machine reaches.
pub const DNS_RELAY_PORT: u16 = 7446;
pub const CONTROLLER_MANAGER_PORT: u16 = 10257;
pub const SCHEDULER_PORT: u16 = 10259;
pub const ETCD_CLIENT_PORT: u16 = 2379;
pub const ETCD_PEER_PORT: u16 = 2380;
pub const ETCD_HEALTH_PORT: u16 = 2381;
pub const KUBELET_PORT: u16 = 10250;
/// The kubelet's default `healthzPort`.
pub(crate) const KUBELET_HEALTH_PORT: u16 = 10248;
pub const PROXY_HEALTH_PORT: u16 = 10256;
pub const PROXY_METRICS_PORT: u16 = 10249;
/// The tunnel between `machines`, with UDP at their own addresses. flannel's is 8472.
pub const MACHINES_PORT: u16 = 8473;
/// First and last NodePort, by default of the API server.
pub const NODE_PORTS: (u16, u16) = (30000, 32767);

/// TCP ports on a control-plane node's address of the primary family, each with its component.
pub const AT_ADDRESS: [(u16, &str); 6] = [
    (ETCD_CLIENT_PORT, ETCD),
    (ETCD_PEER_PORT, ETCD),
    (API_PORT, KUBE_APISERVER),
    (IMAGES_PORT, "kayak"),
    (METRICS_PORT, "kayak"),
    (KUBELET_PORT, KUBELET),
];

/// TCP ports on its address of the second family.
pub const AT_SECOND_ADDRESS: [(u16, &str); 1] = [(API_PORT, KUBE_APISERVER)];

/// TCP ports on its loopback address, except those of the pod network.
pub const ON_LOOPBACK: [(u16, &str); 9] = [
    (ETCD_CLIENT_PORT, ETCD),
    (ETCD_HEALTH_PORT, ETCD),
    (API_PORT, KUBE_APISERVER),
    (LOCAL_API_PORT, KUBE_APISERVER),
    (KUBELET_HEALTH_PORT, KUBELET),
    (PROXY_METRICS_PORT, KUBE_PROXY),
    (PROXY_HEALTH_PORT, KUBE_PROXY),
    (CONTROLLER_MANAGER_PORT, KUBE_CONTROLLER_MANAGER),
    (SCHEDULER_PORT, KUBE_SCHEDULER),
];

/// Returns the ports that no Service gets at the address of a node or machine: those of SSH and of the cluster.
pub fn reserved() -> impl Iterator<Item = u16> {
    [22].into_iter().chain(AT_ADDRESS.map(|(port, _)| port))
}
