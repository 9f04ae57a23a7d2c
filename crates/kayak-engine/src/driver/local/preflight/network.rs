//! Inspects the machine's network: interfaces, routes, the ranges of other clusters, firewall rules.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use kayak_core::base::chain::chain;
use kayak_core::cluster::{Cluster, InterfaceAddress};
use kayak_core::health::firewall::Closed;
use kayak_core::health::preflight::{Interface, Network, OtherCluster, Route};
use kayak_core::plan::Fact;
use kayak_system::netlink::{Message, Netlink, attribute, attributes, nested, number, text};
use rustix::io::Errno;
use rustix::net::netlink::NETFILTER;

use super::{fact, listeners, setting, survivor};
use crate::driver::cluster_spec;
use crate::driver::local::cgroup::Hierarchies;
use crate::driver::local::{LocalError, network as names, paths};
use crate::host::dirs::Dirs;

// linux/rtnetlink.h, linux/if_link.h, linux/if_addr.h: a message is a header of fixed length, then attributes.
const NEW_LINK: u16 = 16;
const GET_LINK: u16 = 18;
const GET_ADDRESS: u16 = 22;
const GET_ROUTE: u16 = 26;
const LINK: usize = 16;
const ADDRESS: usize = 8;
const ROUTE: usize = 12;
const UP: u32 = 0x1;
/// `IFA_F_TEMPORARY`, `IFA_F_DADFAILED` and `IFA_F_DEPRECATED`.
const TEMPORARY: u8 = 0x01 | 0x08 | 0x20;
const INET: u8 = 2;
const INET6: u8 = 10;
const LOCAL_TABLE: u32 = 255;
const CLONED: u32 = 0x200;
const UNICAST: u8 = 1;
/// `RTN_BLACKHOLE`, `RTN_UNREACHABLE` and `RTN_PROHIBIT`.
const UNREACHABLE: [u8; 3] = [6, 7, 8];

// linux/netfilter/nfnetlink.h, linux/netfilter/nf_tables.h: attributes are big-endian.
const GET_GENERATION: u16 = 10 << 8 | 16;
const FILTER: usize = 4;

/// Skips what belongs to the cluster itself.
pub(super) async fn look(desired: &Cluster, dirs: &Dirs) -> Network {
    let closed_ports = fact(closed_ports(desired).await.map_err(|error| chain(&error)));
    let cluster = desired.name();
    Network {
        interfaces: fact(interfaces()),
        routes: fact(routes(cluster)),
        clusters: neighbours(cluster, dirs),
        ipv4_forwarding: fact(setting("net/ipv4/ip_forward").map(|value| value != "0")),
        ipv6_forwarding: fact(setting("net/ipv6/conf/all/forwarding").map(|value| value != "0")),
        closed_ports,
        listeners: fact(listeners::look(cluster)),
        foreign: fact(foreign(cluster)),
        survivor: fact(survivor::look(desired, dirs)),
    }
}

async fn closed_ports(cluster: &Cluster) -> Result<Vec<Closed>, LocalError> {
    let mut spec = cluster_spec(cluster);
    let own = cluster.nodes.first().and_then(|node| cluster.machine_of(&node.name)?.address);
    if let Some(tunnel) = &mut spec.tunnel {
        tunnel.peers = spec.exposure.peers.iter().copied().filter(|peer| Some(*peer) != own).collect();
    }
    Ok(names::firewall::inspect(&spec).await?.closed)
}

/// Finds nftables tables and interfaces with the names that the cluster would use, and the commands that remove them.
/// Returns none if this cluster may have created them: then its own table or control groups exist.
fn foreign(cluster: &str) -> Result<BTreeMap<String, String>, Box<dyn Error>> {
    let tables = names::tables()?;
    let groups = Hierarchies::find()?.children(&paths::cluster_cgroup(cluster))?;
    if !groups.is_empty() || tables.contains(&format!("inet {}", names::table(cluster))) {
        return Ok(BTreeMap::new());
    }
    let named = names::component_tables().map(|(family, table)| format!("{family} {table}"));
    let mut found: BTreeMap<_, _> = named
        .filter(|table| tables.contains(table))
        .map(|table| (format!("nftables table {table}"), format!("nft delete table {table}")))
        .collect();
    for link in names::tunnel_links() {
        if names::is_link(link)? {
            found.insert(format!("interface {link}"), format!("ip link delete dev {link}"));
        }
    }
    Ok(found)
}

pub(crate) fn interfaces() -> io::Result<Vec<Interface>> {
    let kernel = Netlink::open(None)?;
    let links = kernel.list(GET_LINK, &[0; LINK])?;
    let mut links: BTreeMap<u32, Interface> = links.iter().filter_map(link).collect();
    for (index, address) in kernel.list(GET_ADDRESS, &[0; ADDRESS])?.iter().filter_map(address) {
        if let Some(link) = links.get_mut(&index) {
            link.addresses.push(address);
        }
    }
    Ok(links.into_values().collect())
}

