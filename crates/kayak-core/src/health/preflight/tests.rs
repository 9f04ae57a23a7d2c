use std::net::IpAddr;

use camino::Utf8PathBuf;

use super::*;
use crate::cluster::{Images, InterfaceAddress, Joined, MachineFacts};
use crate::config::{Config, Ranges};
use crate::health::firewall::{Accept, Backend, Blocked, Closed, Family, Frontend, Hook, Port};
use crate::node::sockets::{Owner, Protocol, SocketProcess, SocketRow};

const NOW: i64 = 1_800_000_000;

fn cluster(yaml: &str) -> Cluster {
    let images = Images::of("v1.36.3", |name| Ok::<_, ()>(name.into())).unwrap();
    let config = if yaml.is_empty() { Config::default() } else { Config::parse(yaml).unwrap() };
    let nameservers = vec!["192.0.2.53".parse().unwrap()];
    let interfaces =
        [("tun0".into(), ["10.8.0.1", "fd00:8::1"].map(|own| own.parse::<IpAddr>().unwrap().into()).into())]
            .into();
    Cluster::resolve(
        config,
        yaml,
        images,
        &MachineFacts { nameservers, interfaces, ..MachineFacts::default() },
    )
    .unwrap()
}

fn directory(path: &str) -> Fact<Directory> {
    Fact::Known(Directory {
        path: Utf8PathBuf::from(path),
        device: 1,
        kind: "ext4".into(),
        options: ["rw", "relatime"].map(str::to_owned).into(),
        bytes: Capacity { total: 100 << 30, free: 50 << 30 },
        inodes: Capacity { total: 1_000_000, free: 500_000 },
        overlay: Fact::Known(Ok(())),
    })
}

fn route(range: &str, interface: &str, direct: bool) -> Route {
    Route { range: range.parse().unwrap(), interface: Some(interface.into()), direct, metric: 100 }
}

fn good() -> Machine {
    Machine {
        rights: Rights {
            root: true,
            initial_user_namespace: Fact::Known(true),
            capabilities: Fact::Known(rights::NEEDED.map(str::to_owned).into()),
            confined_by: Vec::new(),
        },
        security_modules: SecurityModules::default(),
        missing_programs: Vec::new(),
        kernel: Kernel {
            version: Fact::Known((6, 12)),
            features: FEATURES.map(|(name, ..)| (name.to_owned(), Fact::Known(true))).into(),
            settings_writable: true,
        },
        cgroups: Fact::Known(Cgroups {
            v1: false,
            controllers: ["cpu", "cpuset", "io", "memory", "pids"].map(str::to_owned).into(),
            read_only: Vec::new(),
            occupied: false,
        }),
        memory: Fact::Known(Memory { total: 4 << 30, available: 3 << 30, swap: 0 }),
        limits: Limits {
            inotify_instances: Fact::Known(128),
            inotify_watches: Fact::Known(100_000),
            open_files: 1 << 20,
        },
        state: directory("/var/lib/kayak"),
        cache: directory("/root/.cache/kayak"),
        paths: [].into(),
        network: Network {
            interfaces: Fact::Known(vec![Interface {
                name: "eth0".into(),
                index: 2,
                up: true,
                mtu: 1500,
                addresses: vec![InterfaceAddress { net: "192.0.2.2/24".parse().unwrap(), transient: false }],
            }]),
            routes: Fact::Known(vec![route("0.0.0.0/0", "eth0", false), route("192.0.2.0/24", "eth0", true)]),
            clusters: Vec::new(),
            ipv4_forwarding: Fact::Known(true),
            ipv6_forwarding: Fact::Known(true),
            closed_ports: Fact::Known(Vec::new()),
            listeners: Fact::Known(Vec::new()),
            foreign: Fact::Known([].into()),
            survivor: Fact::Known(None),
        },
        clock: Clock {
            now: NOW,
            synchronised: Fact::Known(true),
            newest: Fact::Known(Some(("`ca.crt`".into(), NOW - 10))),
        },
        kubernetes: Vec::new(),
    }
}

