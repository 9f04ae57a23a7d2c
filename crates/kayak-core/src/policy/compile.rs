//! Compiles policies into the rules of one node. Each pod has its own routed link, so the link tells whose packet it is.
//!
//! A packet passes the base chain of each direction. There, a map leads to the chain of an isolated pod, which jumps to the chain of
//! each policy that selects the pod. A policy accepts the packet or returns; the pod's chain ends by dropping it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::ranges::{self, Ranges};
use super::spec::{Direction, Namespaces, Peer, Policy, Port, Protocol, Rule};
use super::table::{Chain, Set, Table};
use super::view::{Endpoint, View};
use crate::base::ports::API_PORT;
use crate::object::short_digest;

/// Begins the payload of a ping by which another node asks whether this node's rules have a new pod; the pod's
/// [token](super::Progress::Published) follows. Only then does the ping pass to a pod of this node, whose kernel answers.
pub const PROBE_MARK: [u8; 4] = *b"kynp";

const ESTABLISHED: &str = "ct state established,related accept";
const NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept";

/// The links of new pods, by the other nodes that have not confirmed them. Such a node may still give a new pod the permissions of
/// its address' former owner, so the pod is kept from that node's isolated pods.
pub type Unconfirmed = BTreeMap<String, BTreeSet<String>>;

/// Pods reach the API at `address` on their own node, also if they connect to a controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Api {
    pub address: IpAddr,
    pub controllers: Vec<IpAddr>,
}

/// Returns the name of the chain that counts and drops the denied packets.
pub fn denying_chain(direction: Direction) -> String {
    format!("deny-{direction}")
}

pub fn compile(view: &View<'_>, api: &Api, unconfirmed: &Unconfirmed) -> Table {
    if view.objects.policies.is_empty() {
        return Table::default();
    }
    let families = FAMILIES.into_iter().filter(|family| {
        view.sandboxes.iter().flat_map(|(sandbox, _)| &sandbox.addresses).any(|it| family.has(*it))
    });
    let mut compiler = Compiler { view, api, families: families.collect(), table: Table::default() };
    compiler.check_sources();
    let [ingress, egress] = Direction::BOTH.map(|direction| compiler.dispatch(direction));
    let probes = compiler.probes(ingress.is_some() || egress.is_some());
    let established = || [ESTABLISHED.to_owned()].into_iter();
    let new = |direction, rule: Option<String>, compiler: &mut Compiler<'_>| {
        established().chain(compiler.hold(direction, unconfirmed)).chain(rule).collect::<Vec<_>>()
    };
    let to_node = established().chain([NEIGHBOUR_DISCOVERY.into()]).chain(egress.clone()).collect();
    let (ingress, egress) =
        (new(Direction::Ingress, ingress, &mut compiler), new(Direction::Egress, egress, &mut compiler));
    // After the translation of Services' addresses, and before the chains of the machine's firewall, which have priority 0.
    compiler.chain("to-node", Some("input priority -2"), to_node);
    compiler.chain("egress", Some("forward priority -2"), egress);
    compiler.chain("ingress", Some("forward priority -1"), [probes, ingress].concat());
    compiler.table
}

#[derive(Clone, Copy)]
struct Family {
    is_ipv4: bool,
    /// The protocol in rules.
    name: &'static str,
    /// The type of addresses in sets.
    key: &'static str,
    icmp: &'static str,
}

const FAMILIES: [Family; 2] = [
    Family { is_ipv4: true, name: "ip", key: "ipv4_addr", icmp: "icmp" },
    Family { is_ipv4: false, name: "ip6", key: "ipv6_addr", icmp: "icmpv6" },
];

impl Family {
    fn has(self, address: IpAddr) -> bool {
        address.is_ipv4() == self.is_ipv4
    }

    fn addresses<'a>(self, endpoint: &'a Endpoint<'_>) -> impl Iterator<Item = IpAddr> + 'a {
        endpoint.addresses.iter().copied().filter(move |address| self.has(*address))
    }

    /// Returns the addresses of the peers that are blocks.
    fn blocks(self, peers: &[Peer]) -> Ranges {
        let block = |peer: &Peer| match peer {
            Peer::Block { range, except } if self.has(range.addr()) => ranges::block(*range, except),
            Peer::Block { .. } | Peer::Pods { .. } => Vec::new(),
        };
        peers.iter().flat_map(block).collect()
    }
}

