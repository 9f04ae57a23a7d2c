//! Clusters with IPv6 only and with both families, on a machine with one link to the internet.
//!
//! Both are network namespaces. The internet has routes to the addresses of the cluster, and counts packets from and to
//! them, which must not leave the machine.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, FIRST, eventually, succeed};
use crate::netns::Netns;
use crate::pod_network::{MEGABYTE, address, assert_connected, hosts};
use crate::web;

const NODES: [&str; 2] = [FIRST, "worker-0"];
/// The addresses of the machine and of a server on the internet, IPv4 first.
const MACHINE: [&str; 2] = ["192.0.2.1", "2001:db8:65::1"];
const SERVER: [&str; 2] = ["198.51.100.1", "2001:db8:ffff::1"];

const IPV6: &str = "
  nodes: fd00:65:1::/64
  pods: fd00:65:2::/56
  services: fd00:65:3::/112
";
const DUAL_STACK: &str = "
  nodes: [10.253.65.0/24, 'fd00:65:1::/64']
  pods: [10.165.0.0/16, 'fd00:65:2::/56']
  services: [10.166.0.0/16, 'fd00:65:3::/112']
  backend: host-gw
";
const IPV6_FIRST: &str = "
  nodes: ['fd00:65:1::/64', 10.253.65.0/24]
  pods: ['fd00:65:2::/56', 10.165.0.0/16]
  services: ['fd00:65:3::/112', 10.166.0.0/16]
  backend: host-gw
";

pub fn ipv6_only_cluster_works() {
    assert_cluster_works("e2e-six", IPV6, &[false]);
}

pub fn dual_stack_cluster_works_with_host_gw() {
    assert_cluster_works("e2e-both", DUAL_STACK, &[true, false]);
}

pub fn ipv6_can_be_the_primary_family() {
    assert_cluster_works("e2e-six-first", IPV6_FIRST, &[false, true]);
}

/// `families` says for each family whether it is IPv4, the primary one first.
fn assert_cluster_works(name: &str, ranges: &str, families: &[bool]) {
    let world = World::new();
    let config = format!("name: {name}\nworkers: 1\nnetwork:\n  egress: true\n  nameservers: []{ranges}");
    let cluster = Cluster::with_config(name, &config).on(&world.machine);
    let before = world.network_state();
    cluster.up();
    world.assert_router_advertisements_are_accepted();
    web::start_on_nodes(&cluster, &NODES);
    if ranges.contains("host-gw") {
        assert_packets_are_routed(&cluster);
    }
    for &ipv4 in families {
        assert_connected(&hosts(&cluster, &NODES, ipv4), 4 * MEGABYTE);
        assert_services_are_reachable(&cluster, &world, ipv4);
        world.assert_reachable_from_pods(&cluster, ipv4);
        world.assert_cluster_is_unreachable(&cluster, ipv4);
    }
    assert_names_resolve(&cluster, families);
    assert_api_has_the_primary_family(&cluster, families[0]);
    cluster.kayak(&["audit"]);
    assert_eq!(world.leaked_packets(), [0, 0], "packets from and to addresses of the cluster");
    cluster.assert_up_changes_nothing();
    drop(cluster);
    assert_eq!(world.network_state(), before, "`down` restores the machine's network");
}

/// The machine, and the internet on the other end of its link.
pub struct World {
    pub machine: Netns,
    pub internet: Netns,
    /// The clusters of all worlds have the same ranges, which kayak refuses for two at a time.
    _alone: MutexGuard<'static, ()>,
}

