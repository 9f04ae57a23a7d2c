//! The section `network`.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;

use ipnet::Ipv4Net;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{LoadBalancerSettings, ProxyServer, Ranges, is_default};
use crate::base::ports::MACHINES_PORT;

/// Network of nodes, pods and Services. The address ranges must not overlap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Network {
    /// Network of the nodes.
    pub mode: NetworkMode,
    /// Network interface of this machine, such as `tun0` of a VPN. The cluster is reachable only at its address.
    /// Required with `mode: host`, not allowed with `mode: bridge`.
    pub interface: Option<String>,
    /// Lets pods and nodes connect to addresses outside the cluster. The machine masquerades their traffic.
    pub egress: bool,
    /// CIDR for nodes. Its first address belongs to the machine's bridge. Unused with `mode: host`.
    pub nodes: Ranges,
    /// CIDR for pods. Each node gets a /24 of it, or a /64 of an IPv6 range.
    pub pods: Ranges,
    /// CIDR for the virtual addresses of Services.
    pub services: Ranges,
    /// Pod network that kayak installs.
    pub provider: NetworkProvider,
    /// How flannel sends packets of pods from node to node.
    pub backend: NetworkBackend,
    /// Whether nodes enforce NetworkPolicies. With `true`, the default, every node may read all pods and namespaces. Unused
    /// with `provider: none`.
    #[serde(skip_serializing_if = "Clone::clone")]
    #[schemars(example = true)]
    pub policies: bool,
    /// DNS domain of the cluster.
    pub domain: String,
    /// DNS servers for names outside the cluster. Default: the machine's servers, read at each start.
    #[schemars(example = serde_json::json!(["192.0.2.53"]))]
    pub nameservers: Option<Vec<IpAddr>>,
    /// HTTP proxy through which nodes pull images.
    #[serde(skip_serializing_if = "is_default")]
    pub proxy: ProxyServer,
    /// Services of the type `LoadBalancer`.
    #[serde(skip_serializing_if = "is_default")]
    pub load_balancer: LoadBalancerSettings,
    /// Interfaces of this machine, such as `eth0`, whose addresses forward the ports of LoadBalancer Services into the
    /// cluster. Only with `mode: bridge`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<String>,
    /// UDP port of the tunnel that connects the nodes of `machines`. Default: 8473.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = 8473)]
    pub tunnel_port: Option<NonZeroU16>,
    /// What kayak adds to the firewall of the machine, such as Docker's, ufw or firewalld, while the cluster runs.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(example = &"open")]
    pub firewall: FirewallMode,
}

/// What kayak adds to the firewall of the machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FirewallMode {
    /// Rules for the packets of nodes, pods and Services. You open the ports that other machines need; `preflight` and
    /// `status` print the commands.
    #[default]
    Forward,
    /// The same, and kayak opens those ports too.
    Open,
    /// kayak neither changes nor checks the firewall.
    Ignore,
}

/// Network of the nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NetworkMode {
    /// Each node has its own address on a bridge that only this machine can reach.
    #[default]
    Bridge,
    /// The node shares the network of the machine and is reachable at the address of `interface`.
    Host,
}

/// Pod network that kayak installs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NetworkProvider {
    /// flannel, with the CNI plugins of the node image.
    #[default]
    Flannel,
    /// No pod network: install your own. Nodes become Ready when its CNI configuration is in /etc/cni/net.d. kayak
    /// waits neither for that nor for pods that need it.
    None,
}

/// How flannel sends packets of pods from node to node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkBackend {
    /// Encapsulated in UDP. Works in every network.
    #[default]
    Vxlan,
    /// Unchanged, by one route per node. Faster, but all nodes must be on one link.
    HostGw,
}

impl Default for Network {
    fn default() -> Self {
        let range = |a, b, prefix| Ranges::one(Ipv4Net::new_assert(Ipv4Addr::new(10, a, b, 0), prefix));
        Self {
            mode: NetworkMode::Bridge,
            interface: None,
            egress: true,
            nodes: range(254, 0, 24),
            pods: range(244, 0, 16),
            services: range(96, 0, 16),
            provider: NetworkProvider::default(),
            backend: NetworkBackend::default(),
            policies: true,
            domain: "cluster.local".into(),
            nameservers: None,
            proxy: ProxyServer::default(),
            load_balancer: LoadBalancerSettings::default(),
            publish: Vec::new(),
            tunnel_port: None,
            firewall: FirewallMode::default(),
        }
    }
}

impl Network {
    /// Returns the UDP port of the tunnel between machines.
    pub fn machines_port(&self) -> u16 {
        self.tunnel_port.map_or(MACHINES_PORT, NonZeroU16::get)
    }

    /// Whether pods have addresses of this address' family.
    pub fn has_family_of(&self, address: IpAddr) -> bool {
        self.pods.all().any(|range| range.addr().is_ipv4() == address.is_ipv4())
    }
}
