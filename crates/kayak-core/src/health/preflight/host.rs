//! Checks for a cluster on the machine's own network: its ports and names must be free.

use std::net::{IpAddr, Ipv4Addr};

use super::{CLUSTER_ALIVE, Findings, Network};
use crate::base::ports::{AT_ADDRESS, AT_SECOND_ADDRESS, ON_LOOPBACK};
use crate::cluster::{Cluster, HostNetwork};
use crate::node::sockets::{Protocol, SocketRow};
use crate::render::pod_network;

pub(super) fn check(cluster: &Cluster, network: &Network, found: &mut Findings) {
    let Some(host) = cluster.host_network() else { return };
    for socket in found.known("the listening sockets", &network.listeners).into_iter().flatten() {
        check_listener(&host, socket, found);
    }
    if !cluster.machines.is_empty() {
        check_address(&host, network, found);
    }
    if let Some(Some(address)) =
        found.known("whether the cluster is alive on other machines", &network.survivor)
    {
        found.error(
            CLUSTER_ALIVE,
            format!("a controller at {address} has a cluster with the address of this machine, or with this `api.vip`"),
            "this command would start a second cluster beside it",
            "if this machine has lost its disk, run `kayak admin take-over` on a remaining controller, then join this machine \
             with a token; if that cluster is to end, run `kayak stop` on its machines",
        );
    }
    if let Some(foreign) =
        found.known("the network objects of other Kubernetes installations", &network.foreign)
        && !foreign.is_empty()
    {
        let names: Vec<_> = foreign.keys().map(String::as_str).collect();
        let commands: Vec<_> = foreign.values().map(String::as_str).collect();
        found.error(
            "foreign-network",
            format!("another Kubernetes uses or left on this machine's network: {}", names.join(", ")),
            "this cluster uses the same names: both would overwrite and remove each other's rules",
            format!(
                "remove the other Kubernetes; if only these objects are left, run `{}`; \
                 or use `network.mode: bridge`, where nodes have their own network",
                commands.join("; ")
            ),
        );
    }
}

/// The address of one of the `machines` comes from the configuration, not from its interface.
fn check_address(host: &HostNetwork, network: &Network, found: &mut Findings) {
    let Some(interfaces) = found.known("the network interfaces", &network.interfaces) else { return };
    let owner = interfaces.iter().find(|it| it.addresses.iter().any(|own| own.net.addr() == host.address));
    if owner.is_none_or(|owner| owner.name != host.interface) {
        found.error(
            "address-missing",
            format!("the interface `{}` does not have the address {}", host.interface, host.address),
            "the node listens at this address, and only this interface reaches it",
            owner.map_or("set the machine's `address`".into(), |it| {
                format!("set the machine's `interface: {}`", it.name)
            }),
        );
    }
}

fn check_listener(host: &HostNetwork, socket: &SocketRow, found: &mut Findings) {
    let components = components_at(host, socket);
    if components.is_empty() {
        return;
    }
    let holder = socket.processes.first();
    let holder = holder
        .map_or("a process".into(), |process| format!("`{}` (process {})", process.program, process.pid));
    found.error(
        "port-taken",
        format!("{holder} listens on {}", socket.address),
        &format!("{} needs this port on the machine's network", components.join(" and ")),
        "stop the process or change its port: the cluster's ports are fixed; \
         or use `network.mode: bridge`, where nodes have their own network",
    );
}

/// Returns the TCP ports on the loopback address of a control-plane node, each with its component.
pub fn on_loopback() -> Vec<(u16, &'static str)> {
    let of_networks = pod_network::ALL.iter().map(|network| (network.health_port, network.name));
    ON_LOOPBACK.into_iter().chain(of_networks).collect()
}

/// Returns the components that cannot listen because of a socket. A socket at `[::]` also occupies the IPv4 port unless
/// it has `IPV6_V6ONLY`, which `/proc/net` does not show.
fn components_at(host: &HostNetwork, socket: &SocketRow) -> Vec<&'static str> {
    if socket.protocol != Protocol::Tcp {
        return Vec::new();
    }
    let occupied = socket.address.ip().to_canonical();
    let on_loopback = on_loopback();
    let needed = [
        Some((host.address, AT_ADDRESS.as_slice())),
        host.second_address.map(|address| (address, AT_SECOND_ADDRESS.as_slice())),
        Some((Ipv4Addr::LOCALHOST.into(), on_loopback.as_slice())),
    ];
    let conflicts = |address: IpAddr| {
        occupied == address || occupied.is_unspecified() && (occupied.is_ipv6() || address.is_ipv4())
    };
    let ports = needed.into_iter().flatten().filter(|(address, _)| conflicts(*address));
    let ports = ports.flat_map(|(_, ports)| ports).filter(|(port, _)| *port == socket.address.port());
    let mut components: Vec<_> = ports.map(|&(_, name)| name).collect();
    components.dedup();
    components
}
