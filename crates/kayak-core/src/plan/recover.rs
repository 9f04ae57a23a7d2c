//! Recovery of a control plane that does not start, or of etcd without a majority.

use std::borrow::Cow;
use std::collections::BTreeSet;

use camino::Utf8PathBuf;

use super::check::Check;
use super::desired::{Desired, EtcdData, Recover};
use super::observed::{ContainerState, Fact, Observed};
use super::phase::{Phase, PhaseId, Step};
use crate::cluster::{Node, Role};
use crate::render::component::etcd::Order;

/// Why a controller's data cannot replace the cluster's state.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotLost {
    #[error("there is no controller `{0}`")]
    NoController(String),
    #[error("etcd still has a majority: {} of {of} controllers are left", .left.join(", "))]
    MajorityLeft { left: Vec<String>, of: usize },
    #[error("no controller is left that has etcd's data")]
    NobodyLeft,
    #[error("more than one controller is left: {}", .0.join(", "))]
    SeveralLeft(Vec<String>),
    #[error("the controller that is left, `{0}`, is on another machine")]
    OtherMachine(String),
    #[error("{} of other machines have the data that would be replaced", .0.join(", "))]
    OthersHaveData(Vec<String>),
}

/// A controller in the search for etcd's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataSeen {
    pub node: String,
    /// Whether the controller is on another machine. Its data cannot be seen, so it counts as having them.
    pub is_remote: bool,
    pub has_data: bool,
}

/// Returns the only controller with etcd's data that is left without the `lost` ones.
pub fn survivor(controllers: &[DataSeen], lost: &[String]) -> Result<String, NotLost> {
    if let Some(unknown) = lost.iter().find(|node| !controllers.iter().any(|it| it.node == **node)) {
        return Err(NotLost::NoController(unknown.clone()));
    }
    let left = controllers.iter().filter(|it| it.has_data && !lost.contains(&it.node));
    let left: Vec<_> = left.collect();
    let names = || left.iter().map(|it| it.node.clone()).collect();
    let of = controllers.len();
    match left.as_slice() {
        [] => Err(NotLost::NobodyLeft),
        left if left.len() > of / 2 => Err(NotLost::MajorityLeft { left: names(), of }),
        [only] if only.is_remote => Err(NotLost::OtherMachine(only.node.clone())),
        [only] => Ok(only.node.clone()),
        [..] => Err(NotLost::SeveralLeft(names())),
    }
}

/// Returns the controllers whose data are gone, if etcd can never have a majority again without them.
pub fn lost_for_good(controllers: &[DataSeen]) -> Option<Vec<String>> {
    let lost: Vec<_> = controllers.iter().filter(|it| !it.has_data).map(|it| it.node.clone()).collect();
    survivor(controllers, &lost).is_ok().then_some(lost)
}

/// Whether the plan ends with the temporary control plane.
pub(super) fn stays(desired: &Desired<'_>) -> bool {
    desired.named.recover.as_ref().is_some_and(|recover| recover.stays)
}

/// What a plan may rely on: a snapshot replaces everything that the API and the checks showed.
pub(super) fn lasting<'a>(desired: &Desired<'_>, seen: &'a Observed) -> Cow<'a, Observed> {
    match etcd(desired) {
        Some((_, EtcdData::File(file))) => {
            let api = Fact::Unknown(format!("`{file}` replaces its data"));
            Cow::Owned(Observed { api, holding: BTreeSet::new(), ..seen.clone() })
        }
        _ => Cow::Borrowed(seen),
    }
}

/// The controller whose etcd becomes the only member, and its data.
pub(super) fn etcd<'a>(desired: &Desired<'a>) -> Option<(&'a Node, &'a EtcdData)> {
    let data = desired.named.recover.as_ref()?.etcd.as_ref()?;
    let node = match data {
        EtcdData::Member(name) => desired.cluster.controllers().find(|node| node.name == *name),
        EtcdData::File(_) => desired.cluster.first_controller(),
    };
    Some((node?, data))
}

