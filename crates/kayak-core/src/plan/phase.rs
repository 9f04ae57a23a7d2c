//! Plans as values. The text, the JSON and the progress of `kayak up` are rendered from them.

mod words;

use std::fmt;

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr, VariantArray};

use super::check::Check;
use super::observed::Observed;
use crate::cluster::Node;
use crate::object::ObjectId;
use crate::pki::RotationStep;
use crate::render::component::etcd::Order;

/// The phases of `kayak up`, in order.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Display,
    EnumString,
    IntoStaticStr,
    VariantArray,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum PhaseId {
    /// Issue certificates and write the asset directory.
    Assets,
    /// Load the images that running nodes lack, before anything refers to them.
    Images,
    /// Start the nodes that have the cluster's state, or will have it.
    Nodes,
    Temporary,
    /// Apply the objects of the self-hosted control plane.
    Inject,
    /// Change one part of a running control plane, while the others serve.
    Rollout,
    /// Start all other nodes.
    Join,
    /// Wait for the self-hosted controller manager and scheduler.
    SelfHosted,
    /// Remove the temporary controller manager and scheduler, while the self-hosted API server still starts.
    HandOver,
    /// Apply the labels and taints of new nodes.
    Roles,
    /// Remove the temporary control plane.
    Pivot,
    /// Change one node, while the others serve.
    Restart,
    /// Pass changed settings on to machines that joined, when they work here.
    PassOn,
    /// Remove what is no longer in the configuration, if the user named it.
    Remove,
    Verify,
    /// Give every claim of restored data a volume.
    Volumes,
}

impl PhaseId {
    pub const ALL: &[Self] = Self::VARIANTS;
}

/// One idempotent action, with all decisions made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    WriteAssets {
        /// Ids of keys and certificates to issue.
        issue: Vec<String>,
        /// Paths below the asset directory.
        paths: Vec<String>,
    },
    /// Record that a step of a rotation begins, or that the cluster has followed it.
    RecordRotation {
        step: RotationStep,
        is_done: bool,
    },
    /// Write all Secrets again, so that only the newest key encrypts them.
    EncryptSecrets,
    /// Load images of the bundle into a running node.
    LoadImages {
        node: String,
        images: Vec<String>,
    },
    /// Create the network of this machine's nodes.
    PrepareNetwork,
    /// Create the node's container.
    CreateNode(String),
    /// Allow etcd on this node to start a new cluster.
    Bootstrap(String),
    /// Decide what etcd on a stopped node does with its data at the next start.
    Order {
        node: String,
        order: Order,
    },
    /// Copy a snapshot, or a member's database, from this machine to a node.
    GiveEtcdData {
        node: String,
        file: Utf8PathBuf,
    },
    /// Copies a tar archive of volumes to a stopped node.
    GiveVolumes {
        node: String,
        file: Utf8PathBuf,
    },
    /// Fail if the node could not unpack its archives of volumes.
    CheckVolumes(String),
    /// Bind the volumes of a former node to the node that has got their data.
    MoveVolumes {
        from: String,
        to: String,
    },
    /// Give an empty volume to each claim whose data are gone: its pod would never start.
    CreateVolumes,
    /// Remove the label that has promoted a node, and wait until its agent has left etcd.
    Demote(String),
    /// Deletes the objects and the pods of a node that is dead and to be removed, or exists only in restored data.
    ForgetNode(String),
    /// Write files of a node, by their absolute paths there.
    WriteFiles {
        node: String,
        paths: Vec<String>,
    },
    /// Let pods of a running node start with this kayak. The node's own is replaced after the control plane.
    InstallKayak(String),
    /// Replace the agent of a running node, and its other programs if they differ.
    UpdateNode(String),
    /// Ask the agent of a joined machine to install the programs of a controller.
    UpdateJoined {
        node: String,
        from: String,
    },
    StopNode(String),
    StartNode(String),
    /// Give the temporary control plane's manifests to the kubelet of this node.
    PlaceTemporary(String),
    /// Apply objects server-side, in this order.
    Apply(Vec<ObjectId>),
    /// Name the nodes of this machine in the invitation, so that no other machine manages the cluster.
    TakeOver,
    /// Apply objects and overwrite the edits of others.
    Revert(Vec<ObjectId>),
    Delete(Vec<ObjectId>),
    /// Remove the manifests of the temporary controller manager and scheduler from this node.
    HandOver(String),
    /// Remove the temporary control plane's manifests and private files from this node.
    RemoveTemporary(String),
    Drain(String),
    /// Let the node run pods again, unless the user had cordoned it.
    Uncordon(String),
    /// Delete the controller manager and scheduler of a demoted node. No drain evicts them, and a lost label ends only a DaemonSet's pods.
    DeleteInstances(String),
    /// Remove the node's etcd member from the cluster.
    RemoveMember(String),
    /// Remove the node's container and files.
    RemoveNode(String),
}

