//! A cluster on the machine's own network that only a VPN reaches.
//!
//! The cluster runs on `machine`. A tunnel leads there from `desktop`, and `neighbour` is on another interface, with routes
//! to all addresses of the cluster. All have IPv4 and IPv6 addresses, and IPv6 is the primary family.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;

use crate::cluster::{Cluster, FIRST, Running, eventually, scratch, show, succeed};
use crate::netns::Netns;
use crate::scan::{Port, accepts, open_ports};
use crate::vpn::{INTERFACE, Vpn};
use crate::web;

/// The machine's addresses on the desktop's link, on the neighbour's link and in the tunnel.
const MACHINE: [[&str; 2]; 3] =
    [["fd00:9:a::1", "10.253.9.1"], ["fd00:9:b::1", "10.253.9.65"], ["fd00:9:9::1", "10.253.9.129"]];
const NODE: [&str; 2] = MACHINE[2];
/// The port of a service that the machine had before the cluster, on every address.
const EXISTING: u16 = 2222;
const HOST_PORT: u16 = 8090;

const WEB: &str = r"
apiVersion: v1
kind: Pod
metadata: { name: web, labels: { app: web } }
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: e2e.local/web:docker
    ports: [{ containerPort: 8080, hostPort: 8090 }]
    readinessProbe: { httpGet: { path: /, port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  type: LoadBalancer
  clusterIP: fd00:9:3::80
  ipFamilyPolicy: RequireDualStack
  clusterIPs: ['fd00:9:3::80', 10.109.0.80]
  selector: { app: web }
  ports: [{ port: 80, targetPort: 8080, nodePort: 30080 }]
";

const WILDCARD: &str = r"
apiVersion: v1
kind: Pod
metadata: { name: everywhere }
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  containers:
  - name: everywhere
    image: e2e.local/web:docker
    command: [httpd, -f, -p, '0.0.0.0:8099', -h, /www]
    readinessProbe: { httpGet: { host: 127.0.0.1, path: /, port: 8099 }, periodSeconds: 1 }
";

pub fn only_the_configured_interface_reaches_the_cluster() {
    let home = Home::new();
    home.assert_missing_interface_is_refused();
    let server = home.vpn.serve(&home.machine, MACHINE[0][1]);
    let client = home.vpn.connect(&home.desktop, MACHINE[0][1]);
    let before = home.network_state();
    home.assert_conflicts_are_refused();

    home.cluster.up();
    // The cluster's own listeners are no conflicts.
    home.cluster.kayak(&["preflight"]);
    home.cluster.load_web_image();
    home.cluster.apply(WEB);
    home.cluster.kubectl(&["create", "service", "loadbalancer", "greedy", &format!("--tcp={EXISTING}")]);
    home.cluster
        .wait_for(&["events", "--for=service/greedy"], |events| events.contains("uses port 2222/tcp"));
    home.assert_reachable_through_the_tunnel();
    home.assert_unreachable_for_others(&(1..=u16::MAX).collect::<Vec<_>>());
    home.assert_audit_reports_wildcard_listeners();

    // At boot the cluster starts before the tunnel.
    home.cluster.kayak(&["stop"]);
    assert_eq!(home.network_state(), before, "`stop` restores the machine's network");
    drop(server);
    let mut resume = Running(home.cluster.command(&["resume"]).stdout(Stdio::null()).spawn().unwrap());
    eventually("the report of the missing address", || {
        let mut status = home.cluster.command(&["node", "shell", FIRST, "--", "kayak", "agent-status"]);
        let status = show(&status.output().unwrap());
        if status.contains(&format!("No link has the address {}", NODE[0])) { Ok(()) } else { Err(status) }
    });
    let server = home.vpn.serve(&home.machine, MACHINE[0][1]);
    assert!(resume.0.wait().unwrap().success());
    home.assert_reachable_through_the_tunnel();
    // The rules are the same again, and a scan of all ports takes long.
    home.assert_unreachable_for_others(&[EXISTING, HOST_PORT, 80, web::NODE_PORT, 2379, 2380, 6443, 10250]);

    home.cluster.kayak(&["down", "--yes"]);
    assert_eq!(home.network_state(), before);
    drop((client, server));
}

struct Home {
    cluster: Cluster,
    machine: Netns,
    desktop: Netns,
    neighbour: Netns,
    vpn: Vpn,
    _existing: Service,
}

impl Home {
    fn new() -> Self {
        let (machine, desktop, neighbour) = (Netns::new(), Netns::new(), Netns::new());
        let to_desktop = [["10.253.9.2/26", "10.253.9.1/26"], ["fd00:9:a::2/64", "fd00:9:a::1/64"]];
        desktop.link("e2e-lan", &machine, &to_desktop);
        let to_neighbour = [["10.253.9.66/26", "10.253.9.65/26"], ["fd00:9:b::2/64", "fd00:9:b::1/64"]];
        neighbour.link("e2e-other", &machine, &to_neighbour);
        for (gateway, ranges) in [
            ("10.253.9.65", ["10.253.9.128/26", "10.209.0.0/16", "10.109.0.0/16"]),
            ("fd00:9:b::1", ["fd00:9:9::/64", "fd00:9:2::/56", "fd00:9:3::/112"]),
        ] {
            for range in ranges {
                neighbour.ip(&format!("route add {range} via {gateway}"));
            }
        }
        let settings = format!("  mode: host\n  interface: {INTERFACE}\n");
        let cluster = Cluster::dual_stack("e2e-own", 9, true, &settings).on(&machine);
        let existing = Service::start(&machine, EXISTING);
        Self { cluster, machine, desktop, neighbour, vpn: Vpn::new(), _existing: existing }
    }

    fn assert_missing_interface_is_refused(&self) {
        let words = [INTERFACE, "`e2e-lan` or `e2e-other`"];
        self.cluster.expect(2, &["up", "--config", self.cluster.config()], &words);
    }

    /// Ports in use, and an nftables table with the name of one that the cluster creates.
    fn assert_conflicts_are_refused(&self) {
        let services = [2379, 10256].map(|port| Service::start(&self.machine, port));
        succeed(self.machine.command("nft").args(["add", "table", "ip", "kube-proxy"]));
        let words = ["port-taken", "[::]:2379", "[::]:10256", "foreign-network", "ip kube-proxy"];
        self.cluster.expect(2, &["up", "--config", self.cluster.config()], &words);
        succeed(self.machine.command("nft").args(["delete", "table", "ip", "kube-proxy"]));
        drop(services);
    }

    /// The parts of the machine's network that a cluster changes.
    fn network_state(&self) -> String {
        let machine = |program: &str, arguments: &str| {
            succeed(self.machine.command(program).args(arguments.split(' ')))
        };
        let links = machine("ip", "-brief link");
        let links: Vec<_> = links.lines().filter_map(|link| link.split([' ', '@']).next()).collect();
        let addresses = machine("ip", "-oneline -6 address show scope global");
        let addresses: Vec<_> = addresses.lines().filter_map(|line| line.split_whitespace().nth(3)).collect();
        let settings = r"--all --pattern ^net\.ipv4\.(ip_forward|conf\.(all|default)\.rp_filter)$|^net\.ipv6\.conf\..*forwarding";
        let others = [
            machine("nft", "list tables"),
            machine("ip", "route"),
            machine("ip", "-6 route"),
            machine("sysctl", settings),
        ];
        format!("{links:?}\n{addresses:?}\n{}", others.concat())
    }

    /// On these ports of every address, others reach only what existed before the cluster.
    fn assert_unreachable_for_others(&self, ports: &[u16]) {
        let existing: &BTreeSet<Port> = &[("tcp", EXISTING), ("udp", EXISTING)].into();
        // At the same time, since scans spend most of their time waiting.
        std::thread::scope(|scope| {
            for (from, addresses) in
                [(&self.desktop, MACHINE[0]), (&self.neighbour, MACHINE[1]), (&self.neighbour, NODE)]
            {
                for address in addresses {
                    let scan = move || open_ports(address.parse().unwrap(), ports);
                    scope.spawn(move || assert_eq!(from.run(scan), *existing, "at {address}"));
                }
            }
        });
    }

    fn assert_reachable_through_the_tunnel(&self) {
        eventually("the API through the tunnel", || {
            let nodes = self.kubectl_on_desktop(&["get", "nodes"]).output().unwrap();
            if nodes.status.success() { Ok(()) } else { Err(show(&nodes)) }
        });
        self.cluster.kubectl(&["wait", "--for=condition=Ready", "pod/web", "--timeout=90s"]);
        let at = |address: &str, port| SocketAddr::new(address.parse::<IpAddr>().unwrap(), port);
        for (node, port) in
            NODE.into_iter().flat_map(|node| [(node, web::NODE_PORT), (node, HOST_PORT), (node, 80)])
        {
            let page = eventually("a page through the tunnel", || {
                self.desktop.run(|| web::fetch(&at(node, port).to_string()))
            });
            assert!(page.contains("hello from a web server"), "{page}");
        }
        // Of the secondary family only the API is reachable.
        for (node, port) in
            [(NODE[0], 2379), (NODE[0], 2380), (NODE[0], 6443), (NODE[0], 10250), (NODE[1], 6443)]
        {
            assert!(self.desktop.run(|| accepts(at(node, port))), "{node} {port} through the tunnel");
        }
        let pod = self.cluster.kubectl(&["get", "pod", "web", "-o", "jsonpath={.status.podIPs[*].ip}"]);
        let pod = pod.split(' ').map(|pod| at(pod, 8080));
        for to in pod.chain([at("fd00:9:3::80", 80), at("10.109.0.80", 80)]) {
            assert!(self.machine.run(|| accepts(to)), "{to} from the machine");
            assert!(!self.neighbour.run(|| accepts(to)), "{to} from the neighbour");
        }
    }

    fn kubectl_on_desktop(&self, arguments: &[&str]) -> Command {
        let kubeconfig = scratch().join("desktop-kubeconfig");
        std::fs::copy(self.cluster.assets().join("auth/kubeconfig"), &kubeconfig).unwrap();
        let mut command = self.desktop.command(self.cluster.kubectl_program().to_str().unwrap());
        command.args(arguments).arg("--request-timeout=5s").env("KUBECONFIG", kubeconfig);
        command
    }

    fn assert_audit_reports_wildcard_listeners(&self) {
        self.cluster.expect(0, &["audit"], &["kube-apiserver", "the node's address"]);
        self.cluster.apply(WILDCARD);
        self.cluster.kubectl(&["wait", "--for=condition=ready", "pod/everywhere", "--timeout=60s"]);
        self.cluster.expect(1, &["audit"], &["default/everywhere", "0.0.0.0:8099"]);
        self.cluster.kubectl(&["delete", "pod", "everywhere", "--now"]);
        self.cluster.kayak(&["audit"]);
    }
}

/// A service on every address of a machine. It accepts connections, and sends packets back.
struct Service {
    _listener: TcpListener,
    socket: UdpSocket,
    echo: Option<JoinHandle<()>>,
}

impl Service {
    fn start(machine: &Netns, port: u16) -> Self {
        // Such sockets accept IPv4 as well.
        let (listener, socket) = machine
            .run(|| (TcpListener::bind(("::", port)).unwrap(), UdpSocket::bind(("::", port)).unwrap()));
        let echoing = socket.try_clone().unwrap();
        let echo = std::thread::spawn(move || {
            let mut packet = [0; 64];
            while let Ok((length @ 1.., from)) = echoing.recv_from(&mut packet) {
                echoing.send_to(&packet[..length], from).unwrap();
            }
        });
        Self { _listener: listener, socket, echo: Some(echo) }
    }
}

impl Drop for Service {
    /// An empty packet ends the echo.
    fn drop(&mut self) {
        let port = self.socket.local_addr().unwrap().port();
        self.socket.send_to(&[], ("::1", port)).unwrap();
        self.echo.take().into_iter().for_each(|echo| echo.join().unwrap());
    }
}
