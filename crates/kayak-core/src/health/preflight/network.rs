//! Checks of the cluster's address ranges, and of the way to the outside.

use ipnet::IpNet;

use super::{Findings, Interface, Network, OtherCluster, Route, Severity};
use crate::cluster::Cluster;
use crate::config::{FirewallMode, NetworkMode};
use crate::health::firewall;

/// The smallest MTU that IPv6 allows, and that programs assume.
const MIN_MTU: u32 = 1280;
/// The CNI plugin `ptp` gives this prefix to the machine's ends of pods' links.
const POD_LINKS: &str = "veth";
/// Clusters have routes with metrics from here on that discard packets to ranges which this machine cannot reach.
const DISCARD_METRIC: u32 = 0xf000_0000;

pub(super) fn check(cluster: &Cluster, network: &Network, found: &mut Findings) {
    let config = &cluster.config.network;
    let on_host = config.mode == NetworkMode::Host;
    let nodes = (!on_host).then_some(("nodes", config.nodes));
    let ranges = nodes.into_iter().chain([("pods", config.pods), ("services", config.services)]);
    let ranges = ranges.flat_map(|(field, ranges)| ranges.all().map(move |range| (field, range)));
    let routes = found.known("the routes", &network.routes);
    for (field, range) in ranges {
        // Other clusters are checked by name below.
        let is_other_cluster = |route: &&Route| {
            network.clusters.iter().any(|other| other.nodes.all().any(|nodes| nodes == route.range))
        };
        // With `mode: host`, a running cluster has a route to each pod.
        let is_own_pod = |route: &&Route| {
            let to_pod = route.interface.as_deref().is_some_and(|name| name.starts_with(POD_LINKS));
            on_host && to_pod && config.pods.all().any(|pods| pods.contains(&route.range))
        };
        let is_foreign = |route: &&Route| !is_other_cluster(route) && !is_own_pod(route);
        for route in routes.into_iter().flatten().filter(is_foreign) {
            check_route(field, range, route, found);
        }
        for other in &network.clusters {
            check_other_cluster(field, range, other, found);
        }
        for server in cluster.nameservers.iter().filter(|ip| range.contains(*ip)) {
            found.error(
                "name-server-in-range",
                format!("the DNS server {server} is in `network.{field}: {range}`"),
                "pods cannot reach it, and cannot resolve names outside the cluster",
                format!("use another range for `network.{field}`, or set `network.nameservers`"),
            );
        }
    }
    if config.egress || on_host || !config.publish.is_empty() {
        check_forwarding(cluster, network, found);
    }
    if config.egress
        && let Some(interfaces) = found.known("the network interfaces", &network.interfaces)
    {
        check_mtu(cluster, interfaces, routes.map_or(&[], Vec::as_slice), found);
    }
    check_firewall(cluster, network, found);
    check_nameservers(cluster, found);
}

fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b) || b.contains(&a)
}

fn check_route(field: &str, range: IpNet, route: &Route, found: &mut Findings) {
    // VPNs replace the default route by two routes to half of all addresses each.
    if route.range.prefix_len() <= 1 || !overlap(range, route.range) {
        return;
    }
    let remedy = format!("use a free range for `network.{field}`");
    let Some(name) = &route.interface else {
        if route.metric < DISCARD_METRIC {
            let what = format!(
                "`network.{field}: {range}` overlaps {}, to which this machine blocks traffic",
                route.range
            );
            found.warning("ranges-overlap", what, "the route may block traffic of the cluster", remedy);
        }
        return;
    };
    let of = if name.starts_with("kayak-") { ", another cluster" } else { "" };
    let what = format!("`network.{field}: {range}` overlaps the route to {} ({name}{of})", route.range);
    if route.direct || range.contains(&route.range) {
        let matters = "either the cluster or the destination of the route would be unreachable";
        found.error("ranges-overlap", what, matters, remedy);
    } else {
        let matters = "addresses of this range behind the route become unreachable";
        found.warning("ranges-overlap", what, matters, remedy);
    }
}