impl World {
    pub fn new() -> Self {
        static ONE: Mutex<()> = Mutex::new(());
        let alone = ONE.lock().unwrap_or_else(PoisonError::into_inner);
        let (machine, internet) = (Netns::new(), Netns::new());
        let addresses = [["192.0.2.1/24", "192.0.2.2/24"], ["2001:db8:65::1/64", "2001:db8:65::2/64"]];
        machine.link("e2e-wan", &internet, &addresses);
        machine.ip("route add default via 192.0.2.2");
        machine.ip("-6 route add default via 2001:db8:65::2");
        internet.ip("address add 198.51.100.1/32 dev lo");
        internet.ip("-6 address add 2001:db8:ffff::1/128 dev lo");
        for range in ["10.253.65.0/24", "10.165.0.0/16", "10.166.0.0/16"] {
            internet.ip(&format!("route add {range} via 192.0.2.1"));
        }
        internet.ip("-6 route add fd00:65::/32 via 2001:db8:65::1");
        let mut rules = String::from(
            "add table inet seen; add counter inet seen from; add counter inet seen to; \
             add chain inet seen arriving { type filter hook prerouting priority raw; }; ",
        );
        for (family, ranges) in
            [("ip", "10.253.65.0/24, 10.165.0.0/16, 10.166.0.0/16"), ("ip6", "fd00:65::/32")]
        {
            for (field, counter) in [("saddr", "from"), ("daddr", "to")] {
                let rule = format!("{family} {field} {{ {ranges} }} counter name {counter}");
                let _ = write!(rules, "add rule inet seen arriving {rule}; ");
            }
        }
        succeed(internet.command("nft").arg(rules));
        // Links check their own link-local addresses for duplicates first.
        for netns in [&machine, &internet] {
            eventually("usable addresses", || match netns.ip("-6 address show tentative") {
                none if none.is_empty() => Ok(()),
                tentative => Err(tentative),
            });
        }
        Self { machine, internet, _alone: alone }
    }

    /// The parts of the machine's network that a cluster changes.
    fn network_state(&self) -> String {
        let machine = |program: &str, arguments: &str| {
            succeed(self.machine.command(program).args(arguments.split(' ')))
        };
        machine("nft", "--stateless list ruleset")
            + &machine("ip", "-brief link")
            + &machine("ip", "route show table all")
            + &machine("ip", "-6 route show table all")
            + &machine("sysctl", r"--all --pattern ^net\.ipv[46]\.")
    }

    /// By default a machine ignores router advertisements while it forwards packets.
    fn assert_router_advertisements_are_accepted(&self) {
        let names = ["net.ipv6.conf.all.forwarding", "net.ipv6.conf.e2e-wan.accept_ra"];
        let values = succeed(self.machine.command("sysctl").arg("--values").args(names));
        assert_eq!(values, "1\n2\n");
    }

    /// Packets that reached the internet from and to addresses of the cluster.
    fn leaked_packets(&self) -> [u64; 2] {
        ["from", "to"].map(|counter| {
            let list = ["--json", "list", "counter", "inet", "seen", counter];
            let list = succeed(self.internet.command("nft").args(list));
            let list: Value = serde_json::from_str(&list).unwrap();
            list["nftables"][1]["counter"]["packets"].as_u64().unwrap()
        })
    }

    /// Pods reach the internet, which sees the machine's address.
    fn assert_reachable_from_pods(&self, cluster: &Cluster, ipv4: bool) {
        let server = SocketAddr::new(SERVER[usize::from(!ipv4)].parse().unwrap(), 8099);
        let listener = self.internet.run(|| TcpListener::bind(server).unwrap());
        for node in NODES {
            let peer = std::thread::scope(|scope| {
                let serving = scope.spawn(|| serve_once(&listener));
                web::fetch_in_pod(cluster, &format!("web-{node}"), &server.to_string()).unwrap();
                serving.join().unwrap()
            });
            assert_eq!(peer, MACHINE[usize::from(!ipv4)].parse::<IpAddr>().unwrap(), "from a pod on {node}");
        }
    }

