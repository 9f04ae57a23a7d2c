//! Protects a node on the host network, and removes what its pods leave there.
//!
//! Listening on one address does not restrict access: Linux accepts packets for any of its addresses on any interface. So
//! firewall rules drop packets to the cluster from all interfaces except the configured one.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use kayak_core::base::dns::relay_address;
use kayak_core::cluster::HostNetwork;
use kayak_core::node::{NAT_EXEMPTION_TABLE, api_address_label, vip_label};
use kayak_core::policy;
use kayak_core::render::pod_network;
use serde::Deserialize;

use super::{NEIGHBOUR_DISCOVERY, REJECT, Tools, by_family, daemon, delete_table, table};
use crate::driver::local::error::LocalError;
use crate::driver::local::{command, paths};
use crate::driver::{ClusterNetwork, ClusterSpec};

/// Returns the nftables tables of the agent, kube-proxy, the CNI plugin for host ports, and the pod network.
pub(crate) fn component_tables() -> impl Iterator<Item = (&'static str, &'static str)> {
    let tables = [
        ("inet", NAT_EXEMPTION_TABLE),
        ("inet", policy::TABLE),
        ("ip", "kube-proxy"),
        ("ip6", "kube-proxy"),
        ("ip", "cni_hostport"),
        ("ip6", "cni_hostport"),
    ];
    tables.into_iter().chain(pod_network::ALL.iter().flat_map(|network| network.tables).copied())
}

/// Returns the links of the pod network's tunnels to other nodes.
pub(crate) fn tunnel_links() -> impl Iterator<Item = &'static str> {
    pod_network::ALL.iter().flat_map(|network| network.links).copied()
}

/// The prefix that the CNI plugin `ptp` gives to the host's ends of pods' links.
pub(crate) const POD_LINKS: &str = "veth";

/// Identifies a cluster's resources on the host network whose names do not contain the cluster's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostResources {
    pub(crate) pod_ranges: Vec<IpNet>,
    /// The agent's IPv6 addresses, which cannot have a label.
    pub(crate) addresses: Vec<Ipv6Addr>,
}

impl HostResources {
    /// Returns `None` if the cluster is not on the host network.
    pub(crate) fn of(cluster: &ClusterSpec) -> Option<Self> {
        let ClusterNetwork::Host(network) = &cluster.network else { return None };
        let addresses =
            cluster.api_address.into_iter().chain(network.vip).chain(network.pool.iter().copied());
        let ipv6 = |address| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(address),
        };
        Some(Self { pod_ranges: cluster.pod_ranges.clone(), addresses: addresses.filter_map(ipv6).collect() })
    }
}

/// A route in the output of `ip -json route show`.
#[derive(Debug, Deserialize)]
struct Route {
    dev: Option<String>,
}

impl Tools {
    /// Removes what the pods and network components of a stopped cluster left.
    pub(crate) async fn clear_host(&self, cluster: &str, there: &HostResources) -> Result<(), LocalError> {
        for range in &there.pod_ranges {
            for link in self.pod_links(range).await? {
                self.unlink(&link).await?;
            }
        }
        for link in tunnel_links() {
            self.unlink(link).await?;
        }
        // The agent's addresses. `ip` does not fail if there are none.
        let labels = [api_address_label(cluster), vip_label(cluster)].map(|label| format!("label {label}"));
        let addresses = there.addresses.iter().map(|address| format!("to {address}/128"));
        for selector in labels.into_iter().chain(addresses) {
            self.ip(&format!("address flush {selector}\n")).await?;
        }
        let deletions: String =
            component_tables().map(|(family, table)| delete_table(family, table)).collect();
        Ok(self.nft(&deletions).await?)
    }

    /// Finds the links of pods by their routes: links of other programs may have similar names.
    async fn pod_links(&self, range: &IpNet) -> Result<Vec<String>, LocalError> {
        let family = if range.addr().is_ipv4() { "-4" } else { "-6" };
        let mut command = command::in_root(&self.root, "ip");
        command.args(["-json", family, "route", "show", "root", &range.to_string()]);
        let output = command::run(&mut command, "").await?;
        let routes: Vec<Route> = serde_json::from_slice(&output)
            .map_err(|source| LocalError::Parse { what: "ip route show".into(), source })?;
        let links = routes.into_iter().filter_map(|route| route.dev);
        Ok(links.filter(|link| link.starts_with(POD_LINKS)).collect())
    }
}

/// Returns commands for `ip -batch` that create this machine's routes.
pub(super) fn routes(cluster: &ClusterSpec) -> String {
    let metric = paths::metric(&cluster.name);
    let mut batch = String::new();
    // Packets to missing pods are rejected, instead of leaving by the default route.
    for range in &cluster.pod_ranges {
        // Writing to a string does not fail.
        let _ = writeln!(batch, "route replace unreachable {range} metric {metric}");
    }
    // Packets from this machine to a service are routed before kube-proxy rewrites their destination, and dropped if there
    // is no route. For IPv6, the kernel accepts only `local` routes on the loopback interface.
    let relay =
        daemon::relay_listener(cluster).map(|listener| IpNet::from(relay_address(listener.is_ipv4())));
    for range in cluster.service_ranges.iter().chain(&relay) {
        let (kind, table) = if range.addr().is_ipv4() { ("", "") } else { ("local ", " table main") };
        let _ = writeln!(batch, "route replace {kind}{range} dev lo{table} metric {metric}");
    }
    batch
}

