//! Creates the cluster's network on this machine: a bridge, and firewall rules that isolate the cluster. [`host`] has the
//! rules for a node on the host network.
//!
//! Nodes exchange packets over the bridge. The machine accepts only replies from them, and forwards only allowed egress.
//! Egress always has a node's address: the pod network masquerades pods.

pub(crate) mod daemon;
pub(crate) mod firewall;
pub(crate) mod forwarding;
mod host;
mod isolation;
mod report;
mod tables;
mod tunnel;

pub(crate) use host::{HostResources, POD_LINKS, component_tables, tunnel_links};
pub(crate) use report::report;
pub(crate) use tables::list as tables;

use std::fmt::Write as _;
use std::net::IpAddr;

use camino::Utf8PathBuf;
use ipnet::IpNet;
use kayak_core::base::chain::chain;
use kayak_core::base::ports::DNS_RELAY_PORT;
use kayak_core::node::services::publish_table;

use super::command::{self, CommandError};
use super::disk;
use super::error::LocalError;
use super::paths::{self, Paths};
use crate::driver::{ClusterNetwork, ClusterSpec, NodeNetwork, NodeSpec};

/// The links of this process's network namespace. `/sys` shows those of the namespace that mounted it.
const LINKS: &str = "/proc/self/net/dev";

/// Runs `ip` and `nft` of an unpacked node image on this machine, which may lack them.
#[derive(Debug, Clone)]
pub(crate) struct Tools {
    pub(crate) root: Utf8PathBuf,
}

impl Tools {
    async fn ip(&self, batch: &str) -> Result<(), CommandError> {
        let mut command = command::in_root(&self.root, "ip");
        command::run(command.args(["-batch", "-"]), batch).await.map(drop)
    }

    async fn ip_in_node(&self, pid: u32, batch: &str) -> Result<(), CommandError> {
        let mut command = command::with_image_path("nsenter");
        command.arg(format!("--net=/proc/{pid}/ns/net"));
        command.arg(command::locate("chroot")).arg(&self.root).args(["ip", "-batch", "-"]);
        command::run(&mut command, batch).await.map(drop)
    }

    async fn nft(&self, rules: &str) -> Result<(), CommandError> {
        let mut command = command::in_root(&self.root, "nft");
        command::run(command.args(["--file", "-"]), rules).await.map(drop)
    }

    /// Creates the missing parts of the cluster's network. Without a program, it gets no network daemon.
    ///
    /// Nodes start without the daemon, and behind a firewall that kayak cannot change: [`report`] names what is missing.
    pub(crate) async fn connect_cluster(
        &self,
        paths: &Paths,
        daemon: Option<&daemon::Program>,
        cluster: &ClusterSpec,
    ) -> Result<(), LocalError> {
        disk::create_directory(&paths.network_run(&cluster.name), 0o700)?;
        let new_daemon = match daemon {
            Some(program) if !daemon::is_current(paths, program, cluster)? => Some(program),
            Some(_) | None => None,
        };
        if new_daemon.is_some() {
            daemon::stop(&cluster.name).await?;
        }
        let lock = isolation::lock(paths, &cluster.name).await?;
        // The rules come first, so that no packet can pass without them.
        isolation::write(self, paths, cluster).await?;
        match &cluster.network {
            ClusterNetwork::Bridge { range, gateway, second } => {
                let exists = is_link(&paths::bridge(&cluster.name))?;
                self.ip(&bridge(cluster, &networks((*range, *gateway), *second), exists)).await?;
                if let Some(tunnel) = &cluster.tunnel {
                    self.connect_tunnel(&cluster.name, tunnel).await?;
                }
            }
            ClusterNetwork::Host(_) => self.ip(&host::routes(cluster)).await?,
        }
        forwarding::apply(&paths.run, cluster)?;
        if let Err(error) = firewall::admit(self, paths, cluster).await {
            tracing::warn!("the machine's firewall may block the cluster: {}", chain(&error));
        }
        drop(lock);
        if let Some(program) = new_daemon
            && let Err(error) = daemon::start(paths, program, cluster).await
        {
            tracing::warn!("the network daemon does not run: {}", chain(&error));
        }
        Ok(())
    }

