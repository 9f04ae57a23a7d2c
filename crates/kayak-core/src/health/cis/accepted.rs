//! Checks that a cluster of kayak fails by design. `docs/security.md` has the same table.

use super::facts::ClusterFacts;
use super::policies::{is_only_default_below, pod_network_ignores_policies};
use crate::base::paths::ETCD_DATA_DIR;

pub struct Accepted {
    pub checks: &'static [&'static str],
    pub reason: &'static str,
    /// Whether `reason` is the only cause of the failure.
    pub(super) applies: fn(&ClusterFacts) -> bool,
}

pub const ACCEPTED: &[Accepted] = &[
    Accepted {
        checks: &["1.1.12"],
        reason: "etcd runs as root of a container without capabilities; nodes have no user `etcd`",
        applies: |facts| {
            let files = facts.nodes.iter().flat_map(|node| &node.files);
            files.filter(|file| file.path == ETCD_DATA_DIR).all(|file| file.owner == "root:root")
        },
    },
    Accepted {
        checks: &["1.2.11"],
        reason: "a pod could not start while its registry does not answer",
        applies: |facts| facts.processes("kube-apiserver").next().is_some(),
    },
    Accepted {
        checks: &["5.2.2", "5.2.3", "5.2.4", "5.2.5", "5.2.10", "5.2.11", "5.2.12"],
        reason: "storage, backup and monitoring need it; `podSecurity: baseline` forbids it",
        applies: |facts| is_only_default_below(facts, "baseline"),
    },
    Accepted {
        checks: &["5.2.6", "5.2.7", "5.2.8", "5.2.9"],
        reason: "most public images need it; `podSecurity: restricted` forbids it",
        applies: |facts| is_only_default_below(facts, "restricted"),
    },
    Accepted {
        checks: &["5.3.1"],
        reason: "`network.policies` is `false`, or the cluster still needs `kayak upgrade`",
        applies: pod_network_ignores_policies,
    },
];