impl Step {
    pub(super) fn apply(ids: Vec<ObjectId>) -> Option<Self> {
        (!ids.is_empty()).then_some(Self::Apply(ids))
    }

    pub(super) fn write_files(node: &Node, seen: &Observed) -> Option<Self> {
        let paths = seen.nodes.get(&node.name).map(|seen| seen.stale_files.clone()).unwrap_or_default();
        (!paths.is_empty()).then(|| Self::WriteFiles { node: node.name.clone(), paths })
    }

    /// The node of a step that may run at the same time as steps of other nodes.
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::LoadImages { node, .. }
            | Self::CreateNode(node)
            | Self::Bootstrap(node)
            | Self::WriteFiles { node, .. }
            | Self::InstallKayak(node)
            | Self::UpdateNode(node)
            | Self::UpdateJoined { node, .. }
            | Self::StopNode(node)
            | Self::StartNode(node)
            | Self::Drain(node)
            | Self::Uncordon(node)
            | Self::RemoveNode(node) => Some(node),
            // An interrupted recovery relies on the order of these two.
            Self::Order { .. }
            | Self::GiveEtcdData { .. }
            | Self::GiveVolumes { .. }
            | Self::CheckVolumes(_)
            | Self::MoveVolumes { .. }
            | Self::CreateVolumes
            | Self::Demote(_)
            | Self::ForgetNode(_)
            | Self::WriteAssets { .. }
            | Self::RecordRotation { .. }
            | Self::EncryptSecrets
            | Self::PrepareNetwork
            | Self::PlaceTemporary(_)
            | Self::Apply(_)
            | Self::TakeOver
            | Self::Revert(_)
            | Self::Delete(_)
            | Self::HandOver(_)
            | Self::RemoveTemporary(_)
            | Self::DeleteInstances(_)
            | Self::RemoveMember(_) => None,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WriteAssets { issue, paths } if issue.is_empty() => {
                write!(f, "write {}", list(paths, "assets"))
            }
            Self::WriteAssets { issue, .. } => write!(f, "issue {}", list(issue, "keys and certificates")),
            Self::RecordRotation { is_done: false, .. } => f.write_str("record that keys are being replaced"),
            Self::RecordRotation { is_done: true, .. } => f.write_str("record that the cluster has the keys"),
            Self::EncryptSecrets => f.write_str("encrypt all Secrets with the new key"),
            Self::LoadImages { node, images } => {
                let names: Vec<_> = images.iter().map(|image| short_name(image)).collect();
                write!(f, "load {} into `{node}`", list(&names, "images"))
            }
            Self::PrepareNetwork => f.write_str("prepare the nodes' network"),
            Self::CreateNode(node) => write!(f, "create node `{node}`"),
            Self::Bootstrap(node) => write!(f, "let etcd on `{node}` start a new cluster"),
            Self::Order { node, order: Order::Discard } => {
                write!(f, "let etcd on `{node}` back up its data and join as a new member")
            }
            Self::Order { node, order: Order::Alone } => {
                write!(f, "let etcd on `{node}` continue with its data as the only member")
            }
            Self::Order { node, order: Order::Restore } => {
                write!(f, "let etcd on `{node}` restore the copied data as the only member")
            }
            Self::GiveEtcdData { node, file } => write!(f, "copy etcd's data from `{file}` to `{node}`"),
            Self::GiveVolumes { node, .. } => write!(f, "copy volumes to `{node}`"),
            Self::CheckVolumes(node) => write!(f, "check that `{node}` has unpacked its volumes"),
            Self::MoveVolumes { from, to } => write!(f, "bind the volumes of `{from}` to `{to}`"),
            Self::CreateVolumes => f.write_str("create the volumes whose data are gone"),
            Self::Demote(node) => write!(f, "demote `{node}` to a worker"),
            Self::ForgetNode(node) => write!(f, "delete the former node `{node}`"),
            Self::WriteFiles { node, paths } => write!(f, "write {} on `{node}`", list(paths, "files")),
            Self::InstallKayak(node) => write!(f, "install this kayak for the pods of `{node}`"),
            Self::UpdateNode(node) => write!(f, "replace the programs of `{node}`"),
            Self::UpdateJoined { node, from } => write!(f, "let `{node}` install the programs of `{from}`"),
            Self::StopNode(node) => write!(f, "stop node `{node}`"),
            Self::StartNode(node) => write!(f, "start node `{node}`"),
            Self::PlaceTemporary(node) => write!(f, "place the temporary control plane on `{node}`"),
            Self::Apply(objects) => write!(f, "apply {}", list(objects, "objects")),
            Self::TakeOver => f.write_str("let this machine manage the cluster"),
            Self::Revert(objects) => write!(f, "revert {}", list(objects, "objects")),
            Self::Delete(objects) => write!(f, "delete {}", list(objects, "objects")),
            Self::HandOver(node) => {
                write!(f, "remove the temporary controller manager and scheduler from `{node}`")
            }
            Self::RemoveTemporary(node) => write!(f, "remove the temporary control plane from `{node}`"),
            Self::Drain(node) => write!(f, "drain node `{node}`"),
            Self::Uncordon(node) => write!(f, "let `{node}` run pods again"),
            Self::DeleteInstances(node) => write!(f, "delete controller manager and scheduler on `{node}`"),
            Self::RemoveMember(node) => write!(f, "remove etcd on `{node}` from the cluster"),
            Self::RemoveNode(node) => write!(f, "remove node `{node}` and its files"),
        }
    }
}