fn link((_, body): &Message) -> Option<(u32, Interface)> {
    let (mut name, mut mtu) = (None, 0);
    for (kind, value) in attributes(body.get(LINK..)?) {
        match kind {
            3 => name = Some(text(value)),
            4 => mtu = number(value, 0)?,
            _ => {}
        }
    }
    let up = number(body, 8)? & UP != 0;
    let index = number(body, 4)?;
    Some((index, Interface { name: name?, index, up, mtu, addresses: Vec::new() }))
}

fn address((_, body): &Message) -> Option<(u32, InterfaceAddress)> {
    let attribute = |wanted| attributes(body.get(ADDRESS..)?).find(|(kind, _)| *kind == wanted);
    // On point-to-point links, `IFA_ADDRESS` (1) is the peer's address, and `IFA_LOCAL` (2) this machine's.
    let (_, value) = attribute(2).or_else(|| attribute(1))?;
    let net = IpNet::new(ip(value)?, *body.get(1)?).ok()?;
    // The bits have other meanings for IPv4.
    let transient = net.addr().is_ipv6() && body.get(2)? & TEMPORARY != 0;
    Some((number(body, 4)?, InterfaceAddress { net, transient }))
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(|bytes| Ipv4Addr::from(bytes).into());
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(|bytes| Ipv6Addr::from(bytes).into())).ok()
}

/// Lists the routes of all tables except the cluster's own routes.
pub(crate) fn routes(cluster: &str) -> io::Result<Vec<Route>> {
    let names: BTreeMap<u32, String> = {
        let links = Netlink::open(None)?.list(GET_LINK, &[0; LINK])?;
        links.iter().filter_map(link).map(|(index, link)| (index, link.name)).collect()
    };
    let mut routes = Vec::new();
    for family in [INET, INET6] {
        let mut header = [0; ROUTE];
        header[0] = family;
        let listed = Netlink::open(None)?.list(GET_ROUTE, &header)?;
        routes.extend(listed.iter().filter_map(|message| route(message, &names)));
    }
    routes.retain(|route| !is_of(cluster, route));
    Ok(routes)
}

