//! Judges one connection by the words of the specification. `kayak network check` prints the verdicts, and tests compare the
//! kernel with them.

use std::net::IpAddr;

use serde::Serialize;

use super::Objects;
use super::pod::Pod;
use super::spec::{Direction, Namespaces, Peer, Policy, Port, Protocol, Rule};

#[derive(Debug, Clone, Copy)]
pub struct Connection<'a> {
    pub from: End<'a>,
    pub to: End<'a>,
    pub protocol: Protocol,
    pub port: u16,
}

#[derive(Debug, Clone, Copy)]
pub struct End<'a> {
    pub address: IpAddr,
    pub pod: Option<&'a Pod>,
}

/// What the policies of one end say. Policies are given as `NAMESPACE/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    pub isolated_by: Vec<String>,
    pub allowed_by: Vec<String>,
}

impl Verdict {
    pub fn allows(&self) -> bool {
        self.isolated_by.is_empty() || !self.allowed_by.is_empty()
    }
}

/// Returns the verdict of the source's policies for [`Direction::Egress`], else that of the destination's. A connection needs both.
pub fn evaluate(objects: &Objects, connection: &Connection<'_>, direction: Direction) -> Verdict {
    let (subject, peer) = match direction {
        Direction::Ingress => (connection.to, connection.from),
        Direction::Egress => (connection.from, connection.to),
    };
    // A pod cannot block access to itself.
    let Some(pod) = subject.pod.filter(|_| subject.address != peer.address) else {
        return Verdict::default();
    };
    let allows = |rule: &Rule| {
        let has_port = |(protocol, port): &(Protocol, Port)| match port {
            _ if *protocol != connection.protocol => false,
            Port::Numbers(numbers) => numbers.contains(&connection.port),
            Port::Named(name) => {
                connection.to.pod.is_some_and(|pod| pod.port(*protocol, name).any(|it| it == connection.port))
            }
        };
        rule.peers.as_ref().is_none_or(|peers| peers.iter().any(|it| is_peer(objects, it, peer)))
            && rule.ports.as_ref().is_none_or(|ports| ports.iter().any(has_port))
    };
    let mut verdict = Verdict::default();
    for policy in objects.policies.iter().filter(|policy| policy.selects(pod)) {
        let Some(rules) = policy.rules(direction) else { continue };
        verdict.isolated_by.push(policy.id());
        verdict.allowed_by.extend(rules.iter().any(allows).then(|| Policy::id(policy)));
    }
    verdict
}

fn is_peer(objects: &Objects, peer: &Peer, end: End<'_>) -> bool {
    match (peer, end.pod) {
        (Peer::Block { range, except }, _) => {
            range.contains(&end.address) && !except.iter().any(|range| range.contains(&end.address))
        }
        (Peer::Pods { .. }, None) => false,
        (Peer::Pods { namespaces, pods }, Some(pod)) => {
            let is_in_namespace = match namespaces {
                Namespaces::Named(name) => *name == pod.namespace,
                Namespaces::Selected(selector) => objects
                    .namespaces
                    .iter()
                    .any(|it| it.name == pod.namespace && selector.matches(&it.labels)),
            };
            is_in_namespace && pods.matches(&pod.labels)
        }
    }
}
