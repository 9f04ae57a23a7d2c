//! Chooses the addresses and the node of each Service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Assignment, Endpoints, Host, Mode, Node, Port, Service, UNCHECKED};
use crate::base::ports::{self, NODE_PORTS};

/// Ends the reason of a Service that cannot share an address.
const REMEDY: &str = "choose another port";
/// Follows [`REMEDY`], except with `network.publish`, which excludes this setting.
const OWN_ADDRESSES: &str = ", or give each Service an address with `network.loadBalancer.addresses`";

#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub nodes: Vec<Node>,
    pub endpoints: Vec<Endpoints>,
    /// The nodes that have stopped answering. Kubernetes notices that half a minute later.
    pub dead: BTreeSet<String>,
    /// The interfaces of [`Mode::Publish`].
    pub machine: Host,
}

type Assigned<'a> = (&'a Service, Assignment);

/// Returns the assignment that each Service should have. In a conflict, those that have the address and port win, then older ones.
pub fn assign<'a>(mode: &Mode, services: &'a [Service], facts: &Facts) -> Vec<Assigned<'a>> {
    let mut ordered: Vec<_> = services.iter().collect();
    ordered.sort_by_key(|it| (it.assignment.addresses().is_empty(), !it.has_same_ports, &it.created));
    let mut done = Vec::new();
    for service in ordered {
        let through_a_node =
            |addresses| Ok(Assignment::Ready { addresses, node: Some(entry(service, facts)?) });
        let assignment = match mode {
            Mode::Disabled => Ok(Assignment::Unassigned),
            Mode::Nodes => can_share(service, &done)
                .and_then(|()| at_nodes(service, facts))
                .map_err(|reason| if reason.ends_with(REMEDY) { reason + OWN_ADDRESSES } else { reason }),
            Mode::Pool(pool) => from_pool(pool, service, services, &done, facts).and_then(through_a_node),
            Mode::Publish(_) => can_share(service, &done)
                .and_then(|()| at_machine(service, &facts.machine))
                .and_then(through_a_node),
        };
        done.push((service, assignment.unwrap_or_else(Assignment::Pending)));
    }
    done
}