fn check_other_cluster(field: &str, range: IpNet, other: &OtherCluster, found: &mut Findings) {
    let taken = [("nodes", other.nodes), ("pods", other.pods), ("services", other.services)];
    let taken = taken.into_iter().flat_map(|(name, ranges)| ranges.all().map(move |range| (name, range)));
    for (theirs, taken) in taken.filter(|(_, taken)| overlap(range, *taken)) {
        let what = format!(
            "`network.{field}: {range}` overlaps `network.{theirs}: {taken}` of the cluster `{}`",
            other.name
        );
        let remedy = format!("use a range for `network.{field}` that no other cluster has");
        if field == "nodes" || theirs == "nodes" {
            let matters = "this machine could not tell the nodes of both clusters apart";
            found.error("ranges-overlap", what, matters, remedy);
        } else {
            let matters = "both clusters work, but you cannot connect their networks";
            found.warning("ranges-overlap", what, matters, remedy);
        }
    }
}

/// Checks the interface of the default route, by which packets of pods leave.
fn check_mtu(cluster: &Cluster, interfaces: &[Interface], routes: &[Route], found: &mut Findings) {
    let pods = cluster.config.network.pods.first.addr();
    let default = routes.iter().filter(|route| route.range.prefix_len() == 0);
    let default = default.filter(|route| route.range.addr().is_ipv4() == pods.is_ipv4());
    let default = default.min_by_key(|route| route.metric).and_then(|route| route.interface.as_deref());
    let least = MIN_MTU + cluster.tunnel_overhead();
    if let Some(interface) = interfaces.iter().find(|interface| Some(interface.name.as_str()) == default)
        && interface.mtu < least
    {
        found.warning(
            "mtu-small",
            format!("the MTU of {} is {} bytes", interface.name, interface.mtu),
            "larger packets of pods are fragmented or sent again, and lost where a firewall drops ICMP",
            format!("set the MTU to {least} bytes or more, if the network supports it"),
        );
    }
}

fn check_forwarding(cluster: &Cluster, network: &Network, found: &mut Findings) {
    let (setting, alternative) = match cluster.config.network.mode {
        NetworkMode::Bridge if cluster.config.network.egress => ("egress", "egress: false"),
        NetworkMode::Bridge => ("publish", "publish: []"),
        NetworkMode::Host => ("mode: host", "mode: bridge"),
    };
    let pods = cluster.config.network.pods;
    let ipv4 = pods.ipv4().map(|_| ("IPv4", "net.ipv4.ip_forward", &network.ipv4_forwarding));
    let ipv6 = pods.ipv6().map(|_| ("IPv6", "net.ipv6.conf.all.forwarding", &network.ipv6_forwarding));
    for (family, sysctl, forwarding) in ipv4.into_iter().chain(ipv6) {
        if found.known(sysctl, forwarding) == Some(&false) {
            found.warning(
                "forwarding-switched-on",
                format!(
                    "`network.{setting}` enables {family} forwarding ({sysctl}) on this machine until you remove the cluster"
                ),
                "the machine then also forwards packets of other hosts, unless its firewall drops them",
                format!("restrict forwarding in your firewall, or use `network.{alternative}`"),
            );
        }
    }
}

/// kayak lets the cluster's own packets pass. Ports for other machines are the owner's decision.
fn check_firewall(cluster: &Cluster, network: &Network, found: &mut Findings) {
    if cluster.config.network.firewall != FirewallMode::Forward {
        return;
    }
    let Some(closed) = found.known("what the firewall blocks", &network.closed_ports) else { return };
    if closed.is_empty() {
        return;
    }
    let has_peers = cluster.joined.is_some() || cluster.machines.len() > 1;
    let is_certain = closed.iter().any(|it| it.blocked.is_certain);
    let matters = if has_peers {
        "the nodes of the cluster's machines cannot reach each other"
    } else if cluster.config.join {
        "other machines can neither reach the API nor join"
    } else {
        "other machines cannot reach the API"
    };
    let severity = if has_peers && is_certain { Severity::Error } else { Severity::Warning };
    let doubt = if is_certain { "" } else { ", unless a rule that kayak cannot evaluate accepts them" };
    found.add(
        severity,
        "firewall-drops",
        firewall::describe(closed) + doubt,
        matters,
        firewall::remedy(closed),
    );
}

fn check_nameservers(cluster: &Cluster, found: &mut Findings) {
    let network = &cluster.config.network;
    if network.egress && network.nameservers.is_none() && cluster.nameservers.is_empty() {
        found.warning(
            "no-name-server",
            "/etc/resolv.conf has no name server".into(),
            "pods cannot resolve names outside the cluster, and nodes cannot pull images by name",
            "set `network.nameservers`, or run `kayak up` again when the machine has a name server",
        );
    }
}
