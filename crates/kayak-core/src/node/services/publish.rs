//! The machine's rules that forward ports into the cluster.

use std::net::{IpAddr, SocketAddr};

use super::{Assignment, Node, Port, Service};

/// The name of the nftables table (family `inet`).
pub fn publish_table(cluster: &str) -> String {
    format!("kayak-{cluster}_publish")
}

/// Renders a script for `nft` that replaces the table atomically. Its chains come after those of the machine, whose own
/// forwarded ports therefore win.
pub fn publish_rules(
    cluster: &str,
    interfaces: &[String],
    services: &[(&Service, Assignment)],
    nodes: &[Node],
) -> String {
    let rules: String = forwards(services, nodes).into_iter().filter_map(rule).collect();
    let (table, interfaces) = (publish_table(cluster), interfaces.join("\", \""));
    format!(
        r#"table inet {table}
delete table inet {table}
table inet {table} {{
  chain services {{
{rules}  }}
  chain prerouting {{
    type nat hook prerouting priority -90; policy accept;
    iifname {{ "{interfaces}" }} jump services
  }}
  chain output {{
    type nat hook output priority -90; policy accept;
    jump services
  }}
}}
"#
    )
}

/// Returns each published UDP port, and the node port that it leads to.
pub fn published_udp(services: &[(&Service, Assignment)], nodes: &[Node]) -> Vec<(SocketAddr, SocketAddr)> {
    let udp = forwards(services, nodes).into_iter().filter(|it| it.port.protocol == "udp");
    udp.map(|it| (SocketAddr::new(it.address, it.port.number), it.to)).collect()
}

#[derive(Clone, Copy)]
struct Forward<'a> {
    service: &'a Service,
    address: IpAddr,
    port: &'a Port,
    to: SocketAddr,
}

fn forwards<'a>(services: &[(&'a Service, Assignment)], nodes: &[Node]) -> Vec<Forward<'a>> {
    let mut forwards = Vec::new();
    for &(service, ref assignment) in services {
        let Some(node) = nodes.iter().find(|node| assignment.node() == Some(&node.name)) else { continue };
        for &address in assignment.addresses() {
            let to = node.host.addresses.iter().find(|it| it.is_ipv4() == address.is_ipv4());
            let forward = |port: &'a Port| {
                Some(Forward { service, address, port, to: SocketAddr::new(*to?, port.on_nodes?) })
            };
            forwards.extend(service.ports.iter().filter_map(forward));
        }
    }
    forwards
}

fn rule(Forward { service, address, port, to }: Forward<'_>) -> Option<String> {
    let family = if address.is_ipv4() { "ip" } else { "ip6" };
    // kube-proxy checks the sources at the Service's address only, not at node ports.
    let from = match &service.sources {
        None => String::new(),
        Some(all) => {
            let ranges = all.iter().filter(|it| it.addr().is_ipv4() == address.is_ipv4());
            let ranges =
                ranges.map(|it| it.trunc().to_string()).reduce(|all, range| format!("{all}, {range}"))?;
            format!("{family} saddr {{ {ranges} }} ")
        }
    };
    let Port { protocol, number, .. } = port;
    Some(format!("    {from}{family} daddr {address} {protocol} dport {number} dnat {family} to {to}\n"))
}