    /// Removes the remaining parts of the cluster's network. Its daemon must have ended.
    pub(crate) async fn disconnect_cluster(&self, paths: &Paths, cluster: &str) -> Result<(), LocalError> {
        // First: these rules accept everything that the cluster's own table lets pass.
        if let Err(error) = firewall::withdraw(self, paths, cluster).await {
            let (comment, reason) = (table(cluster), chain(&error));
            tracing::warn!(
                "remove the rules with the comment `{comment}` from the machine's firewall: {reason}"
            );
        }
        self.unlink(&paths::tunnel(cluster)).await?;
        self.unlink(&paths::bridge(cluster)).await?;
        let metric = paths::metric(cluster).to_string();
        // Matches only the types that kayak creates: others may use the same metric. `ip` finds `local` routes only with
        // `table all`.
        for kind in [["main", "type", "unreachable"], ["main", "dev", "lo"], ["all", "type", "local"]] {
            for family in ["-4", "-6"] {
                let mut command = command::in_root(&self.root, "ip");
                command.args([family, "route", "flush", "table"]).args(kind).args(["metric", &metric]);
                command::run(&mut command, "").await?;
            }
        }
        Ok(self
            .nft(&[publish_table(cluster), table(cluster)].map(|it| delete_table("inet", &it)).concat())
            .await?)
    }

    /// `pid` is a process in the node.
    pub(crate) async fn connect_node(
        &self,
        cluster: &ClusterSpec,
        node: &NodeSpec,
        pid: u32,
    ) -> Result<(), LocalError> {
        let NodeNetwork::Bridge { address, gateway, second } = node.network else { return Ok(()) };
        let link = paths::link(&node.id);
        let link_address = paths::link_address(&format!("{}/{}", node.id.cluster, node.id.name));
        let bridge = paths::bridge(&node.id.cluster);
        let mtu = cluster.tunnel.as_ref().map(|_| format!(" mtu {}", tunnel::MTU)).unwrap_or_default();
        self.ip(&format!(
            "link add name {link}{mtu} type veth peer name eth0{mtu} address {link_address} netns {pid}\n\
             link set dev {link} master {bridge} up\n"
        ))
        .await?;
        Ok(self.ip_in_node(pid, &uplink(&networks((address, gateway), second))).await?)
    }