/// Whether the recovery replaces or removes the node's etcd data or volumes, and so stops the node first.
pub(super) fn resets(desired: &Desired<'_>, node: &Node) -> bool {
    etcd(desired).is_some()
        && (may_have_data(desired, node) || volumes(desired).any(|(to, _)| *to == node.name))
}

/// A demotion may have been interrupted.
fn may_have_data(desired: &Desired<'_>, node: &Node) -> bool {
    node.role == Role::Controller || desired.cluster.is_demoted(node)
}

fn volumes<'a>(desired: &Desired<'a>) -> impl Iterator<Item = &'a (String, Utf8PathBuf)> {
    desired.named.recover.iter().flat_map(|recover| &recover.volumes)
}

/// Rollouts would wait for the pods of nodes that do not exist.
pub(super) fn forget_nodes(desired: &Desired<'_>) -> impl Iterator<Item = Step> {
    desired.named.recover.iter().flat_map(|recover| &recover.former_nodes).cloned().map(Step::ForgetNode)
}

/// Stops all controllers. The others' data are removed before the one member starts alone: two old members that came
/// back could outvote it. After an interruption in between no member has a majority, and the recovery can run again.
pub(super) fn nodes(desired: &Desired<'_>, seen: &Observed) -> Option<Phase> {
    let (node, data) = etcd(desired)?;
    let name = || node.name.clone();
    let runs = |node: &&Node| !seen.is_down(&node.name);
    let (stopped, others): (Vec<_>, Vec<_>) =
        desired.cluster.nodes.iter().filter(runs).partition(|node| resets(desired, node));
    let mut steps: Vec<_> = stopped.iter().map(|node| Step::StopNode(node.name.clone())).collect();
    steps.push(Step::PrepareNetwork);
    steps.extend(others.iter().filter_map(|node| Step::write_files(node, seen)));
    // Large files come before any order, since they may not fit on the disk.
    steps.push(Step::CreateNode(name()));
    steps.extend(Step::write_files(node, seen));
    let order = match data {
        EtcdData::Member(_) => Order::Alone,
        EtcdData::File(file) => {
            steps.push(Step::GiveEtcdData { node: name(), file: file.clone() });
            Order::Restore
        }
    };
    steps.extend(
        volumes(desired)
            .cloned()
            .flat_map(|(node, file)| [Step::CreateNode(node.clone()), Step::GiveVolumes { node, file }]),
    );
    let exists = |node: &&Node| {
        seen.nodes.get(&node.name).is_some_and(|seen| seen.container != ContainerState::Absent)
    };
    let others = desired.cluster.nodes.iter().filter(|other| other.name != node.name);
    let others = others.filter(|other| may_have_data(desired, other)).filter(exists);
    // The node's disk may be lost, so its container is created again.
    steps.extend(others.flat_map(|other| {
        let node = other.name.clone();
        [Step::CreateNode(node.clone()), Step::Order { node, order: Order::Discard }]
    }));
    steps.extend([Step::Order { node: name(), order }, Step::StartNode(name())]);
    let gate = vec![Check::UnitsReady(name()), Check::Member(name())];
    Some(Phase { id: PhaseId::Nodes, steps, gate })
}

/// Gives every claim in a snapshot a volume on an existing node.
pub(super) fn bind_volumes(desired: &Desired<'_>) -> Phase {
    let mut steps = Vec::new();
    if let Some(recover @ Recover { etcd: Some(EtcdData::File(_)), .. }) = &desired.named.recover {
        let bind =
            |from: &String| Some(Step::MoveVolumes { from: from.clone(), to: recover.successor.clone()? });
        steps.extend(recover.former_nodes.iter().filter_map(bind));
        let receivers: BTreeSet<_> = volumes(desired).map(|(node, _)| node.clone()).collect();
        steps.extend(receivers.into_iter().map(Step::CheckVolumes).chain([Step::CreateVolumes]));
    }
    Phase { id: PhaseId::Volumes, steps, gate: Vec::new() }
}
