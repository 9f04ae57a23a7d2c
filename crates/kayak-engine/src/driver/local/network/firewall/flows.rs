//! The traffic of a cluster on a machine, as sample packets with the rule that lets each kind pass. No sample is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use kayak_core::base::ports::{API_PORT, DNS_RELAY_PORT, KUBELET_PORT, METRICS_PORT};
use kayak_core::cluster::HostNetwork;
use kayak_core::health::firewall::{Accept, Blocked, Hook, Link, Packet, Port, Sets, State, Table, blocked};
use kayak_core::health::preflight::{Interface, Route};
use kayak_core::node::sockets::Protocol;

use crate::driver::local::network::{POD_LINKS, networks};
use crate::driver::local::preflight::{interfaces, routes};
use crate::driver::local::{LocalError, paths};
use crate::driver::{ClusterNetwork, ClusterSpec, Tunnel};

/// Stands for any port, so it is one that firewalls have no rule for.
const ANY_PORT: Port = Port::tcp(47_111);
const DNS: [Port; 2] = [Port::udp(53), Port::tcp(53)];
const RELAY: [Port; 2] = [Port::udp(DNS_RELAY_PORT), Port::tcp(DNS_RELAY_PORT)];
/// The index of links that do not exist yet.
const NO_INDEX: u32 = u32::MAX;

pub(super) struct Flow {
    pub(super) accept: Accept,
    /// Completes "the firewall blocks …".
    pub(super) purpose: &'static str,
    /// Whether other machines connect to this one. Its owner may admit only some of them, so one sample that passes is
    /// enough; otherwise all must pass.
    pub(super) is_from_outside: bool,
    samples: Vec<Packet>,
}

impl Flow {
    fn own(purpose: &'static str, accept: Accept, samples: impl IntoIterator<Item = Packet>) -> Self {
        Self { accept, purpose, is_from_outside: false, samples: samples.into_iter().collect() }
    }

    /// Returns each chain that blocks the flow once, with the earliest position.
    pub(super) fn blocked(&self, tables: &[Table], sets: &dyn Sets) -> Vec<Blocked> {
        let mut chains: Vec<Blocked> = Vec::new();
        for sample in &self.samples {
            let found = blocked(tables, sets, sample);
            if found.is_empty() && self.is_from_outside {
                return Vec::new();
            }
            for new in found {
                match chains.iter_mut().find(|known| known.is_same_chain(&new)) {
                    Some(known) => {
                        known.position = known.position.min(new.position);
                        known.is_certain &= new.is_certain;
                    }
                    None => chains.push(new),
                }
            }
        }
        chains
    }
}

/// The machine's network.
pub(super) struct Surroundings {
    interfaces: Vec<Interface>,
    routes: Vec<Route>,
    /// Whether packets between the nodes of a bridge pass the filter for forwarding (`br_netfilter`).
    filters_bridges: bool,
}

/// A link, and an address behind it.
type End = (Link, IpAddr);

impl Surroundings {
    pub(super) fn look(cluster: &str) -> Result<Self, LocalError> {
        // The file exists only if the module is loaded.
        let filter = std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-iptables");
        Ok(Self {
            interfaces: interfaces().map_err(LocalError::Addresses)?,
            routes: routes(cluster).map_err(LocalError::Addresses)?,
            filters_bridges: filter.is_ok_and(|value| value.trim() == "1"),
        })
    }

    fn link(&self, name: &str) -> Link {
        let index = self.interfaces.iter().find(|it| it.name == name).map_or(NO_INDEX, |it| it.index);
        Link { name: name.into(), index }
    }

    fn towards(&self, address: IpAddr) -> End {
        let routes = self.routes.iter().filter(|route| route.range.contains(&address));
        let best = routes.min_by_key(|route| (std::cmp::Reverse(route.range.prefix_len()), route.metric));
        (self.link(best.and_then(|route| route.interface.as_deref()).unwrap_or("unknown")), address)
    }

    /// Any host of the internet. Some firewalls block the ranges for documentation.
    fn internet(&self, is_ipv4: bool) -> End {
        let ipv6 = Ipv6Addr::new(0x2a00, 0, 0, 0, 0, 0, 0, 1);
        self.towards(if is_ipv4 { Ipv4Addr::new(11, 0, 0, 1).into() } else { ipv6.into() })
    }