    /// Removes an interface if it exists. The kernel removes a node's interface with its network namespace, but only after
    /// some time.
    pub(crate) async fn unlink(&self, name: &str) -> Result<(), LocalError> {
        if !is_link(name)? {
            return Ok(());
        }
        match self.ip(&format!("link delete dev {name}\n")).await {
            // The kernel has removed it meanwhile.
            Err(_) if !is_link(name)? => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

/// Checks whether this machine has an interface with this name.
pub(crate) fn is_link(name: &str) -> Result<bool, LocalError> {
    let links = disk::read(LINKS.as_ref())?.unwrap_or_default();
    let links = String::from_utf8_lossy(&links);
    Ok(links.lines().filter_map(|line| line.split_once(':')).any(|(link, _)| link.trim() == name))
}

/// Checks whether the cluster's rules exist. Other programs may have flushed the ruleset.
pub(crate) fn has_rules(cluster: &str) -> Result<bool, LocalError> {
    Ok(tables().map_err(LocalError::Tables)?.contains(&format!("inet {}", table(cluster))))
}

/// Returns the script for `nft` that replaces the cluster's table atomically.
fn script(cluster: &ClusterSpec) -> String {
    let unpublish = cluster.publish.is_empty().then(|| delete_table("inet", &publish_table(&cluster.name)));
    let rules = match &cluster.network {
        ClusterNetwork::Bridge { range, gateway, second } => {
            rules(cluster, &networks((*range, *gateway), *second))
        }
        ClusterNetwork::Host(network) => host::rules(cluster, network),
    };
    unpublish.unwrap_or_default() + &rules
}

/// Creates the table first: `nft` cannot delete a missing one.
fn delete_table(family: &str, table: &str) -> String {
    format!("table {family} {table}\ndelete table {family} {table}\n")
}

/// Returns the name of the cluster's nftables table.
pub(crate) fn table(cluster: &str) -> String {
    format!("kayak-{cluster}")
}

fn networks(first: (IpNet, IpAddr), second: Option<(IpNet, IpAddr)>) -> Vec<(IpNet, IpAddr)> {
    [first].into_iter().chain(second).collect()
}

/// Disables duplicate address detection: processes could not listen on an IPv6 address for about a second.
fn nodad(address: IpAddr) -> &'static str {
    if address.is_ipv6() { " nodad" } else { "" }
}

/// Returns commands for `ip -batch` that create the bridge and this machine's routes.
fn bridge(cluster: &ClusterSpec, networks: &[(IpNet, IpAddr)], exists: bool) -> String {
    let bridge = paths::bridge(&cluster.name);
    let mut batch = String::new();
    let mut line = |text: String| batch.extend([text.as_str(), "\n"]);
    if !exists {
        // The bridges of several machines are one network.
        let own =
            networks.first().filter(|_| cluster.tunnel.is_some()).map(|(_, gateway)| format!("@{gateway}"));
        let address = paths::link_address(&format!("{}{}", cluster.name, own.unwrap_or_default()));
        line(format!("link add name {bridge} address {address} type bridge"));
    }
    line(format!("link set dev {bridge} up"));
    for (range, gateway) in networks {
        let nodad = nodad(*gateway);
        line(format!("address replace {gateway}/{} dev {bridge}{nodad}", range.prefix_len()));
    }
    // Packets from this machine to pods and services are rejected, instead of leaving by the default route.
    let metric = paths::metric(&cluster.name);
    for range in cluster.pod_ranges.iter().chain(&cluster.service_ranges) {
        line(format!("route replace unreachable {range} metric {metric}"));
    }
    batch
}

/// Returns commands for `ip -batch` that set up the network inside a node.
fn uplink(networks: &[(IpNet, IpAddr)]) -> String {
    let mut batch = String::from("link set dev lo up\n");
    // Writing to a string does not fail.
    for (address, gateway) in networks {
        let _ = writeln!(batch, "address replace {address} dev eth0{}", nodad(*gateway));
    }
    batch.push_str("link set dev eth0 up\n");
    // Clusters without egress need the default route too: packets to a service are routed before kube-proxy rewrites their
    // destination, and dropped if there is no route.
    for (_, gateway) in networks {
        let default = if gateway.is_ipv4() { "default" } else { "::/0" };
        let _ = writeln!(batch, "route replace {default} via {gateway}");
    }
    batch
}

const REJECT: &str = "reject with icmpx type admin-prohibited";

/// Returns the firewall rules for `nft`, which replaces the old ones atomically.
fn rules(cluster: &ClusterSpec, networks: &[(IpNet, IpAddr)]) -> String {
    let nodes: Vec<_> = networks.iter().map(|(range, _)| *range).collect();
    let table = table(&cluster.name);
    let bridge = paths::bridge(&cluster.name);
    let outside = if cluster.egress { with_egress(cluster, &nodes) } else { without_egress(cluster, &nodes) };
    let tunnel = cluster.tunnel.as_ref().map(|it| tunnel::chains(&cluster.name, it)).unwrap_or_default();
    let resolver = if cluster.egress {
        // This machine may be the nodes' name server.
        let ports = [53].into_iter().chain(cluster.dns_relay.as_ref().map(|_| DNS_RELAY_PORT));
        let rule =
            |port| format!("    iifname \"{bridge}\" meta l4proto {{ 6, 17 }} th dport {port} accept\n");
        ports.map(rule).collect()
    } else {
        String::new()
    };
    // Nodes must not change this machine's routes by router advertisements.
    let routers = if nodes.iter().any(|range| range.addr().is_ipv6()) {
        format!("    iifname \"{bridge}\" icmpv6 type {{ nd-router-advert, nd-redirect }} drop\n")
    } else {
        String::new()
    };
    // Protocols are numbers (ICMP, ICMPv6, TCP, UDP): the node image has no /etc/protocols.
    format!(
        "{replaced}\
         table inet {table} {{\n\
         {outside}{tunnel}{relay}\
         \x20 chain input {{\n\
         \x20   type filter hook input priority filter; policy accept;\n\
         \x20   iifname \"{bridge}\" ct state established,related accept\n\
         {routers}\
         \x20   iifname \"{bridge}\" meta l4proto {{ 1, 58 }} accept\n\
         {resolver}\
         \x20   iifname \"{bridge}\" {REJECT}\n\
         \x20 }}\n\
         }}\n",
        replaced = delete_table("inet", &table),
        relay = daemon::relay_chains(cluster),
    )
}

/// Returns the rules of the chain `forward` that let connections to published ports pass.
fn published(cluster: &ClusterSpec) -> String {
    let bridge = paths::bridge(&cluster.name);
    let rules =
        cluster.publish.iter().flat_map(|name| [(name, &bridge, "original"), (&bridge, name, "reply")]);
    rules.fold(String::new(), |text, (from, to, direction)| {
        format!(
            "{text}    iifname \"{from}\" oifname \"{to}\" ct status dnat ct direction {direction} accept\n"
        )
    })
}

/// Packets are rejected before routing, so that senders get an answer even if this machine does not forward.
fn without_egress(cluster: &ClusterSpec, nodes: &[IpNet]) -> String {
    let published = published(cluster);
    let bridge = paths::bridge(&cluster.name);
    let mut text = String::from(if cluster.publish.is_empty() {
        "  chain prerouting {\n    type filter hook prerouting priority raw; policy accept;\n"
    } else {
        // After connection tracking, which knows the replies from published ports.
        "  chain prerouting {\n    type filter hook prerouting priority mangle; policy accept;\n    ct status dnat ct direction reply accept\n"
    });
    // The pod network may send packets between pods without encapsulation, and with br_netfilter bridged packets pass these
    // rules too.
    let inside = cluster.pod_ranges.iter().chain(nodes);
    for (family, mut ranges) in by_family(inside) {
        let multicast =
            if family == "ip" { ["224.0.0.0/4", "255.255.255.255"] } else { ["fe80::/10", "ff00::/8"] };
        ranges.extend(multicast.map(str::to_owned));
        let _ =
            writeln!(text, "    iifname \"{bridge}\" {family} daddr != {{ {} }} {REJECT}", ranges.join(", "));
    }
    let _ = write!(
        text,
        "  }}\n\
         \x20 chain forward {{\n\
         \x20   type filter hook forward priority filter; policy accept;\n{published}\
         \x20   iifname \"{bridge}\" oifname \"{bridge}\" accept\n\
         \x20   iifname \"{bridge}\" drop\n\
         \x20   oifname \"{bridge}\" drop\n\
         \x20 }}\n"
    );
    text
}

/// Outgoing packets are masqueraded to this machine's address. Incoming connections are dropped.
fn with_egress(cluster: &ClusterSpec, nodes: &[IpNet]) -> String {
    let published = published(cluster);
    let bridge = paths::bridge(&cluster.name);
    let mut text = format!(
        "  chain forward {{\n\
         \x20   type filter hook forward priority filter; policy accept;\n{published}\
         \x20   iifname \"{bridge}\" oifname \"{bridge}\" accept\n"
    );
    let own = cluster.pod_ranges.iter().chain(&cluster.service_ranges).chain(nodes);
    for (family, ranges) in by_family(own) {
        let _ =
            writeln!(text, "    iifname \"{bridge}\" {family} daddr {{ {} }} {REJECT}", ranges.join(", "));
    }
    for (family, ranges) in by_family(nodes) {
        let _ = writeln!(text, "    iifname \"{bridge}\" {family} saddr {{ {} }} accept", ranges.join(", "));
    }
    let _ = write!(
        text,
        "    iifname \"{bridge}\" drop\n\
         \x20   oifname \"{bridge}\" ct state established,related accept\n\
         \x20   oifname \"{bridge}\" drop\n\
         \x20 }}\n\
         \x20 chain postrouting {{\n\
         \x20   type nat hook postrouting priority srcnat; policy accept;\n"
    );
    for (family, ranges) in by_family(nodes) {
        let ranges = ranges.join(", ");
        let _ = writeln!(text, "    oifname != \"{bridge}\" {family} saddr {{ {ranges} }} masquerade");
    }
    text.push_str("  }\n");
    text
}

const NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }";

/// Groups ranges by nft's names of the address families.
fn by_family<'a>(ranges: impl IntoIterator<Item = &'a IpNet>) -> Vec<(&'static str, Vec<String>)> {
    let (four, six): (Vec<_>, Vec<_>) = ranges.into_iter().partition(|range| range.addr().is_ipv4());
    let one = |range: &&IpNet| {
        let is_address = range.prefix_len() == range.max_prefix_len();
        if is_address { range.addr().to_string() } else { range.to_string() }
    };
    let text = |ranges: Vec<&IpNet>| ranges.iter().map(one).collect::<Vec<_>>();
    [("ip", text(four)), ("ip6", text(six))].into_iter().filter(|(_, ranges)| !ranges.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Vec<(IpNet, IpAddr)> {
        vec![("10.100.0.0/24".parse().unwrap(), "10.100.0.1".parse().unwrap())]
    }

    fn dual_stack() -> Vec<(IpNet, IpAddr)> {
        networks(nodes()[0], Some(("fd00:100::/64".parse().unwrap(), "fd00:100::1".parse().unwrap())))
    }

    fn cluster(egress: bool) -> ClusterSpec {
        ClusterSpec {
            publish: Vec::new(),
            tunnel: None,
            exposure: kayak_core::health::firewall::Exposure::default(),
            dns_relay: None,
            name: "home".into(),
            image: "kayak.local/node:v1".into(),
            network: ClusterNetwork::Bridge { range: nodes()[0].0, gateway: nodes()[0].1, second: None },
            pod_ranges: vec!["10.244.0.0/16".parse().unwrap(), "fd00:244::/56".parse().unwrap()],
            service_ranges: vec!["10.96.0.0/16".parse().unwrap()],
            api_address: Some("10.244.255.255".parse().unwrap()),
            egress,
        }
    }

    #[test]
    fn nothing_leaves_without_egress() {
        insta::assert_snapshot!(rules(&cluster(false), &nodes()));
    }

    #[test]
    fn egress_excludes_the_clusters_ranges() {
        insta::assert_snapshot!(rules(&cluster(true), &nodes()));
    }

    #[test]
    fn rules_cover_both_address_families() {
        insta::assert_snapshot!(rules(&cluster(true), &dual_stack()));
        let inside = rules(&cluster(false), &dual_stack());
        assert!(
            inside.contains("ip6 daddr != { fd00:244::/56, fd00:100::/64, fe80::/10, ff00::/8 } reject"),
            "{inside}"
        );
    }

    #[test]
    fn dual_stack_addresses() {
        insta::assert_snapshot!(bridge(&cluster(false), &dual_stack(), false));
        insta::assert_snapshot!(uplink(&dual_stack()));
    }

    #[test]
    fn bridge_is_created_once() {
        insta::assert_snapshot!(bridge(&cluster(false), &nodes(), false));
        assert!(!bridge(&cluster(false), &nodes(), true).contains("link add"));
    }

    #[test]
    fn node_gets_address_and_default_route() {
        insta::assert_snapshot!(uplink(&[("10.100.0.11/24".parse().unwrap(), nodes()[0].1)]));
    }
}
