//! Which machine has which nodes. A node never moves, because its data would stay behind.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::nodes::{Node, on_bridge};
use crate::config::{Config, MAX_CONTROLLERS, MachineSettings, Network, NetworkMode, Role, host};

/// A machine with its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub name: String,
    /// See [`Connect`](crate::config::Connect).
    pub connect: String,
    /// The machine's end of the tunnel, or its node's address with `network.mode: host`. A single machine may have none.
    pub address: Option<IpAddr>,
    /// Selects the machine's address in the nodes' range.
    pub number: u32,
    /// The oldest first.
    pub nodes: Vec<String>,
}

impl Placement {
    /// Returns the machine's address in the nodes' range: the first one, or one of the last ones.
    pub fn gateway(&self, range: IpNet) -> IpAddr {
        match (self.number, range.broadcast()) {
            (0, _) => host(range, 1),
            (number, IpAddr::V4(last)) => Ipv4Addr::from(u32::from(last).saturating_sub(number)).into(),
            (number, IpAddr::V6(last)) => {
                Ipv6Addr::from(u128::from(last).saturating_sub(number.into())).into()
            }
        }
    }

    /// Returns the machine's nodes with their addresses. With `network.mode: host`, a machine without an address has none.
    pub fn resolved_nodes(&self, network: &Network) -> impl Iterator<Item = Node> {
        self.nodes.iter().filter_map(|name| {
            let (role, index) = Role::numbered(name)?;
            Some(match network.mode {
                NetworkMode::Bridge => on_bridge(network.nodes, role, index),
                NetworkMode::Host => {
                    Node { name: name.clone(), role, address: self.address?, second_address: None }
                }
            })
        })
    }

    pub fn has_controller(&self) -> bool {
        self.nodes.iter().any(|node| Role::of_node_name(node) == Some(Role::Controller))
    }
}

/// Why the machines of a valid configuration cannot get their nodes.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error("a cluster has at most {MAX_CONTROLLERS} controllers, those that are not removed yet included")]
    Controllers,
    #[error("{owner} needs {address}, which is taken or outside of `network.nodes`")]
    Taken { owner: String, address: IpAddr },
    #[error(
        "{address} of machine `{machine}` is for pods, Services or `api.vip`, or of another family than `network.pods`"
    )]
    Unusable { machine: String, address: IpAddr },
    #[error("the address of machine `{0}` is unknown: set its `address`")]
    NoAddress(String),
    #[error("the machines `{0}` and `{1}` have addresses of different families: set their `address`")]
    Families(String, String),
    #[error("`nodes` has settings of `{0}`, which no machine has")]
    NoNode(String),
}

/// Places the configured nodes. A machine keeps its oldest `recorded` nodes; new nodes and machines get the lowest numbers
/// that are not recorded.
pub fn place(machines: &[MachineSettings], recorded: &[Placement]) -> Vec<Placement> {
    let mut names: BTreeSet<_> = recorded.iter().flat_map(|it| it.nodes.clone()).collect();
    let mut numbers: BTreeSet<_> = recorded.iter().map(|it| it.number).collect();
    let place = |machine: &MachineSettings| {
        let before = recorded.iter().find(|it| it.name == machine.name);
        let mut nodes = Vec::new();
        for role in [Role::Controller, Role::Worker] {
            let kept =
                before.iter().flat_map(|it| &it.nodes).filter(|it| Role::of_node_name(it) == Some(role));
            let new =
                (0..u32::MAX).map(|index| role.node_name(index)).filter(|name| names.insert(name.clone()));
            nodes.extend(kept.cloned().chain(new).take(machine.count(role) as usize));
        }
        let number = before.map(|it| it.number).or_else(|| (0..u32::MAX).find(|it| numbers.insert(*it)));
        Placement {
            name: machine.name.clone(),
            connect: machine.connect.clone(),
            address: machine
                .known_address()
                .or(before.filter(|it| it.connect == machine.connect).and_then(|it| it.address)),
            number: number.unwrap_or_default(),
            nodes,
        }
    };
    machines.iter().map(place).collect()
}

/// Adds the recorded nodes and machines that are no longer configured: they exist until they are removed.
pub fn with_stale(mut placed: Vec<Placement>, recorded: &[Placement]) -> Vec<Placement> {
    for before in recorded {
        match placed.iter_mut().find(|it| it.name == before.name) {
            Some(now) => {
                now.nodes.retain(|node| !before.nodes.contains(node));
                now.nodes.splice(..0, before.nodes.iter().cloned());
            }
            None => placed.push(before.clone()),
        }
    }
    placed
}

/// Returns the nodes of all machines, controllers first.
pub(super) fn nodes(config: &Config, machines: &[Placement]) -> Result<Vec<Node>, PlacementError> {
    let mut nodes: Vec<_> = machines.iter().flat_map(|it| it.resolved_nodes(&config.network)).collect();
    let index = |node: &Node| Role::numbered(&node.name).map_or(0, |(_, index)| index);
    nodes.sort_by_key(|node| (node.role == Role::Worker, index(node)));
    if nodes.iter().any(|node| node.role == Role::Controller && index(node) >= MAX_CONTROLLERS) {
        return Err(PlacementError::Controllers);
    }
    match config.network.mode {
        NetworkMode::Bridge => check_addresses(config, machines, &nodes)?,
        NetworkMode::Host => machines.iter().try_for_each(|machine| check_own_address(config, machine))?,
    }
    if let Some(unknown) =
        config.nodes.iter().find(|it| !it.is_of_joined() && nodes.iter().all(|node| node.name != it.name))
    {
        return Err(PlacementError::NoNode(unknown.name.clone()));
    }
    check_tunnel(machines)?;
    Ok(nodes)
}

