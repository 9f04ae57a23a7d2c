//! A cluster: its configuration, resolved for a machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use camino::Utf8PathBuf;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::base::dns;
use crate::base::ports::{API_PORT, AT_ADDRESS, LOCAL_API_PORT, NODE_PORTS};
use crate::config::{Config, NetworkMode, NodeSettings, Taint, host};

mod images;
mod machine;
mod nodes;
mod placement;
mod roles;

pub use crate::config::Role;
pub use images::Images;
pub use machine::{InterfaceAddress, MachineFacts, NODE_CA_BUNDLE, ResolveError};
pub use nodes::{Moved, Node};
pub use placement::{Placement, PlacementError, place, with_stale};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub config: Config,
    /// The text of `cluster.yaml`, with comments.
    pub source: String,
    pub images: Images,
    /// The nodes of this machine or of all `machines`. Those that `controllers` counts come first.
    pub nodes: Vec<Node>,
    /// The configured `machines`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<Placement>,
    /// Set if this machine has joined another machine's cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined: Option<Joined>,
    /// Name servers for names outside the cluster. Without any, these names do not resolve.
    pub nameservers: Vec<IpAddr>,
    /// The machine's file of trusted CAs, if nodes trust these instead of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_bundle: Option<Utf8PathBuf>,
}

/// The cluster that this machine has joined.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    pub controllers: Vec<Node>,
    /// Labels with which the kubelet registers the node.
    pub labels: Vec<String>,
    /// Taints with which the kubelet registers the node.
    pub taints: Vec<Taint>,
    /// Whether the node becomes a controller when it gets the controllers' label.
    #[serde(default)]
    pub may_control: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved: Vec<Moved>,
}

/// What a cluster with `network.mode: host` uses of the machine's network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostNetwork {
    pub interface: String,
    /// The interface's address of the primary family.
    pub address: IpAddr,
    /// On dual stack, the address of the other family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<IpAddr>,
    /// The virtual IP, which the interface has while this node holds it.
    #[serde(default)]
    pub vip: Option<IpAddr>,
    /// The addresses for LoadBalancer Services, which the interface may have too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool: Vec<IpAddr>,
    /// The cluster's port ranges at these addresses, for TCP and UDP.
    pub ports: Vec<(u16, u16)>,
    /// UDP ports on which the kernel listens at every address.
    pub wildcard_ports: Vec<u16>,
}

impl HostNetwork {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address].into_iter().chain(self.second_address).chain(self.vip)
    }
}

/// Returns the servers that nodes and CoreDNS ask for names outside the cluster.
pub(crate) fn nameservers(config: &Config, machine: &MachineFacts) -> Vec<IpAddr> {
    let servers = config.network.nameservers.as_ref().unwrap_or(&machine.nameservers);
    let Some(first) = servers.first().filter(|_| config.network.egress) else { return Vec::new() };
    // In a pod a loopback address leads to the pod itself, and CoreDNS exits because of the forwarding loop.
    // Addresses of a family that nodes do not have only cause timeouts.
    let is_usable = |ip: &IpAddr| !ip.is_loopback() && config.network.has_family_of(*ip);
    let usable: Vec<_> = servers.iter().copied().filter(is_usable).collect();
    // The servers after a local one are its fallbacks, and do not know its names.
    if first.is_loopback() || usable.is_empty() {
        return vec![dns::relay_address(config.network.pods.first.addr().is_ipv4())];
    }
    usable
}

impl Cluster {
    /// Resolves a configuration, parsed from `source`, for a machine.
    pub fn resolve(
        config: Config,
        source: &str,
        images: Images,
        machine: &MachineFacts,
    ) -> Result<Self, ResolveError> {
        let nameservers = nameservers(&config, machine);
        let ca_bundle = machine.ca_bundle.clone().filter(|_| config.pki.trust_machine);
        if config.pki.trust_machine && ca_bundle.is_none() {
            return Err(ResolveError::NoCaBundle);
        }
        let (machines, images) = (place(&config.machines, &machine.placements), images.used_by(&config));
        let nodes = if machines.is_empty() {
            nodes::nodes(&config, machine)?
        } else {
            placement::nodes(&config, &machines)?
        };
        Ok(Self {
            config,
            source: source.into(),
            images,
            nodes,
            machines,
            joined: None,
            nameservers,
            ca_bundle,
        })
    }

    /// Returns the cluster with other addresses for nodes whose addresses the machine has lost.
    pub fn at_current_addresses(&self, machine: &MachineFacts) -> Result<Self, ResolveError> {
        let mut cluster = self.clone();
        if !self.machines.is_empty() {
            return Ok(cluster);
        }
        let is_here = |address| machine.interfaces.values().flatten().any(|own| own.net.addr() == address);
        for (node, now) in cluster.nodes.iter_mut().zip(nodes::nodes(&self.config, machine)?) {
            if !node.addresses().all(is_here) {
                (node.address, node.second_address) = (now.address, now.second_address);
            }
        }
        Ok(cluster)
    }

    /// Gives controllers of the cluster that this machine has joined other addresses.
    #[must_use]
    pub fn with_moved(mut self, moved: Vec<Moved>) -> Self {
        if let Some(joined) = &mut self.joined {
            joined.controllers.retain(|node| moved.iter().all(|it| it.node != node.name));
            joined.controllers.extend(moved.iter().map(|it| Node::controller_at(&it.node, it.to)));
            joined.moved = moved;
        }
        self
    }

