//! Renders the rules for `nft`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use kayak_core::base::ports::{
    API_PORT, ETCD_CLIENT_PORT, ETCD_PEER_PORT, KUBELET_PORT, PROXY_HEALTH_PORT, PROXY_METRICS_PORT,
};
use kayak_core::node::{Health, NAT_EXEMPTION_TABLE as TABLE, NodeConfig, PodNetworkConfig, instance};

use crate::network::load_balancer::Peers;

/// Before the chains of kube-proxy and of the CNI plugin for `hostPort`, which have nftables' priority `dstnat` (-100).
/// The first rule that maps a connection applies (`nf_nat_inet_fn` in the kernel's net/netfilter/nf_nat_core.c).
const PRIORITY: i32 = -150;

/// Addresses by protocol and port.
type Endpoints = BTreeMap<(&'static str, u16), BTreeSet<IpNet>>;

/// Returns the endpoints that the node's components use: those of the node itself, and those of the other controllers.
fn endpoints(config: &NodeConfig, peers: &Peers) -> Endpoints {
    let mut tcp = Vec::new();
    for frontend in &config.frontends {
        tcp.extend(frontend.own.iter().chain(&frontend.shared).copied());
    }
    for unit in &config.units {
        if let Some(Health::Http { address, .. }) = &unit.health {
            tcp.push(*address);
        }
    }
    let pod_network = config.pod_network.as_ref();
    let health_port = pod_network.and_then(PodNetworkConfig::implementation).map(|it| it.health_port);
    let on_loopback = [PROXY_HEALTH_PORT, PROXY_METRICS_PORT].into_iter().chain(health_port);
    tcp.extend(on_loopback.map(|port| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)));
    tcp.extend(config.addresses().map(|address| SocketAddr::new(address, KUBELET_PORT)));
    tcp.extend(config.controller.iter().map(|controller| controller.etcd.address));
    for address in controllers(config, peers) {
        tcp.extend([API_PORT, ETCD_CLIENT_PORT, ETCD_PEER_PORT].map(|port| SocketAddr::new(address, port)));
    }

    let mut endpoints = Endpoints::new();
    let mut add = |protocol, address: IpNet, port| {
        endpoints.entry((protocol, port)).or_default().insert(address);
    };
    for endpoint in tcp {
        add("tcp", endpoint.ip().into(), endpoint.port());
    }
    for frontend in &config.frontends {
        add("tcp", instance::RANGE.into(), frontend.port);
    }
    if let Some(port) = pod_network.and_then(PodNetworkConfig::tunnel_port) {
        config.addresses().for_each(|address| add("udp", address.into(), port));
    }
    endpoints
}

/// Returns the addresses of all controllers, this node included if it is one.
fn controllers(config: &NodeConfig, peers: &Peers) -> impl Iterator<Item = IpAddr> {
    let own = config.controller.as_ref().map(|_| config.address);
    own.into_iter().chain(peers.keys().map(SocketAddr::ip))
}

/// Renders a script for `nft` that replaces the table atomically.
pub(super) fn render(config: &NodeConfig, peers: &Peers) -> String {
    let mut text =
        format!("table inet {TABLE}\ndelete table inet {TABLE}\ntable inet {TABLE} {{\n  chain exempt {{\n");
    for ((protocol, port), addresses) in endpoints(config, peers) {
        for (family, addresses) in by_family(&addresses) {
            // Maps the connection to its own port, which changes nothing. Writing to a string cannot fail.
            let _ = writeln!(
                text,
                "    {family} daddr {{ {addresses} }} {protocol} dport {port} dnat to :{port}"
            );
        }
    }
    let _ = write!(
        text,
        "  }}\n\
         \x20 chain prerouting {{\n\
         \x20   type nat hook prerouting priority {PRIORITY}; policy accept;\n\
         {}\
         \x20   jump exempt\n\
         \x20 }}\n\
         \x20 chain output {{\n\
         \x20   type nat hook output priority {PRIORITY}; policy accept;\n\
         \x20   jump exempt\n\
         \x20 }}\n\
         }}\n",
        redirect_pods(config, peers)
    );
    text
}

/// Redirects pods that connect to a controller's address to this node's load balancer, like the Service `kubernetes`
/// does. Otherwise their connections would reach the controller with this node's address, and use up the node's limit
/// there.
fn redirect_pods(config: &NodeConfig, peers: &Peers) -> String {
    let load_balancer = config.api_address;
    let is_of_family = |net: &IpNet| net.addr().is_ipv4() == load_balancer.is_ipv4();
    let pods = config.pod_network.iter().flat_map(|network| &network.pod_cidrs).copied();
    let pods = by_family(&pods.filter(is_of_family).collect());
    let controllers = by_family(&controllers(config, peers).map(IpNet::from).filter(is_of_family).collect());
    let ([(family, pods)], [(_, controllers)]) = (&pods[..], &controllers[..]) else { return String::new() };
    format!(
        "    {family} saddr {{ {pods} }} {family} daddr {{ {controllers} }} tcp dport {API_PORT} \
         dnat {family} to {load_balancer}\n"
    )
}

/// Returns the addresses of each family, separated by commas, with nft's name of the family.
fn by_family(addresses: &BTreeSet<IpNet>) -> Vec<(&'static str, String)> {
    let list = |is_ipv4| {
        let of_family = addresses.iter().filter(|net| net.addr().is_ipv4() == is_ipv4);
        let is_single = |net: &IpNet| net.prefix_len() == net.max_prefix_len();
        let texts =
            of_family.map(|net| if is_single(net) { net.addr().to_string() } else { net.to_string() });
        texts.collect::<Vec<_>>().join(", ")
    };
    let families = [("ip", list(true)), ("ip6", list(false))];
    families.into_iter().filter(|(_, list)| !list.is_empty()).collect()
}