/// Returns the expressions for the isolated pod's link, and for the address of its peer.
fn ends(direction: Direction) -> (&'static str, &'static str) {
    match direction {
        Direction::Ingress => ("oifname", "saddr"),
        Direction::Egress => ("iifname", "daddr"),
    }
}

struct Compiler<'a> {
    view: &'a View<'a>,
    api: &'a Api,
    /// Those that the node's pods have.
    families: Vec<Family>,
    table: Table,
}

impl Compiler<'_> {
    fn chain(&mut self, name: &str, hook: Option<&'static str>, rules: Vec<String>) {
        self.table.chains.insert(name.into(), Chain { hook, rules });
    }

    /// Adds a set unless it exists, and returns the reference to it. Empty sets stay, so that new pods change no rule.
    fn set(&mut self, name: &str, key: &str, elements: impl FnOnce() -> BTreeSet<String>) -> String {
        self.table.sets.entry(name.into()).or_insert_with(|| Set { key: key.into(), elements: elements() });
        format!("@{name}")
    }

    /// Drops packets with a forged source before connection tracking sees them. Containers have `CAP_NET_RAW` by default.
    fn check_sources(&mut self) {
        let sandboxes: Vec<_> = self.view.sandboxes.iter().map(|(sandbox, _)| *sandbox).collect();
        let links =
            self.set("links", "type ifname", || sandboxes.iter().map(|it| quoted(&it.link)).collect());
        let mut rules = vec![format!("iifname != {links} accept"), NEIGHBOUR_DISCOVERY.into()];
        for family in FAMILIES {
            let sources = self.set(
                &format!("sources-{}", family.name),
                &format!("type ifname . {}", family.key),
                || {
                    let all = sandboxes
                        .iter()
                        .flat_map(|it| it.addresses.iter().map(|address| (&it.link, *address)));
                    let of_family = all.filter(|(_, address)| family.has(*address));
                    of_family.map(|(link, address)| format!("{} . {address}", quoted(link))).collect()
                },
            );
            rules.push(format!("{} drop", probe(family)));
            rules.push(format!("iifname . {} saddr {sources} accept", family.name));
        }
        // Pods with IPv6 announce their multicast groups from a link-local address. That is no denied connection.
        rules.push("ip6 saddr { ::, fe80::/10 } drop".into());
        rules.push(format!("goto {}", denying_chain(Direction::Egress)));
        self.chain("sources", Some("prerouting priority -300"), rules);
    }

    /// Returns the rules for [`PROBE_MARK`]. They come before [`ESTABLISHED`], which a repeated ping would match.
    fn probes(&mut self, has_isolated_pods: bool) -> Vec<String> {
        if !has_isolated_pods {
            return Vec::new();
        }
        let remote = self.view.endpoints.iter().filter(|it| it.pod.node != self.view.node);
        let tokens =
            self.set("tokens", "typeof @th,96,32", || remote.map(|it| it.token().to_string()).collect());
        let rules = |&family: &Family| {
            let probe = format!("oifname @links {}", probe(family));
            [format!("{probe} @th,96,32 {tokens} accept"), format!("{probe} drop")]
        };
        self.families.iter().flat_map(rules).collect()
    }

    /// Returns the rules for [`Unconfirmed`].
    fn hold(&mut self, direction: Direction, unconfirmed: &Unconfirmed) -> Vec<String> {
        if unconfirmed.is_empty() {
            return Vec::new();
        }
        let ((link, peer), mut rules) = (ends(direction), Vec::new());
        for (node, addresses) in self.view.isolated_on_other_nodes() {
            let Some(links) = unconfirmed.get(&node).filter(|links| !links.is_empty()) else { continue };
            let links = links.iter().map(|link| quoted(link)).collect::<Vec<_>>().join(", ");
            for Family { is_ipv4, name, key, .. } in self.families.clone() {
                let of_family = addresses.iter().filter(|address| address.is_ipv4() == is_ipv4);
                let set = format!("node-{name}-{}", short_digest(node.as_bytes()));
                let set =
                    self.set(&set, &format!("type {key}"), || of_family.map(IpAddr::to_string).collect());
                rules.push(format!(
                    "{link} {{ {links} }} {name} {peer} {set} goto {}",
                    denying_chain(direction)
                ));
            }
        }
        rules
    }

    /// Adds the chains of the isolated pods, and returns the rule that leads to them.
    fn dispatch(&mut self, direction: Direction) -> Option<String> {
        let (view, deny, mut entries) = (self.view, denying_chain(direction), Vec::new());
        self.chain(&deny, None, vec!["counter drop".into()]);
        for (sandbox, endpoint) in &view.sandboxes {
            let Some(endpoint) = endpoint.map(|index| &view.endpoints[index]) else {
                // Any policy of its namespace may select a pod whose labels are unknown.
                if sandbox.owner.as_ref().is_none_or(|owner| !view.policies_of(&owner.namespace).is_empty()) {
                    entries.push(format!("{} : goto {deny}", quoted(&sandbox.link)));
                }
                continue;
            };
            let selecting =
                view.policies_of(&endpoint.pod.namespace).iter().filter(|it| it.selects(endpoint.pod));
            let jumps: Vec<_> = selecting.filter_map(|policy| self.policy(policy, direction)).collect();
            if jumps.is_empty() {
                continue;
            }
            // A pod cannot block access to itself, which it has through a Service.
            let own = |address: &IpAddr| {
                format!(
                    "{} {} {address} accept",
                    if address.is_ipv4() { "ip" } else { "ip6" },
                    ends(direction).1
                )
            };
            let rules = sandbox.addresses.iter().map(own).chain(jumps).chain([format!("goto {deny}")]);
            let chain = format!("{direction}-{}", sandbox.link);
            self.chain(&chain, None, rules.collect());
            entries.push(format!("{} : goto {chain}", quoted(&sandbox.link)));
        }
        (!entries.is_empty()).then(|| format!("{} vmap {{ {} }}", ends(direction).0, entries.join(", ")))
    }

    /// Adds a policy's chain unless it exists, and returns the rule that jumps to it.
    fn policy(&mut self, policy: &Policy, direction: Direction) -> Option<String> {
        let (rules, id) = (policy.rules(direction)?, policy.id());
        // Names of chains have at most 255 bytes, and those of policies more.
        let chain = format!("{direction}-{}-{id:.200}", short_digest(id.as_bytes()));
        if !self.table.chains.contains_key(&chain) {
            let mut lines = Vec::new();
            for family in self.families.clone() {
                for rule in rules {
                    lines.extend(self.numbered_ports(rule, direction, family));
                    lines.extend(self.named_ports(policy, rule, direction, family));
                    lines.extend(self.api(rule, family).filter(|_| direction == Direction::Egress));
                }
            }
            self.chain(&chain, None, lines);
        }
        Some(format!("jump {chain}"))
    }

    fn numbered_ports(&mut self, rule: &Rule, direction: Direction, family: Family) -> Vec<String> {
        let ports = rule.ports.as_ref().map_or_else(
            || vec![String::new()],
            |ports| {
                let of = |protocol| Some(format!(" {protocol} dport {}", numbers(ports, protocol).ports()?));
                [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().filter_map(of).collect()
            },
        );
        if ports.is_empty() {
            return ports;
        }
        let peers = self.peers(rule, direction, family);
        peers.iter().flat_map(|peer| ports.iter().map(move |port| format!("{peer}{port} accept"))).collect()
    }

    /// Returns conditions, of which a packet of the rule's peers meets one.
    fn peers(&mut self, rule: &Rule, direction: Direction, family: Family) -> Vec<String> {
        let Some(peers) = &rule.peers else {
            return vec![format!("meta nfproto {}", if family.is_ipv4 { "ipv4" } else { "ipv6" })];
        };
        let (view, mut sets) = (self.view, Vec::from_iter(family.blocks(peers).addresses(family.is_ipv4)));
        for peer in peers {
            let Peer::Pods { namespaces, pods } = peer else { continue };
            let name = format!("pods-{}-{}", family.name, short_digest(format!("{peer:?}").as_bytes()));
            sets.push(self.set(&name, &format!("type {}", family.key), || {
                let selected = view.select(namespaces, pods).into_iter();
                selected.flat_map(|it| family.addresses(it)).map(|address| address.to_string()).collect()
            }));
        }
        sets.iter().map(|set| format!("{} {} {set}", family.name, ends(direction).1)).collect()
    }

    /// Each destination has its own number for a name, so the sets have pairs of address and port.
    fn named_ports(
        &mut self,
        policy: &Policy,
        rule: &Rule,
        direction: Direction,
        family: Family,
    ) -> Vec<String> {
        let (view, mut lines) = (self.view, Vec::new());
        for (protocol, port) in rule.ports.iter().flatten() {
            let Port::Named(port) = port else { continue };
            let (sources, destinations) = match direction {
                Direction::Ingress => {
                    let namespaces = Namespaces::Named(policy.namespace.clone());
                    let own = vec![Peer::Pods { namespaces, pods: policy.pods.clone() }];
                    (self.peers(rule, direction, family).into_iter().map(|it| it + " ").collect(), Some(own))
                }
                Direction::Egress => (vec![String::new()], rule.peers.clone()),
            };
            let digest = short_digest(format!("{destinations:?} {protocol} {port}").as_bytes());
            let key = format!("type {} . inet_service", family.key);
            let set = self.set(&format!("ports-{}-{digest}", family.name), &key, || {
                let pairs = |(endpoint, address): (&Endpoint<'_>, IpAddr)| {
                    endpoint
                        .pod
                        .port(*protocol, port)
                        .map(|number| format!("{address} . {number}"))
                        .collect::<Vec<_>>()
                };
                pods_among(view, destinations.as_deref(), family).into_iter().flat_map(pairs).collect()
            });
            let destination = format!("{} daddr . {protocol} dport {set} accept", family.name);
            lines.extend(sources.iter().map(|source| format!("{source}{destination}")));
        }
        lines
    }

    /// Returns the rule for the API's address, if a rule for egress allows the API of a controller.
    fn api(&self, rule: &Rule, family: Family) -> Option<String> {
        let blocks = family.blocks(rule.peers.as_ref()?);
        let is_api_port = |(protocol, port): &(Protocol, Port)| {
            *protocol == Protocol::Tcp
                && matches!(port, Port::Numbers(numbers) if numbers.contains(&API_PORT))
        };
        let allows = family.has(self.api.address)
            && self.api.controllers.iter().any(|it| family.has(*it) && blocks.contains(*it))
            && rule.ports.as_ref().is_none_or(|ports| ports.iter().any(is_api_port));
        allows.then(|| format!("{} daddr {} tcp dport {API_PORT} accept", family.name, self.api.address))
    }
}