    fn address_of(&self, link: &str, is_ipv4: bool) -> Option<IpAddr> {
        let addresses = self.interfaces.iter().filter(|it| it.name == link).flat_map(|it| &it.addresses);
        addresses.map(|it| it.net.addr()).find(|it| it.is_ipv4() == is_ipv4)
    }

    /// A client on the network of an interface.
    fn client(&self, link: &str, is_ipv4: bool) -> End {
        let neighbour = self.address_of(link, is_ipv4).and_then(|own| neighbours(own).next());
        (self.link(link), neighbour.unwrap_or_else(|| self.internet(is_ipv4).1))
    }
}

/// The addresses that differ in the last byte.
fn neighbours(own: IpAddr) -> impl Iterator<Item = IpAddr> {
    let range = IpNet::new_assert(own, if own.is_ipv4() { 24 } else { 120 });
    range.hosts().filter(move |it| *it != own)
}

fn this_machine(address: IpAddr) -> End {
    (Link::default(), address)
}

/// The first packet of a connection.
fn first((input, source): &End, (output, destination): &End, port: Port) -> Packet {
    let hook = match (input.name.is_empty(), output.name.is_empty()) {
        (true, _) => Hook::Output,
        (false, true) => Hook::Input,
        (false, false) => Hook::Forward,
    };
    Packet {
        hook,
        input: input.clone(),
        output: output.clone(),
        protocol: port.protocol,
        source: (*source, ANY_PORT.number).into(),
        destination: (*destination, port.number).into(),
        state: State::New,
        is_translated: false,
    }
}

fn reply(from: &End, to: &End) -> Packet {
    Packet { state: State::Reply, ..first(from, to, ANY_PORT) }
}

fn translated(packet: Packet) -> Packet {
    Packet { is_translated: true, ..packet }
}

pub(super) fn of(cluster: &ClusterSpec, machine: &Surroundings) -> Vec<Flow> {
    match &cluster.network {
        ClusterNetwork::Bridge { range, gateway, second } => {
            let own = networks((*range, *gateway), *second).into_iter();
            let own = own.flat_map(|(range, gateway)| on_bridge(cluster, range, gateway, machine));
            own.chain(cluster.tunnel.iter().flat_map(|tunnel| of_tunnel(tunnel, machine))).collect()
        }
        ClusterNetwork::Host(network) => {
            let addresses = || [network.address].into_iter().chain(network.second_address);
            let pods = addresses().flat_map(|address| of_pods(cluster, network, address, machine));
            pods.chain(addresses().flat_map(|address| of_ports(cluster, network, address, machine))).collect()
        }
    }
}

/// Returns the forwarded packets that leave nodes or pods, and those that enter them. `clients` use Services.
fn forwarded(
    cluster: &ClusterSpec,
    inside: &End,
    clients: &[End],
    machine: &Surroundings,
) -> [Vec<Packet>; 2] {
    let mut leaving: Vec<_> = clients.iter().map(|client| translated(reply(inside, client))).collect();
    let mut entering: Vec<_> =
        clients.iter().map(|client| translated(first(client, inside, ANY_PORT))).collect();
    if cluster.egress {
        let internet = machine.internet(inside.1.is_ipv4());
        leaving.extend([ANY_PORT, Port::udp(ANY_PORT.number)].map(|port| first(inside, &internet, port)));
        entering.push(reply(&internet, inside));
    }
    [leaving, entering]
}

/// The ports at which the machine may be the cluster's name server.
fn dns_ports(cluster: &ClusterSpec) -> impl Iterator<Item = Port> {
    let relay = cluster.dns_relay.iter().flat_map(|_| RELAY);
    DNS.into_iter().filter(|_| cluster.egress).chain(relay)
}

