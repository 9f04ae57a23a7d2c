//! The order in which a stopping node ends its pods, and the time that they get.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::object::MANAGED_BY;

/// The kubelet's minimum between SIGTERM and SIGKILL, also if a preStop hook has used up the grace period.
pub const SHORTEST_GRACE: Duration = Duration::from_secs(2);
/// The time for all groups together.
pub const LIMIT: Duration = Group::Applications.limit().saturating_add(Group::NodeServices.limit());

/// The label that the DaemonSet controller gives its pods.
const DAEMON_SET_LABEL: &str = "pod-template-generation";

/// How a node stops.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StopMode {
    /// Pods get their preStop hooks and grace periods.
    #[default]
    Graceful,
    /// All processes get SIGTERM at once, and SIGKILL a few seconds later.
    Now,
}

/// Pods that end together. kayak's own pods are in no group: they end last, with the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    Applications,
    /// DaemonSets and pods of `kube-system`, such as storage drivers. Applications need them while they end.
    NodeServices,
}

impl Group {
    pub const IN_ORDER: [Self; 2] = [Self::Applications, Self::NodeServices];

    pub fn of(namespace: &str, labels: &BTreeMap<String, String>) -> Option<Self> {
        if is_kayaks(namespace, labels.get(MANAGED_BY)) {
            return None;
        }
        let serves_node = namespace == "kube-system" || labels.contains_key(DAEMON_SET_LABEL);
        Some(if serves_node { Self::NodeServices } else { Self::Applications })
    }

    /// The longest grace period. Together they stay below the 5 minutes after which Kubernetes evicts a silent node's pods.
    pub const fn limit(self) -> Duration {
        match self {
            Self::Applications => Duration::from_mins(2),
            Self::NodeServices => Duration::from_secs(30),
        }
    }

    /// Returns the time for a pod with this `terminationGracePeriodSeconds`.
    pub fn grace(self, seconds: Option<u64>) -> Duration {
        Duration::from_secs(seconds.unwrap_or(30)).min(self.limit())
    }
}

/// Whether a pod is one of kayak's components. `managed_by` is its label [`MANAGED_BY`].
pub fn is_kayaks(namespace: &str, managed_by: Option<&String>) -> bool {
    namespace == "kube-system" && managed_by.is_some_and(|manager| manager == "kayak")
}

/// A line of `kayak stop-pods`. Pods are named `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum Progress {
    /// A group begins to end.
    Waiting {
        pods: Vec<String>,
        seconds: u64,
    },
    /// Some pods of the group have ended, and these have not.
    Remaining {
        pods: Vec<String>,
    },
    /// A hook failed, or a container was killed.
    Warning {
        message: String,
    },
    Done,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applications_end_before_node_services_and_kayaks_pods() {
        let group = |namespace, label: &str, value: &str| {
            Group::of(namespace, &[(label.into(), value.into())].into())
        };
        assert_eq!(group("default", "app", "db"), Some(Group::Applications));
        assert_eq!(
            group("default", MANAGED_BY, "kayak"),
            Some(Group::Applications),
            "a checkpoint of a user's pod"
        );
        assert_eq!(group("storage", DAEMON_SET_LABEL, "1"), Some(Group::NodeServices));
        assert_eq!(group("kube-system", MANAGED_BY, "Helm"), Some(Group::NodeServices));
        assert_eq!(group("kube-system", MANAGED_BY, "kayak"), None);
    }

    #[test]
    fn grace_periods_are_limited() {
        let graces =
            [Some(0), None, Some(60), Some(u64::MAX)].map(|it| Group::Applications.grace(it).as_secs());
        assert_eq!(graces, [0, 30, 60, 120]);
        assert_eq!(Group::NodeServices.grace(Some(60)).as_secs(), 30);
    }
}