/// Returns the pods among some peers, or all pods, with their addresses.
fn pods_among<'a>(
    view: &'a View<'a>,
    peers: Option<&[Peer]>,
    family: Family,
) -> Vec<(&'a Endpoint<'a>, IpAddr)> {
    let addresses = |endpoint| family.addresses(endpoint).map(move |address| (endpoint, address));
    let all = view.endpoints.iter().flat_map(addresses);
    let Some(peers) = peers else { return all.collect() };
    let blocks = family.blocks(peers);
    let mut found: Vec<_> = if blocks == Ranges::default() {
        Vec::new()
    } else {
        all.filter(|it| blocks.contains(it.1)).collect()
    };
    for peer in peers {
        if let Peer::Pods { namespaces, pods } = peer {
            found.extend(view.select(namespaces, pods).into_iter().flat_map(addresses));
        }
    }
    found
}

fn numbers(ports: &[(Protocol, Port)], protocol: Protocol) -> Ranges {
    let range = |(of, port): &(Protocol, Port)| match port {
        Port::Numbers(numbers) if *of == protocol => {
            Some(((*numbers.start()).into(), (*numbers.end()).into()))
        }
        Port::Numbers(_) | Port::Named(_) => None,
    };
    ports.iter().filter_map(range).collect()
}

fn probe(family: Family) -> String {
    format!("{} type echo-request @th,64,32 {}", family.icmp, u32::from_be_bytes(PROBE_MARK))
}

fn quoted(link: &str) -> String {
    format!("\"{link}\"")
}
