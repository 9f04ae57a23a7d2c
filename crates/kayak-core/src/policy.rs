//! NetworkPolicies: what they allow ([`evaluate`]), and the rules of nftables by which a node enforces that ([`compile`]).

mod compile;
mod evaluate;
mod pod;
mod query;
mod ranges;
mod selector;
mod spec;
mod table;
mod view;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use compile::{Api, PROBE_MARK, Unconfirmed, compile, denying_chain};
pub use evaluate::{Connection, End, Verdict, evaluate};
pub use pod::{Namespace, Pod};
pub use query::{Facts, Judged, Place, QueryError, Target};
pub use spec::{Direction, Policy, Protocol};
pub use table::{TABLE, Table};
pub use view::{Claim, Owner, Progress, Sandbox, View};

/// The objects of the API that decide which connections are allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Objects {
    pub policies: Vec<Arc<Policy>>,
    pub namespaces: Vec<Arc<Namespace>>,
    pub pods: Vec<Arc<Pod>>,
}

impl Objects {
    pub fn of(policies: &[Value], namespaces: &[Value], pods: &[Value]) -> Self {
        Self {
            policies: policies.iter().map(Policy::of).map(Arc::new).collect(),
            namespaces: namespaces.iter().map(Namespace::of).map(Arc::new).collect(),
            pods: pods.iter().filter_map(Pod::of).map(Arc::new).collect(),
        }
    }
}

/// What a node keeps on its disk for a start without the API. Addresses would be outdated by then, so it has only the node's own pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    policies: Vec<Policy>,
    namespaces: Vec<Namespace>,
    pods: Vec<Pod>,
}

impl Saved {
    pub fn of(objects: &Objects, node: &str) -> Self {
        Self {
            policies: objects.policies.iter().map(|it| Policy::clone(it)).collect(),
            namespaces: objects.namespaces.iter().map(|it| Namespace::clone(it)).collect(),
            pods: objects
                .pods
                .iter()
                .filter(|pod| pod.node == node)
                .map(|pod| pod.without_addresses())
                .collect(),
        }
    }

    pub fn into_objects(self) -> Objects {
        Objects {
            policies: self.policies.into_iter().map(Arc::new).collect(),
            namespaces: self.namespaces.into_iter().map(Arc::new).collect(),
            pods: self.pods.into_iter().map(Arc::new).collect(),
        }
    }
}
