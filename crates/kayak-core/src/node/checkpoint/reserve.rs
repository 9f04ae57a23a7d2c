//! Reserves room for checkpoints on a controller that is getting full.
//!
//! A kubelet counts static pods against `maxPods`, so on a full node a checkpoint would displace a pod of the user. A
//! placeholder is an idle static pod that the scheduler counts too, and that the agent exchanges for the checkpoint. It takes
//! some megabytes of memory, so nodes with few pods have none.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The prefix of placeholders' names; the component follows.
pub const PLACEHOLDER_PREFIX: &str = "reserved-for-";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserve {
    /// The image of placeholders.
    pub image: String,
    /// The kubelet's `maxPods`.
    pub max_pods: usize,
}

impl Reserve {
    /// Returns how many placeholders and checkpoints may run beside `pods` others.
    ///
    /// Placeholders start when the node is half full, long before the scheduler can fill it. They stay a little longer, so
    /// that one short-lived pod does not start and stop them.
    pub fn room(&self, pods: usize, has_placeholders: bool) -> usize {
        let few = if has_placeholders { self.max_pods * 2 / 5 } else { self.max_pods / 2 };
        if pods > few { self.max_pods.saturating_sub(pods) } else { 0 }
    }

    pub fn placeholder(&self, component: &str) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": format!("{PLACEHOLDER_PREFIX}{component}"), "namespace": "kube-system" },
            "spec": {
                "hostNetwork": true,
                // The scheduler would preempt a mirror pod of lower priority, which frees no room.
                "priorityClassName": "system-node-critical",
                "securityContext": { "runAsUser": 65534, "seccompProfile": { "type": "RuntimeDefault" } },
                "containers": [{
                    "name": "pause",
                    "image": self.image,
                    "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                }],
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_run_on_crowded_nodes_and_displace_no_pod() {
        let reserve = Reserve { image: "pause".into(), max_pods: 110 };
        assert_eq!([7, 55, 56, 109, 110, 120].map(|pods| reserve.room(pods, false)), [0, 0, 54, 1, 0, 0]);
        assert_eq!([44, 55].map(|pods| reserve.room(pods, true)), [0, 55]);
    }
}
