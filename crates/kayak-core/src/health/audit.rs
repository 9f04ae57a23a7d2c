//! Checks that a cluster listens only on its nodes' addresses and on loopback.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Node};
use crate::config::NetworkMode;
use crate::node::sockets::{Protocol, SocketRow};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Loopback,
    /// The node's address, or the address behind the API server's Service.
    NodeAddress,
    /// The kernel's VXLAN socket, which always listens on all addresses. The packet filter protects it.
    Filtered,
    /// Reachable at other addresses, which is an error.
    Outside,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loopback => "loopback",
            Self::NodeAddress => "the node's address",
            Self::Filtered => "filtered",
            Self::Outside => "OUTSIDE",
        })
    }
}

/// A listening socket of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub node: String,
    #[serde(flatten)]
    pub socket: SocketRow,
    pub verdict: Verdict,
}

impl Finding {
    /// Returns the name of the process' owner.
    pub fn owner(&self) -> String {
        let holder = self.socket.processes.first();
        holder.map_or_else(|| "the kernel".into(), |holder| holder.owner.to_string())
    }
}

/// Checks the sockets on a node's network. With `mode: host`, sockets without a process of the node belong to the machine
/// and are ignored.
pub fn audit(cluster: &Cluster, node: &Node, sockets: &[SocketRow]) -> Vec<Finding> {
    let overlay = cluster.tunnel_port();
    let is_vxlan = |socket: &SocketRow| {
        let is_kernels = socket.processes.is_empty() && socket.protocol == Protocol::Udp;
        is_kernels && Some(socket.address.port()) == overlay
    };
    let has_own_network = cluster.config.network.mode == NetworkMode::Bridge;
    let is_of_cluster =
        |socket: &&SocketRow| has_own_network || !socket.processes.is_empty() || is_vxlan(socket);
    let verdict = |socket: &SocketRow| match socket.address.ip().to_canonical() {
        address if address.is_loopback() => Verdict::Loopback,
        address if node.addresses().any(|own| own == address) => Verdict::NodeAddress,
        // With `mode: host`, this address and the virtual one are reachable only through the configured interface.
        address if address == cluster.api_node_ip() || Some(address) == cluster.config.api.vip => {
            Verdict::NodeAddress
        }
        _ if is_vxlan(socket) => Verdict::Filtered,
        _ => Verdict::Outside,
    };
    let finding = |socket: &SocketRow| Finding {
        node: node.name.clone(),
        socket: socket.clone(),
        verdict: verdict(socket),
    };
    sockets.iter().filter(is_of_cluster).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;

    use crate::cluster::Role;
    use crate::cluster::tests::resolve;
    use crate::node::sockets::{Owner, SocketProcess};

    const ON_TUN0: &str = "network: { mode: host, interface: tun0 }";

    fn cluster(yaml: &str) -> Cluster {
        resolve(yaml).unwrap()
    }

    fn socket(protocol: Protocol, address: &str, port: u16, processes: &[SocketProcess]) -> SocketRow {
        let address = SocketAddr::new(address.parse().unwrap(), port);
        SocketRow { protocol, address, processes: processes.to_vec() }
    }

    fn verdicts(cluster: &Cluster, sockets: &[SocketRow]) -> Vec<Verdict> {
        audit(cluster, &cluster.nodes[0], sockets).iter().map(|finding| finding.verdict).collect()
    }

    #[test]
    fn only_loopback_and_node_addresses_are_allowed() {
        use Verdict::{Loopback, NodeAddress, Outside};
        let etcd = [SocketProcess { pid: 7, program: "etcd".into(), owner: Owner::Unit("etcd".into()) }];
        for (yaml, own, other) in [(ON_TUN0, "10.8.0.1", "192.0.2.2"), ("", "10.254.0.2", "10.8.0.1")] {
            let mapped = format!("::ffff:{own}");
            let addresses = ["127.64.3.9", "::1", own, &mapped, "10.244.255.255", other, "0.0.0.0", "::"];
            let sockets = addresses.map(|address| socket(Protocol::Tcp, address, 2379, &etcd));
            let expected =
                [Loopback, Loopback, NodeAddress, NodeAddress, NodeAddress, Outside, Outside, Outside];
            assert_eq!(verdicts(&cluster(yaml), &sockets), expected);
        }
    }

    #[test]
    fn sockets_of_the_machine_are_ignored_in_host_mode() {
        let sshd = [socket(Protocol::Tcp, "0.0.0.0", 22, &[])];
        assert_eq!(verdicts(&cluster(ON_TUN0), &sshd), []);
        // On a bridge, all sockets belong to the node.
        assert_eq!(verdicts(&cluster(""), &sshd), [Verdict::Outside]);
    }

    #[test]
    fn vxlan_socket_of_the_kernel_is_filtered() {
        let sockets = [8472, 8473].map(|port| socket(Protocol::Udp, "0.0.0.0", port, &[]));
        assert_eq!(verdicts(&cluster(""), &sockets), [Verdict::Outside; 2]);
        let mut cluster = cluster(ON_TUN0);
        let address = "10.8.0.2".parse().unwrap();
        cluster.nodes.push(Node {
            name: "worker-0".into(),
            role: Role::Worker,
            address,
            second_address: None,
        });
        assert_eq!(verdicts(&cluster, &sockets), [Verdict::Filtered]);
    }
}
