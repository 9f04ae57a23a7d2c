//! Which pod has which address, as one node sees it. For the node's own pods the sandboxes decide, since the API lags behind them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::Objects;
use super::pod::{ADDRESSES_CONDITION, Pod};
use super::selector::Selector;
use super::spec::{Namespaces, Policy};
use crate::node::checkpoint::pod::ORIGINAL_ANNOTATION;

/// The network namespace of a pod on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The node's end of the pod's link.
    pub link: String,
    pub addresses: Vec<IpAddr>,
    pub owner: Option<Owner>,
}

/// The pod whose labels apply to a sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub namespace: String,
    pub name: String,
    /// `None` for a static pod, whose object in the API has another UID.
    pub uid: Option<String>,
}

impl Owner {
    /// A checkpoint has the permissions of its original. Only static pods are believed to be checkpoints: any user can write the
    /// annotation.
    pub fn new<'a>(
        namespace: &str,
        name: &str,
        uid: &str,
        annotation: impl Fn(&str) -> Option<&'a str>,
    ) -> Self {
        let is_static = annotation("kubernetes.io/config.source") == Some("file");
        let original = annotation(ORIGINAL_ANNOTATION).filter(|_| is_static);
        Self {
            namespace: namespace.into(),
            name: original.unwrap_or(name).into(),
            uid: (!is_static).then(|| uid.into()),
        }
    }

    fn is(&self, pod: &Pod) -> bool {
        self.namespace == pod.namespace
            && self.name == pod.name
            && self.uid.as_ref().is_none_or(|uid| *uid == pod.uid)
    }
}

/// The addresses that the API should show for a pod of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    pub namespace: String,
    pub name: String,
    uid: String,
    addresses: Vec<IpAddr>,
}

impl Claim {
    /// Returns the strategic merge patch for the pod's status.
    pub fn patch(&self) -> Value {
        let addresses: Vec<_> = self.addresses.iter().map(IpAddr::to_string).collect();
        let status = if addresses.is_empty() { "False" } else { "True" };
        let condition =
            json!({ "type": ADDRESSES_CONDITION, "status": status, "message": addresses.join(",") });
        json!({ "metadata": { "uid": self.uid }, "status": { "conditions": [condition] } })
    }
}

/// What the API has of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Not its pod, or not the pod's namespace.
    Unknown,
    /// Its pod, with other addresses.
    Known,
    /// Everything. Other nodes compute the same token from the pod and its addresses.
    Published(u32),
}

pub(super) struct Endpoint<'a> {
    pub(super) pod: &'a Pod,
    pub(super) addresses: Vec<IpAddr>,
}

impl Endpoint<'_> {
    pub(super) fn token(&self) -> u32 {
        let digest = Sha256::digest(format!("{} {:?}", self.pod.uid, self.addresses));
        u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
    }
}

pub struct View<'a> {
    pub(super) node: &'a str,
    pub(super) objects: &'a Objects,
    /// Each with the index of its endpoint, if its pod is known.
    pub(super) sandboxes: Vec<(&'a Sandbox, Option<usize>)>,
    /// One for each pod.
    pub(super) endpoints: Vec<Endpoint<'a>>,
    /// Whether no other node has pods.
    is_alone: bool,
    policies: HashMap<&'a str, Vec<&'a Policy>>,
    by_namespace: HashMap<&'a str, Vec<usize>>,
    by_label: HashMap<(&'a str, &'a str), Vec<usize>>,
}

impl<'a> View<'a> {
    pub fn new(node: &'a str, objects: &'a Objects, sandboxes: &'a [Sandbox]) -> Self {
        let find = |owner: &Owner| objects.pods.iter().position(|pod| pod.node == node && owner.is(pod));
        let sandboxes: Vec<_> = sandboxes.iter().map(|it| (it, it.owner.as_ref().and_then(find))).collect();
        let mut view = Self {
            node,
            objects,
            endpoints: endpoints(node, objects, &sandboxes),
            sandboxes,
            is_alone: objects.pods.iter().all(|pod| pod.node == node),
            policies: HashMap::new(),
            by_namespace: HashMap::new(),
            by_label: HashMap::new(),
        };
        for policy in &objects.policies {
            view.policies.entry(&policy.namespace).or_default().push(policy);
        }
        for (index, pod) in objects.pods.iter().enumerate() {
            view.by_namespace.entry(&pod.namespace).or_default().push(index);
            for (key, value) in &pod.labels {
                view.by_label.entry((key, value)).or_default().push(index);
            }
        }
        view
    }

    pub(super) fn policies_of(&self, namespace: &str) -> &[&'a Policy] {
        self.policies.get(namespace).map_or(&[], Vec::as_slice)
    }