/// Returns an image's reference without registry and digest.
fn short_name(image: &str) -> &str {
    let tag = image.split('@').next().unwrap_or(image);
    tag.rsplit('/').next().unwrap_or(tag)
}

/// Lists up to four things by name, and counts more.
fn list<T: fmt::Display>(things: &[T], kind: &str) -> String {
    if things.len() > 4 {
        return format!("{} {kind}", things.len());
    }
    things.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Phase {
    pub id: PhaseId,
    pub steps: Vec<Step>,
    /// The checks that must hold before the next phase.
    pub gate: Vec<Check>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The phases with something to do, in order.
    pub phases: Vec<Phase>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Skipped>,
}

impl Plan {
    /// Runs `steps` in one phase without a gate.
    pub fn of(id: PhaseId, steps: impl IntoIterator<Item = Step>) -> Self {
        let phase = Phase { id, steps: steps.into_iter().collect(), gate: Vec::new() };
        Self { phases: vec![phase], ..Self::default() }
    }

    /// Runs `steps`, then starts `nodes` and waits for their etcd members; to [`lint`](super::lint) a disruption.
    pub fn disruption(steps: impl IntoIterator<Item = Step>, nodes: &[String]) -> Self {
        let steps = steps.into_iter().chain(nodes.iter().cloned().map(Step::StartNode)).collect();
        let gate = nodes.iter().cloned().map(Check::Member).collect();
        Self { phases: vec![Phase { id: PhaseId::Restart, steps, gate }], ..Self::default() }
    }

    pub fn steps(&self) -> impl Iterator<Item = &Step> {
        self.phases.iter().flat_map(|phase| &phase.steps)
    }

    pub fn is_empty(&self) -> bool {
        self.phases.is_empty()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return writeln!(f, "nothing to do");
        }
        for phase in &self.phases {
            writeln!(f, "{}: {}", phase.id, phase.id.title())?;
            for step in &phase.steps {
                writeln!(f, "  {step}")?;
            }
            for check in &phase.gate {
                writeln!(f, "  wait until {check}")?;
            }
        }
        for skipped in &self.skipped {
            writeln!(f, "this {skipped}")?;
        }
        Ok(())
    }
}

/// What a plan leaves out, although users may expect it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Skipped {
    /// The user installs the pod network.
    OwnPodNetwork,
    /// A node that is no longer in the configuration does not run.
    DeadNode(String),
    /// The temporary control plane is kept on this node.
    TemporaryStays(String),
    /// The next plan starts this node.
    NodeStaysStopped(String),
    /// The configuration has labels or taints for a node of another machine that the API is not known to have.
    NotJoined(String),
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OwnPodNetwork => f.write_str(
                "does not wait for nodes to be Ready, nor for CoreDNS: both need the pod network that you install \
                 (`network.provider: none`)",
            ),
            Self::DeadNode(node) => write!(
                f,
                "does not wait for pods on node `{node}`, which does not run and is no longer in the configuration \
                 (`--remove node/{node}` removes it)"
            ),
            Self::NodeStaysStopped(node) => write!(f, "does not start `{node}` again"),
            Self::NotJoined(node) => {
                write!(f, "does not label or taint `{node}`: run `kayak up` again when it has joined and the API answers")
            }
            Self::TemporaryStays(node) => {
                write!(f, "keeps the temporary control plane on `{node}` (`kayak up` replaces it)")
            }
        }
    }
}
