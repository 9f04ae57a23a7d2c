//! The state that a plan leads to.

use std::collections::{BTreeMap, BTreeSet};

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};

use super::observed::Observed;
use crate::cluster::Cluster;
use crate::object::ObjectId;
use crate::pki::RotationStep;

#[derive(Debug, Clone, Copy)]
pub struct Desired<'a> {
    pub cluster: &'a Cluster,
    /// The cluster's objects, in the order of applying.
    pub objects: &'a [ObjectId],
    pub named: &'a Named,
}

/// Changes that kayak makes only where the user names the object; see [`ObjectId::is_called`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Named {
    /// Objects, and files of the asset directory, whose edits are reverted.
    pub revert: BTreeSet<String>,
    /// Objects to delete, which are no longer in the configuration.
    pub remove: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recover: Option<Recover>,
    /// Whether running nodes keep their programs: commands such as `resume` do not upgrade a cluster.
    #[serde(skip)]
    pub keep_programs: bool,
    #[serde(skip)]
    pub reboot: Option<Reboot>,
    /// The step of a rotation that the keys of the desired assets have made.
    #[serde(skip)]
    pub rotation: Option<RotationStep>,
}

/// A node that restarts although its settings are the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reboot {
    pub node: String,
    pub drains: bool,
}

/// Rebuilds the control plane, always with a temporary one, even where the old one seems to run. The temporary
/// control plane depends on no object, and its API server creates Kubernetes' default roles again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    /// Keeps the temporary control plane, for repairs by hand.
    pub stays: bool,
    /// The data to go on with where etcd has lost its majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdData>,
    /// Nodes in these data that the cluster does not have any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_nodes: Vec<String>,
    /// Nodes that get volumes with these data, each with a tar archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<(String, Utf8PathBuf)>,
    /// The node that the volumes of the former nodes are bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// The former nodes of lost `machines`, which the driver still records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub given_up: Vec<String>,
}

impl Recover {
    /// Restores a backup of these `nodes`, with the `archives` of their volumes. The last node, which runs pods of users, gets
    /// the volumes of the nodes that the cluster does not have.
    pub fn of_backup(
        cluster: &Cluster,
        nodes: &[String],
        snapshot: Utf8PathBuf,
        archives: &BTreeMap<String, Utf8PathBuf>,
    ) -> Self {
        let exists = |name: &&String| cluster.nodes.iter().any(|node| node.name == **name);
        let successor = cluster.nodes.last().map(|node| node.name.clone());
        let receiver = |from| Some(from).filter(exists).or(successor.as_ref()).cloned();
        Self {
            etcd: Some(EtcdData::File(snapshot)),
            former_nodes: nodes.iter().filter(|node| !exists(node)).cloned().collect(),
            volumes: archives
                .iter()
                .filter_map(|(from, file)| Some((receiver(from)?, file.clone())))
                .collect(),
            successor,
            ..Self::default()
        }
    }
}

/// The data of a new cluster of one etcd member. All other members join it without data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EtcdData {
    /// The data of this controller.
    Member(String),
    /// A snapshot, or a copy of a member's database. The first controller restores it.
    File(Utf8PathBuf),
}

/// A name that matches no object, or more than one.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misnamed {
    #[error("there is nothing called `{name}` to {purpose}; {}", candidates(.there))]
    Nothing { name: String, purpose: &'static str, there: Vec<String> },
    #[error("`{name}` is ambiguous: there are {}", .all.join(", "))]
    Several { name: String, all: Vec<String> },
}

fn candidates(there: &[String]) -> String {
    if there.is_empty() { "there is none at all".into() } else { format!("there are {}", there.join(", ")) }
}

impl Named {
    /// Whether the user has named an object for removal.
    pub fn removes(&self, id: &ObjectId) -> bool {
        self.remove.iter().any(|name| id.is_called(name))
    }

    pub fn keeping_programs() -> Self {
        Self { keep_programs: true, ..Self::default() }
    }

    /// Returns the first invalid name. Only desired objects and edited files can be reverted, and only stale objects
    /// removed. Without an API nothing is removed, so no name to remove is invalid.
    pub fn misnamed(&self, desired: &[ObjectId], seen: &Observed) -> Option<Misnamed> {
        let api = seen.api.known().ok();
        let edited = || {
            let objects = api.iter().flat_map(|api| api.edits()).map(|(id, _)| id.to_string());
            objects.chain(seen.assets.edited.iter().cloned()).collect()
        };
        let revert = self.revert.iter().find_map(|name| misnamed(name, desired, "revert", edited));
        let stale: Vec<_> = seen.stale_objects().into_iter().collect();
        let removable = || stale.iter().map(ToString::to_string).collect();
        let mut remove = self.remove.iter().filter(|_| api.is_some());
        revert.or_else(|| remove.find_map(|name| misnamed(name, &stale, "remove", removable)))
    }
}

fn misnamed(
    name: &str,
    objects: &[ObjectId],
    purpose: &'static str,
    there: impl Fn() -> Vec<String>,
) -> Option<Misnamed> {
    let all: Vec<_> = objects.iter().filter(|id| id.is_called(name)).map(ToString::to_string).collect();
    let name = name.to_owned();
    match all.len() {
        0 => Some(Misnamed::Nothing { name, purpose, there: there() }),
        1 => None,
        2.. => Some(Misnamed::Several { name, all }),
    }
}
