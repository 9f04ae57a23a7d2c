//! The ports of a machine that other machines connect to.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::base::ports::{
    API_PORT, ETCD_CLIENT_PORT, ETCD_PEER_PORT, IMAGES_PORT, KUBELET_PORT, METRICS_PORT,
};
use crate::cluster::Cluster;
use crate::config::{FirewallMode, NetworkMode, is_default};
use crate::node::sockets::Protocol;

/// The ports that only controllers have.
pub const CONTROLLER_PORTS: [Port; 4] =
    [Port::tcp(API_PORT), Port::tcp(ETCD_CLIENT_PORT), Port::tcp(ETCD_PEER_PORT), Port::tcp(IMAGES_PORT)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    pub number: u16,
    pub protocol: Protocol,
}

impl Port {
    pub const fn tcp(number: u16) -> Self {
        Self { number, protocol: Protocol::Tcp }
    }

    pub const fn udp(number: u16) -> Self {
        Self { number, protocol: Protocol::Udp }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// What a cluster needs of the machine's firewall, besides its own traffic and the tunnel between `machines`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exposure {
    #[serde(skip_serializing_if = "is_default")]
    pub mode: FirewallMode,
    /// The ports at the node's address, with `network.mode: host`.
    pub ports: Vec<Port>,
    /// The addresses of the cluster's machines, as far as they are known.
    pub peers: Vec<IpAddr>,
}

impl Exposure {
    pub fn of(cluster: &Cluster) -> Self {
        let mode = cluster.config.network.firewall;
        let machines = cluster.machines.iter().filter_map(|machine| machine.address);
        let joined = cluster.joined.iter().flat_map(|joined| &joined.controllers).map(|node| node.address);
        let peers = machines.chain(joined).collect();
        if cluster.config.network.mode == NetworkMode::Bridge {
            return Self { mode, ports: Vec::new(), peers };
        }
        let mut ports = vec![Port::tcp(API_PORT)];
        if cluster.config.join || cluster.machines.len() > 1 {
            ports = CONTROLLER_PORTS.into();
            ports.push(Port::tcp(KUBELET_PORT));
            ports.extend(
                cluster.config.metrics.prometheus_namespace.as_ref().map(|_| Port::tcp(METRICS_PORT)),
            );
            ports.extend(cluster.tunnel_port().map(Port::udp));
        }
        if !cluster.nodes.iter().any(|node| cluster.can_be_controller(node)) {
            ports.retain(|port| !CONTROLLER_PORTS.contains(port));
        }
        Self { mode, ports, peers }
    }
}
