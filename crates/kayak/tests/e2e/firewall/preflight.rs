//! Compares what preflight says of a firewall with what the kernel does with a real connection.

use std::net::{SocketAddr, TcpListener};

use serde_json::Value;

use super::home::{ADDRESS, Home, LIKE_FIREWALLD};
use crate::cluster::Cluster;
use crate::scan::accepts;

const RESET: &str =
    "nft flush ruleset; iptables-legacy -P INPUT ACCEPT; iptables-legacy -F; iptables-legacy -X";

/// Rules of a chain that drops by default, and whether the LAN reaches port 6443.
const NFT: [(&str, bool); 14] = [
    ("tcp dport 22 accept", false),
    ("udp dport 6443 accept", false),
    ("iif eth0 tcp dport 6443 ct state new counter accept", true),
    ("iifname \"wl*\" accept", false),
    ("iifname \"et*\" tcp dport 6000-7000 accept", true),
    ("tcp dport { 22, 6000-6442, 6444-7000 } accept", false),
    ("tcp dport { 22, 6400-6500 } limit rate 100/second accept", true),
    ("tcp dport != { 22, 6443 } accept", false),
    ("ip saddr 192.0.2.1 accept", true),
    ("ip saddr { 10.0.0.0/8, 172.16.0.0/12 } accept", false),
    ("ip saddr . tcp dport { 192.0.2.0/24 . 6443 } accept", true),
    ("meta l4proto . th dport vmap { tcp . 6443 : accept }", true),
    ("ct state vmap { established : accept, invalid : drop }; meta nfproto ipv6 accept", false),
    ("tcp flags & (syn | ack) == syn fib daddr type local log accept", true),
];

/// The same as arguments of iptables.
const IPTABLES: [(&[&str], bool); 6] = [
    (&["-p tcp --dport 22 -j ACCEPT", "-m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT"], false),
    (
        &["-i eth+ -p tcp --syn -m multiport --dports 22,6400:6500 -m comment --comment '-j DROP' -j ACCEPT"],
        true,
    ),
    (&["-p tcp -m multiport ! --dports 22,6443 -j ACCEPT"], false),
    (&["-s 192.0.2.0/24 -m state --state NEW -m addrtype --dst-type LOCAL -j ACCEPT"], true),
    (&["! -s 192.0.2.0/24 -j ACCEPT"], false),
    (&["-p tcp -j LOG", "-p tcp -j REJECT", "-j ACCEPT"], false),
];

pub fn closed_ports_are_found_and_the_printed_commands_open_them() {
    let home = Home::new("e2e-closed");
    let cluster =
        home.cluster(Cluster::new("e2e-closed", 20, "  mode: host\n  interface: eth0\n").without_removal());
    let check = |script: &str, is_open: bool, firewall: &str| {
        home.sh(&format!("{RESET}\n{script}"));
        let found = finding(&cluster);
        assert_eq!((found.is_none(), reaches(&home)), (is_open, is_open), "{script}\n{found:?}");
        let Some((found, commands)) = found else { return };
        assert!(found.starts_with(firewall) && found.ends_with(" blocks 6443/tcp"), "{script}\n{found}");
        home.sh(&commands);
        assert_eq!((finding(&cluster), reaches(&home)), (None, true), "{script}\n{commands}");
    };
    for (rules, is_open) in NFT {
        let chain = format!("chain in {{ type filter hook input priority 0; policy drop; {rules}; }}");
        check(&format!("nft 'table inet own {{ {chain}; }}'"), is_open, "the nftables chain `inet own in`");
    }
    check(LIKE_FIREWALLD, false, "the nftables chain `inet zones input`");
    for program in ["iptables-nft", "iptables-legacy"] {
        for (rules, is_open) in IPTABLES {
            let rules =
                rules.iter().map(|rule| format!("{program} -A own {rule}")).collect::<Vec<_>>().join("\n");
            let script =
                format!("{program} -P INPUT DROP; {program} -N own; {program} -A INPUT -j own\n{rules}");
            check(&script, is_open, "the iptables chain `INPUT`");
        }
    }
    check("ufw limit 22/tcp; ufw --force enable", false, "ufw");

    cluster.write_config(&format!("join: true\n{}", cluster.read_config()));
    let (found, commands) = finding(&cluster).unwrap();
    assert_eq!(found, "ufw blocks 2379/tcp, 2380/tcp, 7444/tcp, 10250/tcp, 8472/udp");
    home.sh(&commands);
    assert_eq!(finding(&cluster), None, "{commands}");
}

/// Returns what preflight has found, and the commands of its remedy.
fn finding(cluster: &Cluster) -> Option<(String, String)> {
    let output =
        cluster.command(&["preflight", "--config", cluster.config(), "--output=json"]).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let finding = report.as_array().unwrap().iter().find(|it| it["name"] == "firewall-drops")?;
    let (_, commands) = finding["remedy"].as_str().unwrap().split_once('\n').unwrap();
    Some((finding["found"].as_str().unwrap().to_owned(), commands.to_owned()))
}

fn reaches(home: &Home) -> bool {
    let api: SocketAddr = format!("{ADDRESS}:6443").parse().unwrap();
    let _listener = home.machine.run(|| TcpListener::bind(api).unwrap());
    home.lan.run(|| accepts(api))
}
