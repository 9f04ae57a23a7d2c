//! What policies select of pods and namespaces.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::selector::{Labels, labels};
use super::spec::Protocol;
use crate::node::checkpoint::user_pods::has_ended;
use crate::object::list;

/// The condition in which a node's agent publishes the addresses of a pod before the pod starts. The kubelet reports them only
/// afterwards, and keeps outdated ones after a reboot. Unlike an annotation, a condition cannot be written by the pod's author.
pub(super) const ADDRESSES_CONDITION: &str = "kayak/AddressesAssigned";

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    pub name: String,
    pub(super) labels: Labels,
}

impl Namespace {
    pub fn of(namespace: &Value) -> Self {
        let metadata = &namespace["metadata"];
        Self { name: text(&metadata["name"]), labels: labels(&metadata["labels"]) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub node: String,
    /// Sorted, so that IPv4 comes first.
    pub addresses: Vec<IpAddr>,
    pub(super) labels: Labels,
    ports: Vec<(String, Protocol, u16)>,
}

impl Pod {
    /// Returns `None` for a pod that policies do not see: one that has ended, has no node, or uses its node's network.
    pub fn of(pod: &Value) -> Option<Self> {
        let (metadata, spec, status) = (&pod["metadata"], &pod["spec"], &pod["status"]);
        if spec["hostNetwork"] == true || has_ended(pod) {
            return None;
        }
        let published = list(&status["conditions"]).find(|it| it["type"] == ADDRESSES_CONDITION);
        let addresses: Vec<_> = match published {
            Some(condition) => condition["message"].as_str().unwrap_or_default().split(',').collect(),
            None => list(&status["podIPs"]).filter_map(|it| it["ip"].as_str()).collect(),
        };
        let mut addresses: Vec<IpAddr> = addresses.into_iter().filter_map(|it| it.parse().ok()).collect();
        addresses.sort_unstable();
        let sidecars = list(&spec["initContainers"]).filter(|it| it["restartPolicy"] == "Always");
        let ports = list(&spec["containers"]).chain(sidecars).flat_map(|container| list(&container["ports"]));
        let named = |port: &Value| {
            let number = u16::try_from(port["containerPort"].as_u64()?).ok()?;
            Some((port["name"].as_str()?.to_owned(), Protocol::of(port)?, number))
        };
        Some(Self {
            namespace: text(&metadata["namespace"]),
            name: text(&metadata["name"]),
            uid: text(&metadata["uid"]),
            node: spec["nodeName"].as_str()?.to_owned(),
            addresses,
            labels: labels(&metadata["labels"]),
            ports: ports.filter_map(named).collect(),
        })
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    pub(super) fn without_addresses(&self) -> Self {
        Self { addresses: Vec::new(), ..self.clone() }
    }

    /// Returns the numbers of a named port. Each container may use the name.
    pub fn port(&self, protocol: Protocol, name: &str) -> impl Iterator<Item = u16> {
        self.ports.iter().filter(move |port| port.0 == name && port.1 == protocol).map(|port| port.2)
    }
}