/// Returns the firewall rules for `nft`, which replaces the old ones atomically.
pub(super) fn rules(cluster: &ClusterSpec, network: &HostNetwork) -> String {
    let table = table(&cluster.name);
    format!(
        "{}table inet {table} {{\n{}{}{}{}{}}}\n",
        delete_table("inet", &table),
        prerouting(cluster, network),
        forward(cluster, network),
        input(cluster, network),
        output(cluster),
        daemon::relay_chains(cluster),
    )
}

/// Drops packets from other interfaces before address translation. Does not reject them: an answer would reveal that the
/// cluster exists.
fn prerouting(cluster: &ClusterSpec, network: &HostNetwork) -> String {
    let HostNetwork { interface, ports, wildcard_ports, .. } = network;
    let mut text = chain("prerouting", "prerouting", "raw");
    let mut line = |rule: String| {
        // Writing to a string does not fail.
        let _ = writeln!(text, "    {rule}");
    };
    line("iifname \"lo\" accept".into());
    // With `route_localnet`, the kernel accepts such packets. Instances of components trust loopback addresses.
    line("ip daddr 127.0.0.0/8 drop".into());
    if has_ipv6(cluster) {
        // Pods use link-local addresses for this.
        line(format!("{NEIGHBOUR_DISCOVERY} accept"));
    }
    // Packets of pods must come from the pod's link. The API's address is in the pods' range, and protected with it below.
    for (family, pods) in by_family(&cluster.pod_ranges) {
        line(format!("{family} saddr {{ {} }} fib saddr . iif oif exists accept", pods.join(", ")));
    }
    let own = || by_family(cluster.pod_ranges.iter().chain(&cluster.service_ranges));
    for (family, ranges) in own() {
        line(format!("{family} saddr {{ {} }} drop", ranges.join(", ")));
    }
    line(format!("iifname \"{interface}\" accept"));
    for (family, ranges) in own() {
        line(format!("{family} daddr {{ {} }} drop", ranges.join(", ")));
    }
    // Protocols are numbers (TCP, UDP): the node image has no /etc/protocols.
    for (family, addresses) in by_family(&network.addresses().map(IpNet::from).collect::<Vec<_>>()) {
        let (addresses, ports) = (addresses.join(", "), port_ranges(ports));
        line(format!(
            "{family} daddr {{ {addresses} }} meta l4proto {{ 6, 17 }} th dport {{ {ports} }} drop"
        ));
    }
    for (family, pool) in by_family(&network.pool.iter().copied().map(IpNet::from).collect::<Vec<_>>()) {
        line(format!("{family} daddr {{ {} }} drop", pool.join(", ")));
    }
    if !wildcard_ports.is_empty() {
        let ports: Vec<_> = wildcard_ports.iter().map(u16::to_string).collect();
        line(format!("udp dport {{ {} }} drop", ports.join(", ")));
    }
    text + "  }\n"
}

/// Connections to pods may come only from the configured interface, also after address translation. Without egress, pods
/// may connect only to pods.
fn forward(cluster: &ClusterSpec, HostNetwork { interface, .. }: &HostNetwork) -> String {
    let mut text = chain("forward", "forward", "filter");
    let mut line = |rule: String| {
        let _ = writeln!(text, "    {rule}");
    };
    line("ct state established,related accept".into());
    for (family, services) in by_family(&cluster.service_ranges) {
        // kube-proxy did not rewrite the destination, so the service does not exist.
        line(format!("{family} daddr {{ {} }} {REJECT}", services.join(", ")));
    }
    for (family, pods) in by_family(&cluster.pod_ranges) {
        let pods = pods.join(", ");
        line(format!(
            "iifname != \"{interface}\" {family} saddr != {{ {pods} }} {family} daddr {{ {pods} }} drop"
        ));
        if !cluster.egress {
            line(format!("{family} saddr {{ {pods} }} {family} daddr != {{ {pods} }} {REJECT}"));
        }
    }
    text + "  }\n"
}

