//! Nodes' names and addresses, which follow from role and number.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Config, Ranges};

/// The limit of controllers: each write to etcd waits for a majority of them.
pub const MAX_CONTROLLERS: u32 = 7;
/// The first controller's number in the nodes' range, after the network and the machine.
const FIRST_CONTROLLER: u32 = 2;
/// The first worker's number in the nodes' range. It leaves room for all controllers, so that a new controller
/// changes no worker's address.
const FIRST_WORKER: u32 = FIRST_CONTROLLER + MAX_CONTROLLERS;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs etcd and the API server.
    Controller,
    /// Runs workloads only.
    Worker,
}

impl Role {
    pub fn node_name(self, index: u32) -> String {
        match self {
            Self::Controller => format!("controller-{index}"),
            Self::Worker => format!("worker-{index}"),
        }
    }

    /// The role that a name such as `worker-3` stands for, whether or not the cluster has this node.
    pub fn of_node_name(name: &str) -> Option<Self> {
        Self::numbered(name).map(|(role, _)| role)
    }

    /// The role and the index that a name stands for.
    pub(crate) fn numbered(name: &str) -> Option<(Self, u32)> {
        let index = name.rsplit('-').next().and_then(|index| index.parse().ok())?;
        let role = [Self::Controller, Self::Worker].into_iter().find(|role| role.node_name(index) == name)?;
        Some((role, index))
    }

    /// The address of this role's `index`-th node.
    pub(crate) fn address(self, range: IpNet, index: u32) -> IpAddr {
        let first = match self {
            Self::Controller => FIRST_CONTROLLER,
            Self::Worker => FIRST_WORKER,
        };
        host(range, first + index)
    }
}

impl Config {
    /// Role and index of all nodes, controllers first.
    pub(crate) fn numbered_nodes(&self) -> impl Iterator<Item = (Role, u32)> + use<> {
        let controllers = (0..self.controllers).map(|index| (Role::Controller, index));
        controllers.chain((0..self.workers).map(|index| (Role::Worker, index)))
    }

    /// Describes the owner of an address in the nodes' range, if it has one: "`worker-0`'s".
    pub(super) fn owner_of(&self, address: IpAddr) -> Option<String> {
        let range = self.network.nodes.all().find(|range| range.contains(&address))?;
        if address == host(range, 1) {
            return Some("the machine's".into());
        }
        if address == range.network() || address == range.broadcast() {
            return Some("reserved in this range".into());
        }
        let owner = self.numbered_nodes().find(|(role, index)| role.address(range, *index) == address);
        owner.map(|(role, index)| format!("`{}`'s", role.node_name(index)))
    }
}

/// The number of workers for which the nodes' ranges have room. The last address is no node's.
pub(super) fn most_workers(ranges: Ranges) -> u32 {
    let size = |range: IpNet| {
        let bits = u32::from(range.max_prefix_len() - range.prefix_len());
        1u32.checked_shl(bits).unwrap_or(u32::MAX)
    };
    let least = ranges.all().map(size).min().unwrap_or(0);
    least.saturating_sub(1).saturating_sub(FIRST_WORKER)
}

/// Returns the `index`-th address of a range.
pub(crate) fn host(range: IpNet, index: u32) -> IpAddr {
    match range {
        IpNet::V4(range) => Ipv4Addr::from(u32::from(range.network()) + index).into(),
        IpNet::V6(range) => Ipv6Addr::from(u128::from(range.network()) + u128::from(index)).into(),
    }
}
