//! The machines of a cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::document::Document;
use super::label::{is_dns_label, is_interface};
use super::path::Path;
use super::problem::Problem;
use super::{Config, Connect, NetworkMode, Role, is_default};

/// What runs the nodes of a cluster without `machines`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DriverName {
    /// kayak itself, as root.
    #[default]
    Local,
    /// The engine that the `docker` command uses. Short for one machine with `connect: docker`.
    Docker,
    /// The same with `podman`.
    Podman,
}

/// A machine that runs nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MachineSettings {
    /// Name of the machine. Its nodes have it in the label `kayak.internal/machine`. Another name means another machine.
    #[schemars(example = &"attic")]
    pub name: String,
    /// How kayak reaches the machine: `ssh://[USER@]HOST[:PORT]` as root or with sudo, `docker://HOST[:PORT]` with TLS,
    /// `docker+ssh://[USER@]HOST[:PORT]`, `docker+unix://PATH`, `docker[:CONTEXT]` or `podman[:CONNECTION]`.
    #[schemars(example = "docker://192.0.2.10")]
    pub connect: String,
    /// The address at which the other machines reach this machine. Default: the address of the host in `connect`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = "192.0.2.10")]
    pub address: Option<IpAddr>,
    /// With `network.mode: host`: the interface that has `address`. Default: `network.interface`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// Number of control-plane nodes on this machine.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(example = 1)]
    pub controllers: u32,
    /// Number of worker nodes on this machine.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(example = 1)]
    pub workers: u32,
    /// Only with Docker and Podman: `ADDRESS:PORT` of the machine, with `/udp` for UDP, where the LoadBalancer Service
    /// with that port is reachable. Needs `network.publish: [eth0]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(example = serde_json::json!(["192.0.2.10:80"]))]
    pub ports: Vec<String>,
}

impl MachineSettings {
    pub(crate) fn count(&self, role: Role) -> u32 {
        match role {
            Role::Controller => self.controllers,
            Role::Worker => self.workers,
        }
    }

    /// Returns `address`, or the address in `connect`.
    pub fn known_address(&self) -> Option<IpAddr> {
        self.address.or_else(|| self.connect.parse::<Connect>().ok()?.host?.parse().ok())
    }
}

impl Config {
    /// Returns the interface for `network.mode: host` on one of the `machines`, or on the only machine.
    pub fn interface(&self, machine: Option<&str>) -> Option<String> {
        let own = self.machines.iter().find(|it| Some(it.name.as_str()) == machine);
        own.and_then(|machine| machine.interface.clone()).or_else(|| self.network.interface.clone())
    }
}