    /// Returns the selected pods, in the order of the objects.
    pub(super) fn select(&self, namespaces: &Namespaces, pods: &Selector) -> Vec<&Endpoint<'a>> {
        let names: BTreeSet<&str> = match namespaces {
            Namespaces::Named(name) => [name.as_str()].into(),
            Namespaces::Selected(selector) => {
                let selected = self.objects.namespaces.iter().filter(|it| selector.matches(&it.labels));
                selected.map(|namespace| namespace.name.as_str()).collect()
            }
        };
        let candidates: Vec<&Vec<usize>> = match pods.required_label() {
            Some(label) => self.by_label.get(&label).into_iter().collect(),
            None => names.iter().filter_map(|name| self.by_namespace.get(name)).collect(),
        };
        let candidates = candidates.into_iter().flatten().map(|index| &self.endpoints[*index]);
        candidates
            .filter(|it| names.contains(it.pod.namespace.as_str()) && pods.matches(&it.pod.labels))
            .collect()
    }

    pub fn progress(&self, link: &str) -> Progress {
        let index =
            self.sandboxes.iter().find(|(sandbox, _)| sandbox.link == link).and_then(|(_, index)| *index);
        match index.map(|index| &self.endpoints[index]) {
            Some(it) if self.objects.namespaces.iter().all(|known| known.name != it.pod.namespace) => {
                Progress::Unknown
            }
            Some(it) if it.pod.addresses == it.addresses || self.is_alone => Progress::Published(it.token()),
            Some(_) => Progress::Known,
            None => Progress::Unknown,
        }
    }

    /// Returns the UID of each address' pod.
    pub fn owners(&self) -> BTreeMap<IpAddr, String> {
        let of = |it: &Endpoint<'_>| {
            it.addresses.iter().map(|address| (*address, it.pod.uid.clone())).collect::<Vec<_>>()
        };
        self.endpoints.iter().flat_map(of).collect()
    }

    /// Returns the addresses of the pods that policies select on other nodes, by node.
    pub fn isolated_on_other_nodes(&self) -> BTreeMap<String, BTreeSet<IpAddr>> {
        let mut nodes = BTreeMap::<String, BTreeSet<IpAddr>>::new();
        for Endpoint { pod, addresses } in &self.endpoints {
            let is_isolated = || self.policies_of(&pod.namespace).iter().any(|policy| policy.selects(pod));
            if pod.node != self.node && !addresses.is_empty() && is_isolated() {
                nodes.entry(pod.node.clone()).or_default().extend(addresses);
            }
        }
        nodes
    }

    /// Returns what other nodes would get wrong about the addresses of this node's pods.
    pub fn claims(&self) -> Vec<Claim> {
        if self.is_alone {
            return Vec::new();
        }
        let is_taken =
            |address| self.sandboxes.iter().any(|(sandbox, _)| sandbox.addresses.contains(address));
        let wrong = self.endpoints.iter().filter(|Endpoint { pod, addresses }| {
            // A pod without a sandbox keeps its former addresses until another pod takes one.
            pod.node == self.node
                && pod.addresses != *addresses
                && (!addresses.is_empty() || pod.addresses.iter().any(is_taken))
        });
        let claim = |Endpoint { pod, addresses }: &Endpoint<'_>| Claim {
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            uid: pod.uid.clone(),
            addresses: addresses.clone(),
        };
        wrong.map(claim).collect()
    }
}

/// An address that two pods of other nodes claim belongs to neither.
fn endpoints<'a>(
    node: &str,
    objects: &'a Objects,
    sandboxes: &[(&Sandbox, Option<usize>)],
) -> Vec<Endpoint<'a>> {
    let remote = objects.pods.iter().filter(|pod| pod.node != node).flat_map(|pod| &pod.addresses);
    let mut claims = HashMap::<IpAddr, usize>::new();
    for address in remote.chain(sandboxes.iter().flat_map(|(sandbox, _)| &sandbox.addresses)) {
        *claims.entry(*address).or_default() += 1;
    }
    let endpoint = |(index, pod): (usize, &'a Pod)| {
        let mut addresses: Vec<IpAddr> = if pod.node == node {
            let own = sandboxes.iter().filter(|(_, owner)| *owner == Some(index));
            own.flat_map(|(sandbox, _)| &sandbox.addresses).copied().collect()
        } else {
            pod.addresses.iter().filter(|address| claims.get(*address) == Some(&1)).copied().collect()
        };
        addresses.sort_unstable();
        Endpoint { pod, addresses }
    };
    objects.pods.iter().map(AsRef::as_ref).enumerate().map(endpoint).collect()
}

#[cfg(test)]
mod tests;
