use std::fmt;

use serde::{Deserialize, Serialize};

use crate::object::ObjectId;

/// A condition of the cluster: gates wait for it, and `kayak status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    /// The node's agent reports that containerd and kubelet run.
    UnitsReady(String),
    /// The node's etcd member votes and answers.
    Member(String),
    /// The node's etcd runs from its current manifest, and has caught up.
    MemberUpdated(String),
    /// The API answers at the endpoint of clients.
    ApiServes,
    /// A workload's newest revision is rolled out completely.
    RolledOut(ObjectId),
    /// The component's workload has a ready instance on this node.
    SelfHostedInstance {
        node: String,
        component: String,
    },
    /// The component's workload has an instance that answers, on any controller.
    Answers(String),
    /// The whole temporary control plane is ready on this node.
    TemporaryServes(String),
    TemporaryGone(String),
    /// No checkpoint runs on this node.
    CheckpointsIdle(String),
    /// The API no longer lists this object.
    Absent(ObjectId),
    /// The kubelet has registered the node with its capacity.
    Registered(String),
    NodeReady(String),
    /// The Node object shows the desired programs.
    NodeUpdated(String),
    /// The node's pods of kayak's workloads are ready since it started. Until its kubelet reports, the API shows them as
    /// they were before.
    PodsRestarted(String),
}

impl Check {
    /// Says that the condition is not met. [`fmt::Display`] says that it is.
    pub fn failure(&self) -> String {
        match self {
            Self::UnitsReady(node) => format!("containerd or kubelet is down on `{node}`"),
            Self::Member(node) => format!("etcd on `{node}` is not a healthy member"),
            Self::MemberUpdated(node) => format!("etcd on `{node}` is not up to date"),
            Self::ApiServes => "the API does not answer".into(),
            Self::RolledOut(id) => format!("{id} is not rolled out"),
            Self::SelfHostedInstance { node, component } => {
                format!("no self-hosted {component} is ready on `{node}`")
            }
            Self::Answers(component) => format!("no self-hosted {component} answers"),
            Self::TemporaryServes(node) => format!("the temporary control plane is not ready on `{node}`"),
            Self::TemporaryGone(node) => format!("the temporary control plane is still on `{node}`"),
            Self::CheckpointsIdle(node) => format!("the control plane on `{node}` is degraded"),
            Self::Absent(id) => format!("{id} still exists"),
            Self::Registered(node) => format!("node `{node}` is not registered"),
            Self::NodeUpdated(node) => format!("node `{node}` does not run its new programs"),
            Self::PodsRestarted(node) => format!("the system pods of `{node}` do not run again"),
            Self::NodeReady(node) => format!("node `{node}` is not Ready"),
        }
    }

    /// The node that the check is about.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::UnitsReady(node)
            | Self::Member(node)
            | Self::MemberUpdated(node)
            | Self::SelfHostedInstance { node, .. }
            | Self::TemporaryServes(node)
            | Self::TemporaryGone(node)
            | Self::CheckpointsIdle(node)
            | Self::Registered(node)
            | Self::NodeUpdated(node)
            | Self::PodsRestarted(node)
            | Self::NodeReady(node) => Some(node),
            Self::ApiServes | Self::RolledOut(_) | Self::Answers(_) | Self::Absent(_) => None,
        }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnitsReady(node) => write!(f, "containerd and kubelet run on `{node}`"),
            Self::Member(node) => write!(f, "etcd on `{node}` is a voting member"),
            Self::MemberUpdated(node) => write!(f, "etcd on `{node}` is up to date"),
            Self::ApiServes => f.write_str("the API answers"),
            Self::RolledOut(id) => write!(f, "{id} is rolled out"),
            Self::SelfHostedInstance { node, component } => {
                write!(f, "a self-hosted {component} is ready on `{node}`")
            }
            Self::Answers(component) => write!(f, "a self-hosted {component} answers"),
            Self::TemporaryServes(node) => write!(f, "the temporary control plane is ready on `{node}`"),
            Self::TemporaryGone(node) => write!(f, "the temporary control plane is gone from `{node}`"),
            Self::CheckpointsIdle(node) => write!(f, "no checkpoint is needed on `{node}`"),
            Self::Absent(id) => write!(f, "{id} is gone"),
            Self::Registered(node) => write!(f, "node `{node}` is registered"),
            Self::NodeUpdated(node) => write!(f, "node `{node}` runs its new programs"),
            Self::PodsRestarted(node) => write!(f, "the system pods of `{node}` run again"),
            Self::NodeReady(node) => write!(f, "node `{node}` is Ready"),
        }
    }
}