fn route((_, body): &Message, links: &BTreeMap<u32, String>) -> Option<Route> {
    let unspecified =
        if *body.first()? == INET { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let (mut range, mut interface, mut metric) = (unspecified, None, 0);
    let (mut table, mut direct) = (u32::from(*body.get(4)?), true);
    for (kind, value) in attributes(body.get(ROUTE..)?) {
        match kind {
            1 => range = ip(value)?,
            4 => interface = links.get(&number(value, 0)?).cloned(),
            // `RTA_GATEWAY`, `RTA_MULTIPATH` and `RTA_VIA`.
            5 | 9 | 18 => direct = false,
            6 => metric = number(value, 0)?,
            15 => table = number(value, 0)?,
            _ => {}
        }
    }
    let kind = *body.get(7)?;
    if table == LOCAL_TABLE || number(body, 8)? & CLONED != 0 {
        return None;
    }
    let interface = match kind {
        UNICAST => Some(interface.unwrap_or_else(|| "several".into())),
        _ if UNREACHABLE.contains(&kind) => None,
        _ => return None,
    };
    Some(Route { range: IpNet::new(range, *body.get(1)?).ok()?, interface, direct, metric })
}

fn is_of(cluster: &str, route: &Route) -> bool {
    let bridge = paths::bridge(cluster);
    route.metric == paths::metric(cluster) || route.interface.as_deref() == Some(bridge.as_str())
}

fn neighbours(cluster: &str, dirs: &Dirs) -> Vec<OtherCluster> {
    let others = dirs.clusters().into_iter().filter(|name| name != cluster);
    let ranges = |name: String| {
        let file = dirs.assets(&name).join(kayak_core::render::assets::CLUSTER_FILE);
        // Partly removed clusters have no file, and no ranges.
        let facts = std::fs::read(file).ok()?;
        let network = kayak_core::base::format::read::<Cluster>(&facts).ok()?.config.network;
        Some(OtherCluster { name, nodes: network.nodes, pods: network.pods, services: network.services })
    };
    others.filter_map(ranges).collect()
}

/// Checks whether the kernel supports a type of link, by a request that cannot succeed: the name contains a slash, and
/// there are too many queues. The kernel rejects unknown types before it checks these.
pub(super) fn supports_link(kind: &str) -> Fact<bool> {
    let body = [
        vec![0; LINK],
        attribute(3, b"kayak/never\0"),
        attribute(31, &u32::MAX.to_ne_bytes()),
        nested(18, &attribute(1, kind.as_bytes())),
    ];
    let created = Netlink::open(None).and_then(|kernel| kernel.create(NEW_LINK, &body.concat()));
    match created.err().map(|error| (Errno::from_io_error(&error), error)) {
        Some((Some(Errno::INVAL), _)) => Fact::Known(true),
        Some((Some(Errno::OPNOTSUPP), _)) => Fact::Known(false),
        Some((_, error)) => Fact::Unknown(error.to_string()),
        None => Fact::Unknown("the kernel accepted an invalid link".into()),
    }
}

/// Checks whether the kernel supports nftables, by reading the generation of its rules.
pub(super) fn supports_nftables() -> Fact<bool> {
    let read = Netlink::open(Some(NETFILTER)).and_then(|kernel| kernel.send(GET_GENERATION, &[0; FILTER]));
    match read.map_err(|error| (Errno::from_io_error(&error), error)) {
        Ok(_) => Fact::Known(true),
        Err((Some(Errno::INVAL | Errno::OPNOTSUPP | Errno::PROTONOSUPPORT), _)) => Fact::Known(false),
        Err((_, error)) => Fact::Unknown(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_interface_has_its_address() {
        let found = interfaces().unwrap();
        let loopback = found.iter().find(|link| link.name == "lo").unwrap();
        assert!(loopback.up && loopback.mtu >= 1500, "{loopback:?}");
        let address = InterfaceAddress { net: "127.0.0.1/8".parse().unwrap(), transient: false };
        assert!(loopback.addresses.contains(&address), "{loopback:?}");
    }

    #[test]
    fn only_ipv6_addresses_can_be_temporary() {
        let read = |family, length, flags, bytes: &[u8]| {
            let head = [family, length, flags, 0, 7, 0, 0, 0];
            address(&(20, [&head[..], &attribute(1, bytes)].concat())).unwrap()
        };
        let six = "2001:db8::7".parse::<Ipv6Addr>().unwrap().octets();
        for (flags, transient) in [(0x80, false), (0x81, true), (0x20, true), (0x08, true), (0x42, false)] {
            let net = "2001:db8::7/64".parse().unwrap();
            assert_eq!(read(INET6, 64, flags, &six), (7, InterfaceAddress { net, transient }), "{flags}");
        }
        assert!(!read(INET, 24, 0x81, &[192, 0, 2, 7]).1.transient, "a secondary address of IPv4");
    }

    #[test]
    fn kernel_features_are_detected() {
        let answers = ["bridge", "no-such-kind"].map(supports_link);
        if crate::host::is_root() {
            assert_eq!(answers, [Fact::Known(true), Fact::Known(false)]);
            assert_eq!(supports_nftables(), Fact::Known(true));
            let has = |name| names::firewall::has_expression(name).unwrap();
            assert_eq!(["ct", "fib", "masq", "nat", "numgen", "reject"].map(has), [true; 6]);
            assert!(!has("no-such-kind"));
            assert!(!names::tables().unwrap().iter().any(|table| table.contains("preflight")));
        } else {
            assert!(answers.iter().all(|answer| matches!(answer, Fact::Unknown(_))), "{answers:?}");
        }
    }

    fn message(family_and_lengths: [u8; 12], attributes: &[Vec<u8>]) -> Message {
        (24, [family_and_lengths.to_vec(), attributes.concat()].concat())
    }

    #[test]
    fn routes_are_parsed_and_those_of_the_cluster_recognized() {
        let links = BTreeMap::from([(7, "eth0".to_owned()), (8, "kayak-home".to_owned())]);
        let oif = |index: u32| attribute(4, &index.to_ne_bytes());
        let to = |bytes: [u8; 4]| attribute(1, &bytes);
        let direct = message([2, 24, 0, 0, 254, 2, 0, 1, 0, 0, 0, 0], &[to([10, 9, 0, 0]), oif(7)]);
        let direct = route(&direct, &links).unwrap();
        assert_eq!(direct.range, "10.9.0.0/24".parse().unwrap());
        assert_eq!((direct.interface.as_deref(), direct.direct), (Some("eth0"), true));
        let by_gateway =
            message([2, 0, 0, 0, 254, 2, 0, 1, 0, 0, 0, 0], &[oif(7), attribute(5, &[10, 9, 0, 1])]);
        assert!(!route(&by_gateway, &links).unwrap().direct);
        let local = message([2, 32, 0, 0, 255, 2, 0, 2, 0, 0, 0, 0], &[to([10, 9, 0, 2]), oif(7)]);
        assert_eq!(route(&local, &links), None);
        let bridge = message([2, 24, 0, 0, 254, 2, 0, 1, 0, 0, 0, 0], &[to([10, 8, 0, 0]), oif(8)]);
        let bridge = route(&bridge, &links).unwrap();
        assert!(is_of("home", &bridge) && !is_of("other", &bridge));
        let metric = attribute(6, &paths::metric("home").to_ne_bytes());
        let unreachable = message([2, 16, 0, 0, 254, 2, 0, 7, 0, 0, 0, 0], &[to([10, 244, 0, 0]), metric]);
        let unreachable = route(&unreachable, &links).unwrap();
        assert!(is_of("home", &unreachable) && !is_of("other", &unreachable));
    }
}