/// Parses an item of `ports`. Returns the address and the protocol.
pub fn published_port(text: &str) -> Option<(SocketAddr, &str)> {
    let (address, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let address = address.parse().ok().filter(|address: &SocketAddr| address.port() != 0)?;
    ["tcp", "udp"].contains(&protocol).then_some((address, protocol))
}

/// Turns `driver` into a machine, and adds up the nodes of all machines. Returns the settings that this replaces.
pub(super) fn expand(config: &mut Config, document: &Document<'_>) -> Vec<Problem> {
    if config.machines.is_empty() {
        let engine = match config.driver {
            DriverName::Local => return Vec::new(),
            DriverName::Docker => "docker",
            DriverName::Podman => "podman",
        };
        let Config { controllers, workers, .. } = *config;
        let (name, connect) = (engine.into(), engine.into());
        config.machines.push(MachineSettings {
            name,
            connect,
            address: None,
            interface: None,
            controllers,
            workers,
            ports: Vec::new(),
        });
        return Vec::new();
    }
    let sum =
        |role| config.machines.iter().fold(0, |sum: u32, machine| sum.saturating_add(machine.count(role)));
    (config.controllers, config.workers) = (sum(Role::Controller), sum(Role::Worker));
    let given = ["controllers", "workers", "driver"]
        .into_iter()
        .filter(|name| document.value(&Path::to(name)).is_some());
    let problem = |name| {
        let message = format!("`{name}` cannot be set for a cluster with `machines`");
        Problem::of_name(
            Path::to(name),
            message,
            "remove it: each machine has `connect`, `controllers` and `workers`",
        )
    };
    given.map(problem).collect()
}

pub(super) fn problems(config: &Config, problems: &mut Vec<Problem>) {
    if config.machines.is_empty() {
        return;
    }
    if config.network.mode == NetworkMode::Host && config.network.pods.second.is_some() {
        let message =
            "with `network.mode: host`, `machines` have one address each, so dual stack is not possible";
        problems.push(Problem::new(
            Path::to("network.pods"),
            message,
            "use one range, or `network.mode: bridge`",
        ));
    }
    let mut seen = BTreeSet::new();
    for (index, machine) in config.machines.iter().enumerate() {
        let path = Path::to("machines").item(index);
        machine_problems(config, machine, &path, problems);
        problems.extend(host_problem(config, machine, &path));
        let address = machine.known_address().map(|address| ("address", address.to_string()));
        let values = [("name", machine.name.clone()), ("connect", machine.connect.clone())];
        let repeated: Vec<_> =
            values.into_iter().chain(address).filter(|it| !seen.insert(it.clone())).collect();
        problems.extend(repeated.first().map(|(field, value)| {
            let message = format!("two machines have the {field} `{value}`");
            Problem::between(
                [path.field(field), path.field("connect")],
                message,
                "list each machine once, with all its nodes",
            )
        }));
    }
}

/// With `network.mode: host`, a machine's only node has the machine's address.
fn host_problem(config: &Config, machine: &MachineSettings, path: &Path) -> Option<Problem> {
    let (name, mode) = (&machine.name, Path::to("network.mode"));
    let problem =
        |field, message, hint| Some(Problem::between([path.field(field), mode.clone()], message, hint));
    if config.network.mode != NetworkMode::Host {
        machine.interface.as_ref()?;
        problem("interface", "`interface` needs `network.mode: host`".into(), "remove it, or set the mode")
    } else if machine.connect.parse().is_ok_and(|it: Connect| it.is_engine()) {
        let message = format!("`{name}` is a container engine, and `network.mode: host` needs SSH");
        problem("connect", message, "use `ssh://`, or `network.mode: bridge`")
    } else if machine.controllers.saturating_add(machine.workers) > 1 {
        let message = format!("with `network.mode: host`, `{name}` can have only one node");
        problem("name", message, "use `controllers: 1` or `workers: 1`, or `network.mode: bridge`")
    } else {
        let interface = machine.interface.as_ref().filter(|interface| !is_interface(interface))?;
        problem("interface", format!("`{interface}` is not a usable interface"), "`ip address` lists them")
    }
}

fn machine_problems(config: &Config, machine: &MachineSettings, path: &Path, problems: &mut Vec<Problem>) {
    let MachineSettings { name, connect, .. } = machine;
    let mut refuse = |field: &str, message: String, hint: &str| {
        problems.push(Problem::new(path.field(field), message, hint));
    };
    if !is_dns_label(name) {
        refuse(
            "name",
            format!("`{name}` is not the name of a machine"),
            "use lower-case letters, digits and inner dashes",
        );
    }
    if machine.controllers == 0 && machine.workers == 0 {
        refuse(
            "name",
            format!("`{name}` has no nodes"),
            "add `controllers: 1` or `workers: 1`, or remove the machine",
        );
    }
    let parsed = match connect.parse::<Connect>() {
        Ok(parsed) => parsed,
        Err(reason) => {
            let hint = "such as `ssh://root@192.0.2.10` or `docker://nas.example:2376`";
            return refuse("connect", format!("kayak cannot connect to `{connect}`: {reason}"), hint);
        }
    };
    let is_local =
        |address: IpAddr| address.is_loopback() || address.is_unspecified() || address.is_multicast();
    if config.machines.len() > 1 && machine.known_address().map_or(parsed.host.is_none(), is_local) {
        refuse("connect", format!("the other machines cannot reach `{name}`"), "add its `address`");
    }
    for port in machine.ports.iter().filter(|port| published_port(port).is_none()) {
        refuse(
            "ports",
            format!("`{port}` is no address with a port"),
            "such as `192.0.2.10:80` or `192.0.2.10:53/udp`",
        );
    }
    if !machine.ports.is_empty() && !parsed.is_engine() {
        refuse(
            "ports",
            "only Docker and Podman need `ports`".into(),
            "remove it: `network.publish` forwards all ports",
        );
    } else if !machine.ports.is_empty()
        && (machine.controllers == 0 || !config.network.publish.iter().any(|it| it == "eth0"))
    {
        let hint =
            "add `network.publish: [eth0]`, the container's interface, and a controller on this machine";
        refuse("ports", "nothing forwards these ports into the cluster".into(), hint);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_own_network_needs_ssh_and_one_node_on_each() {
        let parse = |machine: &str| {
            let text =
                format!("network: {{ mode: host, interface: eth0 }}\nmachines: [{{ name: a, {machine} }}]");
            Config::parse(&text).map_err(|error| error.findings[0].message.clone())
        };
        let config = parse("connect: 'ssh://a', controllers: 1, interface: enp3s0").unwrap();
        assert_eq!([Some("a"), None].map(|it| config.interface(it).unwrap()), ["enp3s0", "eth0"]);
        for (machine, reason) in [
            ("connect: 'ssh://a', controllers: 1, workers: 1", "only one node"),
            ("connect: 'docker://a', controllers: 1", "needs SSH"),
            ("connect: 'ssh://a', controllers: 1, interface: 'a b'", "not a usable interface"),
        ] {
            assert!(parse(machine).unwrap_err().contains(reason), "{machine}");
        }
    }

    #[test]
    fn nodes_of_machines_are_added_up() {
        let machines = "machines:\n- { name: a, connect: 'ssh://a', controllers: 1 }\n\
                        - { name: b, connect: 'ssh://b', controllers: 2, workers: 1 }\n";
        let config = Config::parse(machines).unwrap().validated().unwrap();
        assert_eq!((config.controllers, config.workers), (3, 1));
        assert!(Config::parse(&format!("{machines}workers: 1")).is_err());
        let docker = Config::parse("driver: docker\nworkers: 2").unwrap().validated().unwrap();
        assert_eq!((docker.machines[0].connect.as_str(), docker.machines[0].workers), ("docker", 2));
    }

    #[test]
    fn machines_that_cannot_work_are_refused() {
        for (second, expected) in [
            ("name: a, connect: 'ssh://b', workers: 1", "two machines have the name `a`"),
            ("name: b, connect: 'docker://192.0.2.1', workers: 1", "two machines have the address"),
            ("name: b, connect: 'ssh://b'", "`b` has no nodes"),
            ("name: b, connect: docker, workers: 1", "cannot reach `b`"),
            ("name: b, connect: 'ssh://127.0.0.1:22', workers: 1", "cannot reach `b`"),
            ("name: b, connect: 'docker://b', workers: 1, ports: ['80']", "no address with a port"),
        ] {
            let text = format!(
                "machines: [{{ name: a, connect: 'ssh://192.0.2.1', controllers: 1 }}, {{ {second} }}]"
            );
            let findings = Config::parse(&text).unwrap_err().findings;
            assert!(findings.iter().any(|it| it.message.contains(expected)), "{second}: {findings:?}");
        }
    }
}
