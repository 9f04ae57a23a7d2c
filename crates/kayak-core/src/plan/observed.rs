//! The state of a cluster before planning.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::check::Check;
use crate::config::ControllerLabel;
use crate::object::ObjectId;
use crate::object::fields::Change;

/// An observation that may have failed. Unknown is not absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact<T> {
    Known(T),
    /// Why the observation failed.
    Unknown(String),
}

impl<T> Default for Fact<T> {
    fn default() -> Self {
        Self::Unknown("it was not observed".into())
    }
}

impl<T> Fact<T> {
    pub fn known(&self) -> Result<&T, String> {
        match self {
            Self::Known(fact) => Ok(fact),
            Self::Unknown(reason) => Err(reason.clone()),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerState {
    #[default]
    Absent,
    /// The container exists, but no process runs in it.
    Stopped,
    Running,
}

/// The asset directory, compared with what would be rendered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssetsSeen {
    /// Keys and certificates to issue, each with the reason.
    pub issue: BTreeMap<String, String>,
    /// Files that are missing, outdated, or no longer rendered.
    pub stale: Vec<String>,
    /// Files edited by hand. They are kept, and are part of the desired state.
    pub edited: Vec<String>,
}

/// The programs of a node that differ from the desired ones. They are replaced while the node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Update {
    Agent,
    /// containerd or the kubelet too. Kubernetes recommends draining the node first.
    All,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSeen {
    pub container: ContainerState,
    /// Settings of the container that differ from the desired ones. Changing them takes a restart of the node.
    pub outdated: Vec<String>,
    #[serde(default)]
    pub update: Option<Update>,
    /// Paths of missing or outdated files.
    pub stale_files: Vec<String>,
    /// Images of the configuration that a running node lacks. Others get them when they start.
    #[serde(default)]
    pub missing_images: Vec<String>,
    /// Whether the node has manifests of a temporary control plane.
    pub temporary: bool,
    /// Whether the node's etcd has started or joined a cluster, and so holds its state.
    pub member: bool,
    /// Whether the node has a usable checkpoint of each control-plane component, with which its agent restores the
    /// control plane. At another address it has none.
    pub checkpoints: bool,
    /// Whether a node that `controllers` counts has the files of the other role. A demoted one without files may still have a vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changes_role: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ObjectSeen {
    Missing,
    Present {
        /// What applying would change.
        changes: Vec<Change>,
        /// What others changed. Applying keeps these edits.
        edits: Vec<Edit>,
    },
}

/// A field of kayak's that another field manager has changed: from its current value to the one kayak would write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    #[serde(flatten)]
    pub change: Change,
    /// The field manager, if the API knows it.
    pub by: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiSeen {
    /// All desired objects.
    #[serde(with = "by_name")]
    pub objects: BTreeMap<ObjectId, ObjectSeen>,
    /// Objects that kayak created and that are no longer in the configuration.
    pub stale_objects: Vec<ObjectId>,
    /// The label that selects nodes for the API server.
    #[serde(default)]
    pub controllers: Option<ControllerLabel>,
    /// Nodes that kayak cordoned for a restart.
    #[serde(default)]
    pub cordoned: BTreeSet<String>,
    /// The nodes of joined machines that can be updated now, controllers first.
    #[serde(default)]
    pub joined: Vec<(String, Option<Update>)>,
    /// The Kubernetes version of the running API servers, and of those to apply.
    #[serde(default)]
    pub versions: Option<[String; 2]>,
}

impl ApiSeen {
    /// Objects with edits of others.
    pub fn edits(&self) -> impl Iterator<Item = (&ObjectId, &[Edit])> {
        self.objects.iter().filter_map(|(id, object)| match object {
            ObjectSeen::Present { edits, .. } if !edits.is_empty() => Some((id, edits.as_slice())),
            ObjectSeen::Present { .. } | ObjectSeen::Missing => None,
        })
    }

    fn without_new_values(&self) -> Self {
        let mut seen = self.clone();
        for object in seen.objects.values_mut() {
            if let ObjectSeen::Present { changes, .. } = object {
                for change in changes {
                    change.to = None;
                }
            }
        }
        seen
    }
}

/// JSON maps have only strings as keys.
mod by_name {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serializer};

    use super::{ObjectId, ObjectSeen};

    pub(super) fn serialize<S: Serializer>(
        map: &BTreeMap<ObjectId, ObjectSeen>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_map(map.iter().map(|(id, seen)| (id.to_string(), (id, seen))))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<ObjectId, ObjectSeen>, D::Error> {
        let by_name = BTreeMap::<String, (ObjectId, ObjectSeen)>::deserialize(deserializer)?;
        Ok(by_name.into_values().collect())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    pub assets: AssetsSeen,
    /// Whether the firewall rules that isolate the cluster's network exist.
    pub guarded: bool,
    pub nodes: BTreeMap<String, NodeSeen>,
    /// Nodes that are no longer in the configuration, and whether their etcd has joined the cluster.
    pub stale_nodes: BTreeMap<String, bool>,
    /// Those of them that do not run.
    #[serde(default)]
    pub stale_nodes_down: BTreeSet<String>,
    pub api: Fact<ApiSeen>,
    /// The checks that hold.
    pub holding: BTreeSet<Check>,
}

impl Observed {
    /// Everything that kayak created and that is no longer in the configuration. Nodes are listed as objects.
    pub fn stale_objects(&self) -> BTreeSet<ObjectId> {
        let objects = match &self.api {
            Fact::Known(api) => api.stale_objects.as_slice(),
            Fact::Unknown(_) => &[],
        };
        objects.iter().cloned().chain(self.stale_nodes.keys().map(|name| node_id(name))).collect()
    }

    /// Whether both describe the same state, ignoring the reasons of failed observations.
    pub fn is_same_state(&self, other: &Self) -> bool {
        let api = match (&self.api, &other.api) {
            (Fact::Unknown(_), Fact::Unknown(_)) => true,
            // Certificates that are not issued yet differ in each rendering.
            (Fact::Known(one), Fact::Known(other)) if !self.assets.issue.is_empty() => {
                one.without_new_values() == other.without_new_values()
            }
            (one, other) => one == other,
        };
        api && Self { api: other.api.clone(), ..self.clone() } == *other
    }

    /// Counts the programs of all running nodes as up to date.
    pub fn accept_programs(&mut self) {
        let running = self.nodes.values_mut().filter(|node| node.container == ContainerState::Running);
        running.for_each(|node| node.update = None);
        if let Fact::Known(api) = &mut self.api {
            api.joined.clear();
        }
    }

    /// Whether no node of this machine runs with the cluster's former addresses.
    pub fn has_left_former_addresses(&self) -> bool {
        let has_left = |(name, node): (&String, &NodeSeen)| self.is_down(name) || node.outdated.is_empty();
        self.nodes.iter().all(has_left) && self.stale_nodes.len() == self.stale_nodes_down.len()
    }

    pub(super) fn is_down(&self, node: &str) -> bool {
        self.nodes.get(node).is_none_or(|node| node.container != ContainerState::Running)
    }
}

/// The Node object of a node.
pub fn node_id(name: &str) -> ObjectId {
    ObjectId::new("v1", "Node", None, name)
}