    /// Returns `None` if the nodes have a network of their own.
    pub fn host_network(&self) -> Option<HostNetwork> {
        let ports = AT_ADDRESS.map(|(port, _)| (port, port));
        let node = self.nodes.first().filter(|_| self.config.network.mode == NetworkMode::Host)?;
        Some(HostNetwork {
            interface: self.interface(node)?,
            address: node.address,
            second_address: node.second_address,
            vip: self.config.api.vip,
            pool: self.config.network.load_balancer.pool(),
            ports: ports.into_iter().chain([NODE_PORTS]).collect(),
            wildcard_ports: self.tunnel_port().into_iter().collect(),
        })
    }

    pub fn name(&self) -> &str {
        &self.config.name
    }

    /// The controllers of this machine.
    pub fn controllers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|n| n.role == Role::Controller)
    }

    /// The controllers of this machine and of the cluster that it joined.
    pub fn all_controllers(&self) -> impl Iterator<Item = &Node> {
        self.controllers().chain(self.joined.iter().flat_map(|joined| &joined.controllers))
    }

    /// The controllers of this machine, and those that the configuration may add.
    pub(crate) fn possible_controllers(&self) -> Vec<Node> {
        match self.config.network.mode {
            NetworkMode::Bridge => nodes::possible_controllers(self.config.network.nodes),
            NetworkMode::Host => self.controllers().cloned().collect(),
        }
    }

    /// The controller that starts a new cluster.
    pub fn first_controller(&self) -> Option<&Node> {
        self.controllers().next()
    }

    pub fn has_other_nodes(&self) -> bool {
        self.nodes.len() > 1 || self.config.join
    }

    pub fn has_workers(&self) -> bool {
        self.nodes.iter().any(|node| node.role == Role::Worker)
    }

    pub fn settings(&self, node: &Node) -> Option<&NodeSettings> {
        self.config.nodes.iter().find(|settings| settings.name == node.name)
    }

    /// Whether the node's agent promotes and demotes it by the label of controllers.
    pub fn may_control(&self, node: &Node) -> bool {
        match &self.joined {
            Some(joined) => joined.may_control,
            None => self.settings(node).is_some_and(|settings| settings.may_control),
        }
    }

    /// Whether a node is a controller, or may become one.
    pub fn can_be_controller(&self, node: &Node) -> bool {
        node.role == Role::Controller || self.may_control(node) || self.is_demoted(node)
    }

    /// Whether the cluster may have more controllers than its configuration.
    pub fn promotes_nodes(&self) -> bool {
        self.config.join || self.config.nodes.iter().any(|settings| settings.may_control)
    }

    /// Returns the interface of a node with `network.mode: host`.
    pub fn interface(&self, node: &Node) -> Option<String> {
        self.config.interface(self.machine_of(&node.name).map(|machine| machine.name.as_str()))
    }

    /// Gives the first node another name than `controller-0`, which still stands for it in the configuration. A node that
    /// joined keeps its name when its machine takes the cluster over.
    #[must_use]
    pub fn with_first_node(mut self, name: &str) -> Self {
        if let Some(node) = self.nodes.first_mut() {
            let former = std::mem::replace(&mut node.name, name.into());
            // The item with the node's own name has only labels and taints, and must not hide the other one.
            self.config.nodes.sort_by_key(NodeSettings::is_of_joined);
            let settings = self.config.nodes.iter_mut().filter(|settings| settings.name == former);
            settings.for_each(|settings| settings.name = name.into());
        }
        self
    }

    /// Returns the machine of a node, if the cluster has `machines`.
    pub fn machine_of(&self, node: &str) -> Option<&Placement> {
        self.machines.iter().find(|machine| machine.nodes.iter().any(|own| own == node))
    }

    /// Returns the part of the cluster that is on one of its `machines`.
    #[must_use]
    pub fn on(&self, machine: &Placement) -> Self {
        let mut part = self.clone();
        part.nodes.retain(|node| machine.nodes.contains(&node.name));
        part.config.nodes.retain(|node| machine.nodes.contains(&node.name));
        part.config.backup.directory.take_if(|_| !machine.has_controller());
        part
    }

    /// The nodes' ranges, the primary family's first, each with the address of a machine on its bridge.
    pub fn gateways(&self, machine: Option<&Placement>) -> ((IpNet, IpAddr), Option<(IpNet, IpAddr)>) {
        let with_gateway = |range| (range, machine.map_or_else(|| host(range, 1), |it| it.gateway(range)));
        let nodes = self.config.network.nodes;
        (with_gateway(nodes.first), nodes.second.map(with_gateway))
    }

    /// The API's Service address. The API server too uses the first of the range.
    pub fn api_service_ip(&self) -> IpAddr {
        host(self.config.network.services.first, 1)
    }

    /// The endpoint of the API's Service. Every node has this address for itself, and its agent listens there.
    ///
    /// Kubernetes rejects loopback addresses as endpoints. So this is the last address of the pods' range, which no
    /// pod gets: in IPv4 it is the broadcast address, in IPv6 2^64 others come first.
    pub fn api_node_ip(&self) -> IpAddr {
        self.config.network.pods.first.broadcast()
    }

    /// The Service addresses of the cluster's DNS, the primary family's first.
    pub fn dns_service_ips(&self) -> Vec<IpAddr> {
        self.config.network.services.all().map(|range| host(range, 10)).collect()
    }

    /// The API's URL for clients outside the nodes.
    pub fn api_url(&self) -> String {
        let first = self.all_controllers().next().map_or(Ipv4Addr::LOCALHOST.into(), |n| n.address);
        self.config
            .api
            .shared_url()
            .unwrap_or_else(|| format!("https://{}", SocketAddr::new(first, API_PORT)))
    }

    /// The API's URL on a node's own network.
    pub fn local_api_url() -> String {
        format!("https://127.0.0.1:{LOCAL_API_PORT}")
    }
}

#[cfg(test)]
pub(crate) mod tests;