/// The rules accept everything on the bridge: the cluster's own table says what passes.
fn on_bridge(cluster: &ClusterSpec, range: IpNet, gateway: IpAddr, machine: &Surroundings) -> [Flow; 4] {
    let (bridge, is_ipv4) = (paths::bridge(&cluster.name), gateway.is_ipv4());
    let node = (machine.link(&bridge), range.hosts().nth(2).unwrap_or(gateway));
    let clients: Vec<_> = cluster.publish.iter().map(|link| machine.client(link, is_ipv4)).collect();
    let [mut leaving, entering] = forwarded(cluster, &node, &clients, machine);
    leaving.extend(machine.filters_bridges.then(|| first(&node, &node, ANY_PORT)));
    let own = this_machine(gateway);
    let input = dns_ports(cluster).map(|port| first(&node, &own, port)).chain([reply(&node, &own)]);
    let from = |hook| Accept { input: Some(bridge.clone()), ..Accept::all(hook, is_ipv4) };
    let to = |hook| Accept { output: Some(bridge.clone()), ..Accept::all(hook, is_ipv4) };
    [
        Flow::own("packets from nodes", from(Hook::Forward), leaving),
        Flow::own("packets to nodes", to(Hook::Forward), entering),
        Flow::own("packets from nodes to this machine", from(Hook::Input), input),
        Flow::own(
            "packets from this machine to nodes",
            to(Hook::Output),
            [first(&own, &node, Port::tcp(API_PORT))],
        ),
    ]
}

fn of_tunnel<'a>(tunnel: &'a Tunnel, machine: &'a Surroundings) -> impl Iterator<Item = Flow> + 'a {
    tunnel.peers.iter().map(|&peer| {
        let (port, from) = (Port::udp(tunnel.port), machine.towards(peer));
        let own = machine.address_of(&from.0.name, peer.is_ipv4()).or(tunnel.address).unwrap_or(peer);
        Flow {
            accept: Accept {
                source: Some(peer.into()),
                port: Some(port),
                ..Accept::all(Hook::Input, peer.is_ipv4())
            },
            purpose: "the tunnel between the machines",
            is_from_outside: true,
            samples: vec![first(&from, &this_machine(own), port)],
        }
    })
}

/// The cluster's own table drops packets that only pretend to come from pods.
fn of_pods(
    cluster: &ClusterSpec,
    network: &HostNetwork,
    address: IpAddr,
    machine: &Surroundings,
) -> Vec<Flow> {
    let is_ipv4 = address.is_ipv4();
    let Some(&range) = cluster.pod_ranges.iter().find(|it| it.addr().is_ipv4() == is_ipv4) else {
        return Vec::new();
    };
    let pod = (machine.link(&format!("{POD_LINKS}0")), range.hosts().nth(2).unwrap_or(address));
    let [mut leaving, entering] =
        forwarded(cluster, &pod, &[machine.client(&network.interface, is_ipv4)], machine);
    leaving.push(first(&pod, &pod, ANY_PORT));
    let own = this_machine(address);
    let from = |hook| Accept { source: Some(range), ..Accept::all(hook, is_ipv4) };
    let to = |hook| Accept { destination: Some(range), ..Accept::all(hook, is_ipv4) };
    let mut flows = vec![
        Flow::own("packets from pods", from(Hook::Forward), leaving),
        Flow::own("packets to pods", to(Hook::Forward), entering),
        Flow::own("packets from the node to pods", to(Hook::Output), [first(&own, &pod, ANY_PORT)]),
    ];
    for port in [API_PORT, KUBELET_PORT, METRICS_PORT].map(Port::tcp).into_iter().chain(dns_ports(cluster)) {
        let accept = Accept { port: Some(port), ..from(Hook::Input) };
        flows.push(Flow::own("packets from pods to the node", accept, [first(&pod, &own, port)]));
    }
    flows
}

fn of_ports(
    cluster: &ClusterSpec,
    network: &HostNetwork,
    address: IpAddr,
    machine: &Surroundings,
) -> Vec<Flow> {
    let is_other = |peer: &IpAddr| *peer != address && peer.is_ipv4() == address.is_ipv4();
    let mut sources: Vec<_> = cluster.exposure.peers.iter().copied().filter(is_other).collect();
    if sources.is_empty() {
        sources.extend(neighbours(address));
    }
    let link = machine.link(&network.interface);
    let flow = |&port: &Port| Flow {
        accept: Accept {
            input: Some(link.name.clone()),
            port: Some(port),
            ..Accept::all(Hook::Input, address.is_ipv4())
        },
        purpose: "a port of the node",
        is_from_outside: true,
        samples: sources
            .iter()
            .map(|&source| first(&(link.clone(), source), &this_machine(address), port))
            .collect(),
    };
    // The second family has only the API and the pod network's tunnel.
    let is_used = |port: &&Port| {
        address == network.address || port.number == API_PORT || port.protocol == Protocol::Udp
    };
    cluster.exposure.ports.iter().filter(is_used).map(flow).collect()
}