    /// Connections from the internet are refused, and packets to unused addresses of the cluster do not leave the machine.
    fn assert_cluster_is_unreachable(&self, cluster: &Cluster, ipv4: bool) {
        let [_, before] = self.leaked_packets();
        let node = address(cluster, "node", FIRST, ipv4);
        let pod = address(cluster, "pod", "web-worker-0", ipv4);
        for (address, port) in [(node, 6443), (node, web::NODE_PORT), (pod, 8080)] {
            let address = SocketAddr::new(address, port);
            let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(500));
            assert!(self.internet.run(connect).is_err(), "{address} from the internet");
        }
        for unused in
            if ipv4 { ["10.165.250.9", "10.166.250.9"] } else { ["fd00:65:2:77::9", "fd00:65:3::fff0"] }
        {
            let url = format!("http://{}/", SocketAddr::new(unused.parse().unwrap(), 80));
            let fetch = ["exec", "web-worker-0", "--", "timeout", "2", "wget", "-q", "-O", "-", &url];
            assert!(!cluster.try_kubectl(&fetch).status.success(), "{url}");
        }
        assert_eq!(self.leaked_packets()[1], before);
    }
}

/// Answers one request, and returns the address of the client.
fn serve_once(listener: &TcpListener) -> IpAddr {
    let (mut stream, peer) = listener.accept().unwrap();
    let _ = stream.read(&mut [0; 1024]).unwrap();
    stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello").unwrap();
    peer.ip()
}

/// Without encapsulation packets of pods may be as large as those of nodes.
fn assert_packets_are_routed(cluster: &Cluster) {
    let mtu = ["cat", "/sys/class/net/eth0/mtu"];
    let pod = cluster.kubectl(&[&["exec", "web-worker-0", "--"], &mtu[..]].concat());
    assert_eq!(pod, cluster.shell("worker-0", &mtu));
    let gateway = format!("via {} ", address(cluster, "node", FIRST, true));
    let routes = cluster.shell("worker-0", &["ip", "route"]);
    assert!(routes.lines().any(|it| it.starts_with("10.165.") && it.contains(&gateway)), "{routes}");
}

/// From every pod by the Service's address, and from the machine by the NodePort of every node.
fn assert_services_are_reachable(cluster: &Cluster, world: &World, ipv4: bool) {
    for (service, port) in NODES.into_iter().zip(web::NODE_PORT..) {
        let service = SocketAddr::new(address(cluster, "service", &format!("web-{service}"), ipv4), 80);
        for node in NODES {
            web::fetch_in_pod(cluster, &format!("web-{node}"), &service.to_string()).unwrap();
            let node = SocketAddr::new(address(cluster, "node", node, ipv4), port);
            eventually("the NodePort", || world.machine.run(|| web::fetch(&node.to_string())));
        }
    }
}

/// Services have DNS records for their families only.
fn assert_names_resolve(cluster: &Cluster, families: &[bool]) {
    web::assert_all_found_by_name(cluster, &NODES);
    for (kind, ipv4) in [("-type=A", true), ("-type=AAAA", false)] {
        let name = "web-worker-0.default.svc.cluster.local";
        let output = cluster.try_kubectl(&["exec", "web-controller-0", "--", "nslookup", kind, name]);
        let output = String::from_utf8(output.stdout).unwrap();
        // The lines before are about the server.
        let records = output.split("Name:").nth(1).unwrap_or_default();
        if families.contains(&ipv4) {
            let address = address(cluster, "service", "web-worker-0", ipv4);
            assert!(records.contains(&address.to_string()), "{kind}: {output}");
        } else {
            assert!(!records.contains("Address"), "{kind}: {output}");
        }
    }
}

fn assert_api_has_the_primary_family(cluster: &Cluster, ipv4: bool) {
    let slice = cluster.get(&["endpointslice", "kubernetes"]);
    assert_eq!(slice["addressType"], if ipv4 { "IPv4" } else { "IPv6" });
    let service = SocketAddr::new(address(cluster, "service", "kubernetes", ipv4), 443);
    for host in hosts(cluster, &NODES, ipv4) {
        let connection = crate::pod_network::connect(&host, service);
        assert!(connection.is_ok(), "the API from {}: {connection:?}", host.name);
    }
    let etcd = cluster.shell(FIRST, &["cat", "/etc/kubernetes/manifests/etcd.yaml"]);
    let peer = SocketAddr::new(address(cluster, "node", FIRST, ipv4), 2380);
    assert!(etcd.contains(&format!("--listen-peer-urls=https://{peer}")), "{etcd}");
}
