//! Clusters on machines with a firewall and a local name server. The firewalls are real: iptables, nftables and ufw.

mod home;
pub mod preflight;

use std::net::IpAddr;

use self::home::{ADDRESS, Home, LIKE_DOCKER, LIKE_FIREWALLD};
use crate::cluster::{Cluster, FIRST, eventually, expect, until_printed};
use crate::scan::accepts;
use crate::web;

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
  selector: { app: web }
  ports: [{ port: 80, targetPort: 8080 }]
";

fn start(home: &Home, name: &str, index: u8, network: &str) -> (Cluster, String) {
    let cluster =
        home.cluster(Cluster::new(name, index, &format!("{network}metrics: {{ server: false }}\n")));
    cluster.write_config(&cluster.read_config().replace("  egress: false\n", ""));
    let printed = cluster.expect(0, &["up", "--config", cluster.config()], &[]);
    cluster.load_web_image();
    cluster.apply(WEB);
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/web", "--timeout=90s"]);
    (cluster, printed)
}

/// A pod fetches a page from the internet by a name that only the machine's name server knows, and the LAN one of the pod.
fn assert_traffic_passes(home: &Home, cluster: &Cluster, firewall: &str) {
    eventually(&format!("egress with {firewall}"), || web::fetch_in_pod(cluster, "web", "outside.example."));
    eventually(&format!("the published port with {firewall}"), || home.fetch_from_lan(80));
}

fn wait_until_healthy(cluster: &Cluster) {
    eventually("a healthy cluster", || {
        let (status, is_healthy) = cluster.status();
        if is_healthy { Ok(()) } else { Err(status["problems"].to_string()) }
    });
}

pub fn bridged_cluster_passes_firewalls_and_their_reloads() {
    let mut home = Home::new("e2e-wall");
    home.sh(LIKE_DOCKER);
    home.sh("ufw --force enable");
    let (cluster, printed) = start(&home, "e2e-wall", 21, "  publish: [eth0]\n");
    assert!(!printed.contains("warning: "), "{printed}");
    assert_traffic_passes(&home, &cluster, "Docker and ufw");
    home.sh("ufw reload");
    wait_until_healthy(&cluster);
    cluster.assert_plan_is_empty();
    // Rules of the owner that come before the default still apply.
    home.sh("iptables -I DOCKER-USER -s 192.0.2.1 -j DROP");
    assert!(home.fetch_from_lan(80).is_err(), "the ban holds");

    for (firewall, script) in
        [("nftables", LIKE_FIREWALLD), ("iptables-legacy", "iptables-legacy -P FORWARD DROP")]
    {
        home.sh(&format!("nft flush ruleset\n{script}"));
        assert_traffic_passes(&home, &cluster, firewall);
    }
    home.sh("nft flush ruleset");
    assert_traffic_passes(&home, &cluster, "no firewall");
    home.lan.ip(&format!("route add 10.253.21.0/24 via {ADDRESS}"));
    assert!(!home.lan.run(|| accepts(([10, 253, 21, 2], 6443))), "the node is isolated again");

    assert_status_names_what_does_not_work(&mut home, &cluster);

    home.sh("ip link add docker0 type bridge");
    cluster.expect(0, &["down", "--yes"], &["forwarding stays on", "docker0"]);
    assert_eq!(home.sh("cat /proc/sys/net/ipv4/ip_forward"), "1\n");
    assert_eq!(home.sh("iptables-legacy -S FORWARD; nft list ruleset"), "-P FORWARD DROP\n");
}

fn assert_status_names_what_does_not_work(home: &mut Home, cluster: &Cluster) {
    let status = || cluster.command(&["status"]);
    home.sh("kill -KILL $(cat $(find /sys/fs/cgroup -path '*/kayak/e2e-wall/network_daemon/cgroup.procs' | head -n 1))");
    until_printed("the network daemon", status);
    home.sh("nft flush table inet kayak-e2e-wall; iptables-legacy -F; echo 0 >/proc/sys/net/ipv4/ip_forward");
    let faults = [
        "isolate the cluster",
        "net.ipv4.ip_forward is 0",
        "`FORWARD` blocks packets from nodes",
        "kayak up",
    ];
    expect(1, &mut status(), &faults);
    cluster.kayak(&["up"]);
    assert_traffic_passes(home, cluster, "a repaired firewall");

    cluster.kubectl(&[
        "patch",
        "service",
        "web",
        "-p",
        r#"{"spec":{"ports":[{"port":80,"targetPort":81}]}}"#,
    ]);
    until_printed("the published Service `default/web` does not answer", status);
    cluster.kubectl(&["delete", "pod", "web", "--now"]);
    wait_until_healthy(cluster);

    home.stop_name_server();
    expect(1, &mut status(), &["the machine's name server does not answer", FIRST]);
    cluster.expect(0, &["up"], &["warning: the machine's name server does not answer"]);
}

pub fn cluster_on_the_host_network_opens_ports_and_survives_a_flush() {
    let home = Home::new("e2e-ports");
    home.sh(LIKE_FIREWALLD);
    let before = home.sh("nft list ruleset; cat /proc/sys/net/ipv4/ip_forward");
    let (cluster, printed) = start(&home, "e2e-ports", 22, "  mode: host\n  interface: eth0\n");
    let reaches = |port: u16| home.lan.run(|| accepts((ADDRESS.parse::<IpAddr>().unwrap(), port)));
    assert!(printed.contains("blocks 6443/tcp"), "{printed}");
    assert!(!reaches(6443), "the owner opens ports");
    cluster.expect(1, &["status"], &["blocks 6443/tcp", "network.firewall: open"]);
    assert_traffic_passes(&home, &cluster, "chains that end in `reject`");

    let config = cluster.read_config();
    cluster.write_config(&config.replace("  mode: host\n", "  mode: host\n  firewall: open\n"));
    cluster.up();
    assert_eq!([6443, 10250, 7446].map(reaches), [true, false, false]);

    // The tables of kube-proxy, flannel and the CNI plugin return, too.
    let tables = || home.sh("nft list tables | sort");
    let all = tables();
    home.sh(&format!("nft flush ruleset\n{LIKE_FIREWALLD}"));
    eventually("all tables", || if tables() == all { Ok(()) } else { Err(tables()) });
    assert_traffic_passes(&home, &cluster, "a reloaded firewall");
    assert_eq!(home.fetch_from_lan(8090), Ok(()), "the pod's `hostPort`");
    assert!(reaches(6443));
    wait_until_healthy(&cluster);

    cluster.kayak(&["down", "--yes"]);
    assert_eq!(home.sh("nft list ruleset; cat /proc/sys/net/ipv4/ip_forward"), before);
}