/// Checks that a machine's address can be that of its node.
fn check_own_address(config: &Config, machine: &Placement) -> Result<(), PlacementError> {
    let network = &config.network;
    let address = machine.address.ok_or_else(|| PlacementError::NoAddress(machine.name.clone()))?;
    let is_taken = [network.pods, network.services].iter().any(|ranges| ranges.contains(address))
        || config.api.vip == Some(address)
        || network.load_balancer.pool().contains(&address);
    if is_taken || address.is_ipv4() != network.pods.first.addr().is_ipv4() {
        return Err(PlacementError::Unusable { machine: machine.name.clone(), address });
    }
    Ok(())
}

fn check_addresses(config: &Config, machines: &[Placement], nodes: &[Node]) -> Result<(), PlacementError> {
    let ranges = config.network.nodes;
    let of_nodes = nodes.iter().flat_map(|node| node.addresses().map(|it| (format!("`{}`", node.name), it)));
    let of_machines = machines
        .iter()
        .flat_map(|it| ranges.all().map(move |range| (format!("machine `{}`", it.name), it.gateway(range))));
    let mut taken: BTreeSet<_> =
        config.network.load_balancer.pool().into_iter().chain(config.api.vip).collect();
    taken.extend(ranges.all().map(|range| range.broadcast()));
    match of_nodes
        .chain(of_machines)
        .find(|(_, address)| !ranges.contains(*address) || !taken.insert(*address))
    {
        Some((owner, address)) => Err(PlacementError::Taken { owner, address }),
        None => Ok(()),
    }
}

fn check_tunnel(machines: &[Placement]) -> Result<(), PlacementError> {
    for pair in machines.windows(2) {
        let is_ipv4 = |it: &Placement| {
            Ok(it.address.ok_or_else(|| PlacementError::NoAddress(it.name.clone()))?.is_ipv4())
        };
        if is_ipv4(&pair[0])? != is_ipv4(&pair[1])? {
            return Err(PlacementError::Families(pair[0].name.clone(), pair[1].name.clone()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each machine has the last byte of its address, and its numbers of controllers and workers.
    fn config(machines: &[(u8, u32, u32)], more: &str) -> Config {
        let item = |(n, controllers, workers): &(u8, u32, u32)| {
            format!(
                "- {{ name: m{n}, connect: 'ssh://192.0.2.{n}', controllers: {controllers}, workers: {workers} }}\n"
            )
        };
        Config::parse(&format!("{more}\nmachines:\n{}", machines.iter().map(item).collect::<String>()))
            .unwrap()
    }

    fn lines(placed: &[Placement]) -> Vec<String> {
        placed.iter().map(|it| format!("{} {} {}", it.name, it.number, it.nodes.join(" "))).collect()
    }

    #[test]
    fn nodes_stay_on_their_machines_whatever_changes() {
        let first = place(&config(&[(1, 1, 0), (2, 1, 2), (3, 1, 1)], "").machines, &[]);
        assert_eq!(
            lines(&first),
            ["m1 0 controller-0", "m2 1 controller-1 worker-0 worker-1", "m3 2 controller-2 worker-2"]
        );

        let changed = config(&[(4, 1, 1), (3, 1, 1), (2, 1, 1)], "").machines;
        let second = place(&changed, &first);
        assert_eq!(
            lines(&second),
            ["m4 3 controller-3 worker-3", "m3 2 controller-2 worker-2", "m2 1 controller-1 worker-0"]
        );

        let recorded = with_stale(second.clone(), &first);
        assert_eq!(lines(&recorded[2..]), ["m2 1 controller-1 worker-0 worker-1", "m1 0 controller-0"]);
        assert_eq!(place(&changed, &recorded), second, "a second run");
        assert_eq!(with_stale(second, &recorded), recorded);
    }

    #[test]
    fn nodes_on_the_machines_own_network_have_their_addresses() {
        let resolve = |machines: &[(u8, u32, u32)], more: &str| {
            let config = config(machines, &format!("network: {{ mode: host, interface: eth0 }}\n{more}"));
            let nodes = nodes(&config, &place(&config.machines, &[])).map_err(|it| it.to_string())?;
            Ok::<Vec<_>, String>(nodes.iter().map(|it| format!("{} {}", it.name, it.address)).collect())
        };
        let nodes = resolve(&[(1, 0, 1), (2, 1, 0)], "join: true").unwrap();
        assert_eq!(nodes, ["controller-0 192.0.2.2", "worker-0 192.0.2.1"]);
        assert!(resolve(&[(1, 1, 0)], "api: { vip: 192.0.2.1 }").unwrap_err().contains("of machine `m1`"));
    }

    #[test]
    fn machines_get_addresses_that_nothing_else_has() {
        let resolve = |more: &str| {
            let config = config(&[(1, 1, 0), (2, 0, 1)], more);
            nodes(&config, &place(&config.machines, &[]))
                .map(|nodes| nodes.len())
                .map_err(|it| it.to_string())
        };
        assert_eq!(resolve("api: { vip: 10.254.0.250 }"), Ok(2));
        assert!(
            resolve("api: { vip: 10.254.0.254 }").unwrap_err().starts_with("machine `m2` needs 10.254.0.254")
        );
        assert!(resolve("nodes: [{ name: worker-1 }]").unwrap_err().contains("no machine has"));
    }
}