fn routes(machine: &mut Machine) -> &mut Vec<Route> {
    known(&mut machine.network.routes)
}

fn known<T>(fact: &mut Fact<T>) -> &mut T {
    match fact {
        Fact::Known(value) => value,
        Fact::Unknown(reason) => panic!("{reason}"),
    }
}

fn other_cluster(nodes: &str, pods: &str, services: &str) -> OtherCluster {
    let parse = |range: &str| Ranges::from(range.parse::<ipnet::IpNet>().unwrap());
    OtherCluster { name: "other".into(), nodes: parse(nodes), pods: parse(pods), services: parse(services) }
}

/// The expected finding, and what causes it.
type Case = (&'static str, Severity, fn(&mut Machine));

const CASES: &[Case] = &[
    ("not-root", Severity::Error, |m| m.rights.root = false),
    ("user-namespace", Severity::Error, |m| m.rights.initial_user_namespace = Fact::Known(false)),
    ("capabilities-missing", Severity::Error, |m| {
        known(&mut m.rights.capabilities).remove("CAP_MKNOD");
    }),
    ("program-missing", Severity::Error, |m| m.missing_programs.push("nsenter".into())),
    ("selinux-confined", Severity::Error, |m| m.security_modules.selinux_domain = Some("container_t".into())),
    ("selinux-enforcing", Severity::Warning, |m| {
        m.security_modules.selinux_domain = Some("unconfined_t".into());
    }),
    ("apparmor-profiles", Severity::Warning, |m| {
        m.security_modules.apparmor_profiles = ["tcpdump".into()].into();
    }),
    ("mounted-restricted", Severity::Error, |m| known(&mut m.cache).options = ["noexec".into()].into()),
    ("kernel-old", Severity::Error, |m| m.kernel.version = Fact::Known((5, 12))),
    ("kernel-feature-missing", Severity::Error, |m| {
        m.kernel.features.insert("vxlan".into(), Fact::Known(false));
    }),
    ("proc-sys-read-only", Severity::Error, |m| m.kernel.settings_writable = false),
    ("cgroup-controllers-missing", Severity::Error, |m| {
        known(&mut m.cgroups).controllers.remove("memory");
    }),
    ("cgroups-read-only", Severity::Error, |m| known(&mut m.cgroups).read_only.push("/sys/fs/cgroup".into())),
    ("cgroups-not-delegated", Severity::Error, |m| known(&mut m.cgroups).occupied = true),
    ("cgroup-v1", Severity::Warning, |m| {
        let cgroups = known(&mut m.cgroups);
        cgroups.v1 = true;
        cgroups.controllers.extend(["cpuacct", "devices"].map(str::to_owned));
    }),
    ("inotify-low", Severity::Warning, |m| m.limits.inotify_watches = Fact::Known(100)),
    ("open-files-low", Severity::Warning, |m| m.limits.open_files = 1024),
    ("memory-short", Severity::Error, |m| known(&mut m.memory).available = 500 << 20),
    ("memory-small", Severity::Warning, |m| {
        *known(&mut m.memory) = Memory { total: 1900 << 20, available: 1500 << 20, swap: 0 };
    }),
    ("swap-on", Severity::Warning, |m| known(&mut m.memory).swap = 1 << 30),
    ("path-unsuitable", Severity::Error, |m| known(&mut m.state).path = "/mnt/a:b".into()),
    ("path-unsuitable", Severity::Error, |m| known(&mut m.state).path = "state".into()),
    ("mounted-restricted", Severity::Error, |m| {
        known(&mut m.state).options.insert("noexec".into());
    }),
    ("mounted-restricted", Severity::Warning, |m| {
        known(&mut m.state).options.insert("nosuid".into());
    }),
    ("state-volatile", Severity::Warning, |m| known(&mut m.state).kind = "tmpfs".into()),
    ("disk-full", Severity::Error, |m| known(&mut m.state).bytes.free = 2 << 30),
    ("inodes-used-up", Severity::Error, |m| known(&mut m.state).inodes.free = 19_999),
    ("overlay-refused", Severity::Error, |m| {
        known(&mut m.state).overlay = Fact::Known(Err("Invalid argument".into()));
    }),
    ("not-hard-linked", Severity::Warning, |m| known(&mut m.cache).device = 2),
    ("ranges-overlap", Severity::Error, |m| routes(m).push(route("10.254.0.0/16", "eth1", true))),
    ("ranges-overlap", Severity::Error, |m| routes(m).push(route("10.244.7.0/24", "tun0", false))),
    ("ranges-overlap", Severity::Warning, |m| routes(m).push(route("10.240.0.0/13", "tun0", false))),
    ("ranges-overlap", Severity::Error, |m| {
        m.network.clusters.push(other_cluster("10.254.0.0/24", "10.1.0.0/16", "10.2.0.0/16"));
        routes(m).push(route("10.254.0.0/24", "kayak-other", true));
    }),
    ("ranges-overlap", Severity::Warning, |m| {
        m.network.clusters.push(other_cluster("10.3.0.0/24", "10.244.0.0/16", "10.2.0.0/16"));
    }),
    ("mtu-small", Severity::Warning, |m| known(&mut m.network.interfaces)[0].mtu = 1280),
    ("forwarding-switched-on", Severity::Warning, |m| m.network.ipv4_forwarding = Fact::Known(false)),
    ("firewall-drops", Severity::Warning, |m| known(&mut m.network.closed_ports).push(closed_by_ufw(true))),
    ("not-seen", Severity::Unknown, |m| m.network.closed_ports = Fact::Unknown("no iptables-legacy".into())),
    ("clock-wrong", Severity::Error, |m| m.clock.now = 0),
    ("clock-behind", Severity::Error, |m| m.clock.now = NOW - 3600),
    ("clock-not-synchronised", Severity::Warning, |m| m.clock.synchronised = Fact::Known(false)),
    ("not-seen", Severity::Unknown, |m| m.clock.synchronised = Fact::Unknown("no time daemon".into())),
    ("other-kubernetes", Severity::Warning, |m| m.kubernetes.push("/etc/rancher/k3s".into())),
];

fn reported(cluster: &Cluster, machine: &Machine) -> Vec<(&'static str, Severity)> {
    findings(cluster, machine)
        .iter()
        .map(|finding| (&*finding.name.to_string().leak(), finding.severity))
        .collect()
}

#[test]
fn good_machine_has_no_findings() {
    assert_eq!(findings(&cluster(""), &good()), []);
}

#[test]
fn each_cause_has_its_finding() {
    for (name, severity, broken) in CASES {
        let mut machine = good();
        broken(&mut machine);
        assert_eq!(reported(&cluster(""), &machine), [(*name, *severity)]);
    }
}

#[test]
fn all_findings_are_listed_worst_first() {
    let mut machine = good();
    machine.clock.synchronised = Fact::Unknown("no time daemon".into());
    known(&mut machine.memory).swap = 1;
    machine.missing_programs.push("unshare".into());
    let severities: Vec<_> =
        reported(&cluster(""), &machine).into_iter().map(|(_, severity)| severity).collect();
    assert_eq!(severities, [Severity::Error, Severity::Warning, Severity::Unknown]);
}

#[test]
fn profiles_that_attach_to_no_pod_are_not_reported() {
    let mut machine = good();
    let profiles = ["docker-default", "lsb_release", "nvidia_modprobe//kmod", "/usr/bin/man", "snap.lxd.lxc"];
    machine.security_modules.apparmor_profiles = profiles.map(str::to_owned).into();
    assert_eq!(reported(&cluster(""), &machine), []);
}

#[test]
fn default_route_of_a_vpn_does_not_overlap() {
    let mut machine = good();
    for half in ["0.0.0.0/1", "128.0.0.0/1"] {
        routes(&mut machine).push(route(half, "tun0", false));
    }
    assert_eq!(reported(&cluster(""), &machine), []);
}

#[test]
fn cluster_without_egress_needs_no_forwarding() {
    let mut machine = good();
    machine.network.ipv4_forwarding = Fact::Known(false);
    known(&mut machine.network.interfaces)[0].mtu = 1000;
    assert_eq!(reported(&cluster("network: { egress: false }"), &machine), []);
}

#[test]
fn even_number_of_controllers_causes_a_warning() {
    let names = |controllers: u32| {
        let mut machine = good();
        known(&mut machine.memory).available = 8 << 30;
        reported(&cluster(&format!("controllers: {controllers}")), &machine)
    };
    assert_eq!(names(3), []);
    assert_eq!(names(2), [("even-controllers", Severity::Warning)]);
}

fn closed_by_ufw(is_certain: bool) -> Closed {
    let accept =
        Accept { input: Some("tun0".into()), port: Some(Port::tcp(6443)), ..Accept::all(Hook::Input, true) };
    let blocked = Blocked {
        backend: Backend::Nftables,
        family: Family::Ip,
        table: "filter".into(),
        chain: "INPUT".into(),
        has_owner: false,
        frontend: Frontend::Ufw,
        position: 0,
        is_certain,
    };
    Closed { accept, blocked }
}

#[test]
fn closed_port_is_an_error_only_where_other_nodes_certainly_need_it() {
    let found = |settings: &str, has_joined: bool, is_certain| {
        let mut cluster = cluster(&format!("network: {{ mode: host, interface: tun0{settings} }}"));
        let joined =
            Joined { controllers: vec![], labels: vec![], taints: vec![], may_control: false, moved: vec![] };
        cluster.joined = has_joined.then_some(joined);
        let mut machine = good();
        known(&mut machine.network.closed_ports).push(closed_by_ufw(is_certain));
        findings(&cluster, &machine).pop()
    };
    let finding = found("", true, true).unwrap();
    assert_eq!((finding.severity, finding.found.as_str()), (Severity::Error, "ufw blocks 6443/tcp"));
    assert!(
        finding.remedy.ends_with("  ufw allow in on tun0 from any to any port 6443 proto tcp"),
        "{finding:?}"
    );
    assert_eq!(found("", true, false).unwrap().severity, Severity::Warning);
    assert_eq!(found("", false, true).unwrap().severity, Severity::Warning);
    assert_eq!([", firewall: open", ", firewall: ignore"].map(|it| found(it, true, true)), [None, None]);
}

#[test]
fn machine_without_a_name_server_gets_a_warning() {
    let without = |yaml| reported(&Cluster { nameservers: Vec::new(), ..cluster(yaml) }, &good());
    assert_eq!(without(""), [("no-name-server", Severity::Warning)]);
    assert_eq!(without("network: { nameservers: [] }"), []);
}

const ON_TUN0: &str = "network: { mode: host, interface: tun0 }";

fn listener(protocol: Protocol, address: &str) -> SocketRow {
    let nginx =
        SocketProcess { pid: 7, program: "nginx".into(), owner: Owner::Cgroup("/system.slice".into()) };
    SocketRow { protocol, address: address.parse().unwrap(), processes: vec![nginx] }
}

#[test]
fn ports_must_be_free_in_host_mode() {
    let reported = |yaml: &str, protocol, address: &str| {
        let mut machine = good();
        known(&mut machine.network.listeners).push(listener(protocol, address));
        reported(&cluster(yaml), &machine)
    };
    let taken = [("port-taken", Severity::Error)];
    for address in [
        "10.8.0.1:6443",
        "0.0.0.0:10250",
        "[::]:2380",
        "[::ffff:10.8.0.1]:2379",
        "127.0.0.1:7443",
        "0.0.0.0:10259",
        "127.0.0.1:10248",
        "127.0.0.1:10249",
        "127.0.0.1:10254",
        "127.0.0.1:10256",
        "127.0.0.1:10257",
    ] {
        assert_eq!(reported(ON_TUN0, Protocol::Tcp, address), taken, "{address}");
        assert_eq!(reported("", Protocol::Tcp, address), [], "the cluster has the bridge for itself");
    }
    for free in ["192.0.2.2:6443", "127.0.0.1:10250", "10.8.0.1:10259", "[::1]:6443", "0.0.0.0:80"] {
        assert_eq!(reported(ON_TUN0, Protocol::Tcp, free), [], "{free}");
    }
    assert_eq!(reported(ON_TUN0, Protocol::Udp, "0.0.0.0:6443"), []);
    let six_first = "network: { mode: host, interface: tun0, \
                     pods: ['fd00:244::/56', 10.244.0.0/16], services: ['fd00:96::/112', 10.96.0.0/16] }";
    for address in ["[fd00:8::1]:10250", "[::]:10250", "10.8.0.1:6443", "0.0.0.0:6443", "0.0.0.0:2379"] {
        assert_eq!(reported(six_first, Protocol::Tcp, address), taken, "{address}");
    }
    for free in ["10.8.0.1:2379", "0.0.0.0:10250"] {
        assert_eq!(reported(six_first, Protocol::Tcp, free), [], "{free}");
    }
}

#[test]
fn foreign_network_objects_matter_only_in_host_mode() {
    let mut machine = good();
    let delete = "nft delete table ip kube-proxy";
    known(&mut machine.network.foreign).insert("nftables table ip kube-proxy".into(), delete.into());
    assert_eq!(reported(&cluster(""), &machine), []);
    assert_eq!(reported(&cluster(ON_TUN0), &machine), [("foreign-network", Severity::Error)]);
    assert!(findings(&cluster(ON_TUN0), &machine)[0].remedy.contains(delete));
}

#[test]
fn cluster_that_is_alive_on_other_machines_is_an_error() {
    let mut machine = good();
    machine.network.survivor = Fact::Known(Some([10, 8, 0, 2].into()));
    assert_eq!(reported(&cluster(ON_TUN0), &machine), [("cluster-alive", Severity::Error)]);
}

#[test]
fn configured_paths_must_exist() {
    let cluster = cluster(
        "nodes: [{ name: controller-0, mounts: [{ host: /srv/a }, { host: /srv/b }], devices: [/dev/dri, /dev/kvm] }]",
    );
    let mut machine = good();
    for (path, exists) in [("/srv/a", true), ("/srv/b", false), ("/dev/dri", true), ("/dev/kvm", false)] {
        machine.paths.insert(path.into(), Fact::Known(exists));
    }
    let found: Vec<_> = findings(&cluster, &machine).into_iter().map(|finding| finding.found).collect();
    let missing = ["nodes[0].mounts[1].host: /srv/b", "nodes[0].devices[1]: /dev/kvm"];
    assert_eq!(found, missing.map(|field| format!("`{field}` does not exist on this machine")));
}

#[test]
fn holder_of_a_port_is_named() {
    let mut machine = good();
    let mut unknown = listener(Protocol::Tcp, "127.0.0.1:7443");
    unknown.processes.clear();
    known(&mut machine.network.listeners).extend([listener(Protocol::Tcp, "0.0.0.0:2379"), unknown]);
    insta::assert_json_snapshot!(findings(&cluster(ON_TUN0), &machine));
}

#[test]
fn dns_server_must_be_outside_the_cluster() {
    let cluster = cluster("network: { nameservers: [10.244.0.1] }");
    assert_eq!(reported(&cluster, &good()), [("name-server-in-range", Severity::Error)]);
}

#[test]
fn finding_has_cause_reason_and_remedy() {
    let mut machine = good();
    routes(&mut machine).push(route("10.244.0.0/16", "kayak-lab", true));
    known(&mut machine.state).overlay = Fact::Known(Err("Operation not permitted".into()));
    machine.rights.confined_by.push("a seccomp filter".into());
    machine.clock.now -= 7200;
    insta::assert_json_snapshot!(findings(&cluster(""), &machine));
}