/// Checks that neither the cluster nor another Service has one of the ports.
fn can_share(service: &Service, done: &[Assigned<'_>]) -> Result<(), String> {
    for port in &service.ports {
        let name = port.name();
        if ports::reserved().any(|it| it == port.number)
            || (NODE_PORTS.0..=NODE_PORTS.1).contains(&port.number)
        {
            return Err(format!("port {name} is reserved for SSH or the cluster; {REMEDY}"));
        }
        let mut others = done.iter().filter(|(_, assignment)| !assignment.addresses().is_empty());
        let is_same = |other: &Port| other.number == port.number && other.protocol == port.protocol;
        if let Some((other, _)) = others.find(|(other, _)| other.ports.iter().any(is_same)) {
            return Err(format!("port {name} belongs to the Service {}; {REMEDY}", other.id()));
        }
    }
    Ok(())
}

fn addresses_at(host: &Host, name: &str, service: &Service) -> Result<Vec<IpAddr>, String> {
    for port in service.ports.iter().map(Port::name) {
        match host.ports.get(&port) {
            Some(true) => {}
            Some(false) => return Err(format!("a program of {name} uses port {port}; {REMEDY}")),
            None => return Err(format!("{name} {UNCHECKED}")),
        }
    }
    let fits = |it: &IpAddr| {
        service.families.contains(&it.is_ipv4()) && service.requested.is_none_or(|own| own == *it)
    };
    let addresses: Vec<_> = host.addresses.iter().copied().filter(fits).collect();
    if addresses.is_empty() {
        return Err(format!("{name} has no address that fits `ipFamilies` and `loadBalancerIP`"));
    }
    Ok(addresses)
}

fn at_nodes(service: &Service, facts: &Facts) -> Result<Assignment, String> {
    let at = |node: &Node| addresses_at(&node.host, &format!("node {}", node.name), service);
    let each: Vec<_> = candidates(service, facts)?.into_iter().map(at).collect();
    let addresses: Vec<_> = each.iter().flatten().flatten().copied().collect();
    let reason = each.into_iter().find_map(Result::err).filter(|_| addresses.is_empty());
    reason.map_or(Ok(Assignment::Ready { addresses, node: None }), Err)
}

fn at_machine(service: &Service, machine: &Host) -> Result<Vec<IpAddr>, String> {
    if machine.addresses.is_empty() {
        return Err("no interface of `network.publish` exists and has an address".into());
    }
    if service.ports.iter().any(|port| port.on_nodes.is_none()) {
        return Err("`network.publish` needs `allocateLoadBalancerNodePorts: true`".into());
    }
    addresses_at(machine, "the machine", service)
}

/// Returns an address of each family that the pool has: the requested one, else the present one, else the first free one.
fn from_pool(
    pool: &[IpAddr],
    service: &Service,
    all: &[Service],
    done: &[Assigned<'_>],
    facts: &Facts,
) -> Result<Vec<IpAddr>, String> {
    let own = service.assignment.addresses();
    let present = all.iter().flat_map(|it| it.assignment.addresses()).filter(|it| !own.contains(it));
    let of_nodes = facts.nodes.iter().flat_map(|node| &node.host.addresses);
    let taken: BTreeSet<_> =
        present.chain(of_nodes).chain(done.iter().flat_map(|(_, it)| it.addresses())).collect();
    let is_free = |address: &IpAddr| pool.contains(address) && !taken.contains(address);
    if let Some(requested) = service.requested.filter(|it| !is_free(it)) {
        return Err(format!("{requested} is in use, or not in `network.loadBalancer.addresses`"));
    }
    let unrequested = pool.iter().filter(|address| all.iter().all(|it| it.requested != Some(**address)));
    let preferred = service.requested.iter().chain(own).chain(unrequested).copied().filter(is_free);
    let of_family = |is_ipv4: &bool| preferred.clone().find(|it| it.is_ipv4() == *is_ipv4);
    let addresses: Vec<_> = service.families.iter().filter_map(of_family).collect();
    if addresses.is_empty() {
        return Err("`network.loadBalancer.addresses` has no free address of its family; add more".into());
    }
    Ok(addresses)
}

/// Returns the nodes that can best serve the traffic. A Service keeps its address while it has no pods, or no node works.
fn candidates<'a>(service: &Service, facts: &'a Facts) -> Result<Vec<&'a Node>, String> {
    let mut nodes: Vec<_> = facts.nodes.iter().filter(|node| !node.is_excluded).collect();
    let id = service.id();
    prefer(&mut nodes, |node| !facts.dead.contains(&node.name));
    if service.is_local {
        prefer(&mut nodes, |node| {
            facts.endpoints.iter().any(|it| it.service == id && it.nodes.contains(&node.name))
        });
    }
    prefer(&mut nodes, |node| node.is_ready);
    if nodes.is_empty() {
        Err("no node is registered, or all are excluded from load balancers by their label".into())
    } else {
        Ok(nodes)
    }
}

/// Chooses the node that gets the traffic. A change ends connections, so the present one stays while it is as good as others.
fn entry(service: &Service, facts: &Facts) -> Result<String, String> {
    let mut nodes = candidates(service, facts)?;
    prefer(&mut nodes, |node| !node.is_cordoned);
    prefer(&mut nodes, |node| service.assignment.node() == Some(&node.name));
    let spread: usize = service.id().bytes().map(usize::from).sum();
    Ok(nodes[spread % nodes.len()].name.clone())
}

/// Keeps the nodes that meet a condition, unless none does.
fn prefer(nodes: &mut Vec<&Node>, condition: impl Fn(&Node) -> bool) {
    if nodes.iter().any(|node| condition(node)) {
        nodes.retain(|node| condition(node));
    }
}
