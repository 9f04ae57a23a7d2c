//! A NetworkPolicy of `networking.k8s.io/v1`.

use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::pod::{Pod, text};
use super::selector::Selector;
use crate::object::list;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub namespace: String,
    pub name: String,
    pub(super) pods: Selector,
    /// `None` if the policy does not isolate its pods in this direction.
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub const BOTH: [Self; 2] = [Self::Ingress, Self::Egress];
}

#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", ascii_case_insensitive)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Reads the field `protocol` of a port.
    pub fn of(port: &Value) -> Option<Self> {
        port["protocol"].as_str().map_or(Some(Self::Tcp), |name| name.parse().ok())
    }
}

/// `None` stands for all peers, or all ports of all protocols. An entry that cannot be read is left out, and allows nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rule {
    pub(super) peers: Option<Vec<Peer>>,
    pub(super) ports: Option<Vec<(Protocol, Port)>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Peer {
    Pods { namespaces: Namespaces, pods: Selector },
    Block { range: IpNet, except: Vec<IpNet> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Namespaces {
    /// The policy's own namespace.
    Named(String),
    Selected(Selector),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Port {
    Numbers(RangeInclusive<u16>),
    /// The name of a port of the destination pod.
    Named(String),
}

impl Policy {
    /// Reads an object of the API, which has filled in `policyTypes`.
    pub fn of(policy: &Value) -> Self {
        let (spec, namespace) = (&policy["spec"], text(&policy["metadata"]["namespace"]));
        let rules = |kind: &str, rules: &str, peers: &str| {
            let rule = |rule: &Value| Rule {
                peers: entries(&rule[peers], |it| peer(it, &namespace)),
                ports: entries(&rule["ports"], port),
            };
            list(&spec["policyTypes"]).any(|it| it == kind).then(|| list(&spec[rules]).map(rule).collect())
        };
        Self {
            name: text(&policy["metadata"]["name"]),
            pods: Selector::of(&spec["podSelector"]),
            ingress: rules("Ingress", "ingress", "from"),
            egress: rules("Egress", "egress", "to"),
            namespace,
        }
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    pub(super) fn selects(&self, pod: &Pod) -> bool {
        self.namespace == pod.namespace && self.pods.matches(&pod.labels)
    }

    pub(super) fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

fn entries<T>(entries: &Value, read: impl Fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    list(entries).next().map(|_| list(entries).filter_map(read).collect())
}

fn peer(peer: &Value, namespace: &str) -> Option<Peer> {
    let (block, namespaces, pods) = (&peer["ipBlock"], &peer["namespaceSelector"], &peer["podSelector"]);
    if !block.is_null() {
        let range = |range: &Value| range.as_str()?.parse().ok();
        let except = list(&block["except"]).map(range).collect::<Option<_>>()?;
        return Some(Peer::Block { range: range(&block["cidr"])?, except });
    }
    let namespaces = match (namespaces.is_null(), pods.is_null()) {
        // A kind of peer that a later Kubernetes has added.
        (true, true) => return None,
        (true, false) => Namespaces::Named(namespace.into()),
        (false, _) => Namespaces::Selected(Selector::of(namespaces)),
    };
    Some(Peer::Pods { namespaces, pods: Selector::of(pods) })
}

fn port(port: &Value) -> Option<(Protocol, Port)> {
    let number = |number: &Value| u16::try_from(number.as_u64()?).ok();
    let ports = match &port["port"] {
        Value::Null => Port::Numbers(0..=u16::MAX),
        Value::String(name) => Port::Named(name.clone()),
        first => Port::Numbers(number(first)?..=number(&port["endPort"]).or(number(first))?),
    };
    Some((Protocol::of(port)?, ports))
}