/// Without egress, pods may connect only to the node's addresses and the API's on this machine.
fn input(cluster: &ClusterSpec, network: &HostNetwork) -> String {
    if cluster.egress && !has_ipv6(cluster) {
        return String::new();
    }
    let mut text = chain("input", "input", "filter");
    text.push_str("    ct state established,related accept\n");
    let mut line = |rule: String| {
        let _ = writeln!(text, "    {rule}");
    };
    // IPv6 services have a `local` route. kube-proxy did not rewrite the destination, so the service does not exist.
    for services in cluster.service_ranges.iter().filter(|range| range.addr().is_ipv6()) {
        line(format!("ip6 daddr {services} {REJECT}"));
    }
    if !cluster.egress {
        if has_ipv6(cluster) {
            line(format!("{NEIGHBOUR_DISCOVERY} accept"));
        }
        let own: Vec<_> =
            cluster.api_address.into_iter().chain(network.addresses()).map(IpNet::from).collect();
        let own = by_family(&own);
        for (family, pods) in by_family(&cluster.pod_ranges) {
            let own = own.iter().find(|(of, _)| *of == family).map(|(_, own)| own.join(", "));
            let remote = own.map(|own| format!("{family} daddr != {{ {own} }} ")).unwrap_or_default();
            line(format!("{family} saddr {{ {} }} {remote}{REJECT}", pods.join(", ")));
        }
    }
    text + "  }\n"
}

fn has_ipv6(cluster: &ClusterSpec) -> bool {
    cluster.pod_ranges.iter().any(|range| range.addr().is_ipv6())
}

/// Rejects packets from this machine to missing services, which would loop on the loopback interface.
fn output(cluster: &ClusterSpec) -> String {
    let mut text = chain("output", "output", "filter");
    for (family, services) in by_family(&cluster.service_ranges) {
        let _ = writeln!(text, "    {family} daddr {{ {} }} {REJECT}", services.join(", "));
    }
    text + "  }\n"
}

fn chain(name: &str, hook: &str, priority: &str) -> String {
    format!("  chain {name} {{\n    type filter hook {hook} priority {priority}; policy accept;\n")
}

fn port_ranges(ports: &[(u16, u16)]) -> String {
    let range = |&(first, last): &(u16, u16)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    ports.iter().map(range).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> HostNetwork {
        HostNetwork {
            pool: Vec::new(),
            interface: "tun0".into(),
            address: "10.8.0.1".parse().unwrap(),
            second_address: None,
            vip: None,
            ports: vec![(6443, 6443), (30000, 32767)],
            wildcard_ports: vec![8472],
        }
    }

    fn cluster(egress: bool) -> ClusterSpec {
        ClusterSpec {
            publish: Vec::new(),
            tunnel: None,
            exposure: kayak_core::health::firewall::Exposure::default(),
            dns_relay: None,
            name: "home".into(),
            image: "kayak.local/node:v1".into(),
            network: ClusterNetwork::Host(network()),
            pod_ranges: vec!["10.244.0.0/16".parse().unwrap()],
            service_ranges: vec!["10.96.0.0/16".parse().unwrap()],
            api_address: Some("10.244.255.255".parse().unwrap()),
            egress,
        }
    }

    /// IPv6 is the primary family.
    fn dual_stack(egress: bool) -> (ClusterSpec, HostNetwork) {
        let network = HostNetwork {
            address: "fd00:8::1".parse().unwrap(),
            second_address: Some("10.8.0.1".parse().unwrap()),
            vip: Some("fd00:8::9".parse().unwrap()),
            ..network()
        };
        let mut cluster = cluster(egress);
        cluster.pod_ranges.insert(0, "fd00:244::/56".parse().unwrap());
        cluster.service_ranges.insert(0, "fd00:96::/112".parse().unwrap());
        cluster.api_address = Some("fd00:244:0:ff:ffff:ffff:ffff:ffff".parse().unwrap());
        cluster.network = ClusterNetwork::Host(network.clone());
        (cluster, network)
    }

    #[test]
    fn only_the_configured_interface_reaches_the_cluster() {
        insta::assert_snapshot!(rules(&cluster(true), &network()));
    }

    #[test]
    fn rules_of_a_dual_stack_cluster() {
        let (cluster, network) = dual_stack(true);
        insta::assert_snapshot!(rules(&cluster, &network));
        insta::assert_snapshot!(routes(&cluster));
        let (cluster, network) = dual_stack(false);
        insta::assert_snapshot!(rules(&cluster, &network));
    }

    #[test]
    fn virtual_address_is_protected_like_the_nodes_address() {
        let network = HostNetwork { vip: Some("10.8.0.9".parse().unwrap()), ..network() };
        let rules = rules(&cluster(false), &network);
        assert!(rules.contains("ip daddr { 10.8.0.1, 10.8.0.9 } meta l4proto { 6, 17 } th dport"), "{rules}");
        assert!(rules.contains("ip daddr != { 10.244.255.255, 10.8.0.1, 10.8.0.9 } reject"), "{rules}");
    }

    #[test]
    fn without_egress_pods_reach_only_the_cluster() {
        insta::assert_snapshot!(rules(&cluster(false), &network()));
    }

    #[test]
    fn pods_and_services_have_routes() {
        insta::assert_snapshot!(routes(&cluster(true)));
    }

    #[test]
    fn addresses_without_a_label_are_remembered() {
        assert_eq!(HostResources::of(&cluster(true)).unwrap().addresses, Vec::<Ipv6Addr>::new());
        let addresses = HostResources::of(&dual_stack(true).0).unwrap().addresses;
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["fd00:244:0:ff:ffff:ffff:ffff:ffff", "fd00:8::9"]);
    }
}
