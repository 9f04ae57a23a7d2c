use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::machine::{MachineFacts, ResolveError, node_address};
use crate::config::{Config, MAX_CONTROLLERS, NetworkMode, Ranges, Role};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's name and host name.
    pub name: String,
    pub role: Role,
    /// The node's address of the primary family.
    pub address: IpAddr,
    /// On dual stack, the address of the other family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<IpAddr>,
}

impl Node {
    /// Returns a controller of another machine, of which only one address is known.
    pub(crate) fn controller_at(name: &str, address: IpAddr) -> Self {
        Self { name: name.into(), role: Role::Controller, address, second_address: None }
    }

    /// All addresses, the primary family's first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address].into_iter().chain(self.second_address)
    }

    pub fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }
}

/// A controller's new address, as the user has named it. The API reports the former one until that controller has corrected it,
/// and a node that believed this would lose the API again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    pub node: String,
    pub from: IpAddr,
    pub to: IpAddr,
}

impl Moved {
    /// Corrects an address that the API reports for a node.
    pub fn correct(all: &[Self], node: &str, reported: IpAddr) -> IpAddr {
        all.iter().find(|it| it.node == node && it.from == reported).map_or(reported, |it| it.to)
    }
}

/// The nodes of a configuration, controllers first.
pub(super) fn nodes(config: &Config, machine: &MachineFacts) -> Result<Vec<Node>, ResolveError> {
    let resolve = |(role, index): (Role, u32)| match config.network.mode {
        NetworkMode::Bridge => Ok(on_bridge(config.network.nodes, role, index)),
        // The node has the families of the pods.
        NetworkMode::Host => {
            let own = |pods: IpNet| node_address(config, machine, pods.addr().is_ipv4());
            let pods = config.network.pods;
            let (address, second_address) = (own(pods.first)?, pods.second.map(own).transpose()?);
            Ok(Node { name: role.node_name(index), role, address, second_address })
        }
    };
    config.numbered_nodes().map(resolve).collect()
}

pub(super) fn on_bridge(ranges: Ranges, role: Role, index: u32) -> Node {
    let at = |range| role.address(range, index);
    let (address, second_address) = (at(ranges.first), ranges.second.map(at));
    Node { name: role.node_name(index), role, address, second_address }
}

/// All controllers that the nodes' ranges have room for. Certificates with all their names and addresses stay valid
/// when the number of controllers changes.
pub(super) fn possible_controllers(ranges: Ranges) -> Vec<Node> {
    let fits = |node: &Node| {
        let is_usable = |address| ranges.all().any(|r| r.contains(&address) && r.broadcast() != address);
        node.addresses().all(is_usable)
    };
    (0..MAX_CONTROLLERS).map(|index| on_bridge(ranges, Role::Controller, index)).filter(fits).collect()
}
