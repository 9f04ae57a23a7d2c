//! Nodes that restart, or whose containerd or kubelet restarts, for new settings or programs, or on request.

use std::borrow::Cow;

use super::check::Check;
use super::desired::Desired;
use super::observed::{ContainerState, Fact, Observed, Update};
use super::phase::{Phase, PhaseId, Step};
use super::planner::{api_server_on, is_control_plane};
use super::rollout::{Rollout, Turn};
use super::skipped::can_hold;
use super::{recover, role};
use crate::base::names::LEADER_ELECTED;
use crate::cluster::{Cluster, Node, Role};

/// Counts the node that the user reboots as outdated, so that it restarts as for a new setting.
pub(super) fn with_reboot<'a>(desired: &Desired<'_>, mut seen: Cow<'a, Observed>) -> Cow<'a, Observed> {
    if let Some(node) = desired.named.reboot.as_ref().and_then(|it| seen.to_mut().nodes.get_mut(&it.node)) {
        node.outdated.push("you reboot it".into());
    }
    seen
}

/// Whether a running node has to restart for new settings.
pub(super) fn restarts(node: &Node, seen: &Observed) -> bool {
    let running = seen.nodes.get(&node.name).filter(|it| it.container == ContainerState::Running);
    running.is_some_and(|it| !it.outdated.is_empty()) || has_broken_programs(node, seen)
}

/// Whether a node runs other programs than the desired ones, and they do not work, as after a bad upgrade. They can neither
/// replace themselves nor drain the node.
fn has_broken_programs(node: &Node, seen: &Observed) -> bool {
    let differs = seen.nodes.get(&node.name).is_some_and(|it| it.update.is_some());
    differs && !seen.is_down(&node.name) && !seen.holding.contains(&Check::UnitsReady(node.name.clone()))
}

/// Whether a controller restarts before anything else changes.
pub(super) fn restarts_first(cluster: &Cluster, node: &Node, seen: &Observed) -> bool {
    let is_member = seen.nodes.get(&node.name).is_some_and(|it| it.member);
    restarts_alone(cluster, node, seen) || (is_member && has_broken_programs(node, seen))
}

/// Returns which programs of a node are replaced while it runs. A node that starts gets all of them anyway.
pub(super) fn update(node: &Node, seen: &Observed) -> Option<Update> {
    let running = seen.nodes.get(&node.name).filter(|it| it.container == ContainerState::Running)?;
    running.update.filter(|_| !restarts(node, seen))
}

/// Whether the cluster's only controller restarts without checkpoints of the control plane. It does so first, with a
/// temporary control plane, as nothing serves meanwhile.
pub(super) fn restarts_alone(cluster: &Cluster, node: &Node, seen: &Observed) -> bool {
    let has_checkpoints = seen.nodes.get(&node.name).is_some_and(|node| node.checkpoints);
    restarts(node, seen) && is_only_controller(cluster, &node.name) && !has_checkpoints
}

pub(super) fn is_only_controller(cluster: &Cluster, node: &str) -> bool {
    cluster.controllers().map(|controller| controller.name.as_str()).eq([node])
}

/// Changes the nodes one after another, controllers first. The next one follows when this one has recovered completely.
pub(super) fn phases(rollout: Rollout<'_>) -> Vec<Phase> {
    let (cluster, seen) = (rollout.desired.cluster, rollout.seen);
    let nodes = cluster.nodes.iter();
    let nodes = nodes
        .filter(|node| !restarts_alone(cluster, node, seen) && !recover::resets(rollout.desired, node))
        .filter(|node| !role::changes(rollout, node))
        .map(|node| Phase {
            id: PhaseId::Restart,
            steps: steps(rollout, node),
            gate: gate(cluster, node, seen),
        });
    let mut phases: Vec<_> =
        nodes.chain(joined(cluster, seen)).filter(|phase| !phase.steps.is_empty()).collect();
    let starts_kubelet =
        |step: &Step| matches!(step, Step::StartNode(_) | Step::UpdateNode(_) | Step::UpdateJoined { .. });
    if phases.iter().flat_map(|phase| &phase.steps).any(starts_kubelet) && !rollout.is_downgrade() {
        // An interrupted run may have left old API servers, and Kubernetes supports no newer kubelets.
        let own = rollout.desired.objects.iter().filter(|id| is_control_plane(id));
        let gate = own.cloned().map(Check::RolledOut).collect();
        phases.insert(0, Phase { id: PhaseId::Restart, steps: Vec::new(), gate });
    }
    phases
}

fn steps(rollout: Rollout<'_>, node: &Node) -> Vec<Step> {
    let (cluster, seen, name) = (rollout.desired.cluster, rollout.seen, || node.name.clone());
    let (files, update) = (rollout.files(node, Turn::Node), update(node, seen));
    // Its pods need another node: those of a worker do not run on controllers, nor the control plane on workers.
    let can_drain = cluster.nodes.iter().any(|other| other.role == node.role && other.name != node.name);
    if restarts(node, seen) && !restarts_first(cluster, node, seen) {
        let steps = [Step::StopNode(name()), Step::CreateNode(name())].into_iter().chain(files);
        let reboot = rollout.desired.named.reboot.as_ref().filter(|reboot| reboot.node == node.name);
        // A machine that joined may neither list nodes nor evict pods.
        let drains = reboot.map_or(can_drain, |reboot| reboot.drains && cluster.joined.is_none());
        let drains = drains && !has_broken_programs(node, seen);
        return drained(&node.name, drains, steps.chain([Step::StartNode(name())]), seen);
    }
    // The programs first: the old ones may not understand the new files.
    let steps = update.map(|_| Step::UpdateNode(name())).into_iter().chain(files);
    drained(&node.name, can_drain && update == Some(Update::All), steps, seen)
}

/// Machines that joined take their programs from the first controller, which has the new ones by then.
fn joined(cluster: &Cluster, seen: &Observed) -> Vec<Phase> {
    let (Fact::Known(api), Some(first)) = (&seen.api, cluster.first_controller()) else { return Vec::new() };
    let phase = |(node, update): &(String, Option<Update>)| {
        let step = update.map(|_| Step::UpdateJoined { node: node.clone(), from: first.name.clone() });
        let steps = drained(node, *update == Some(Update::All), step, seen);
        Phase { id: PhaseId::Restart, steps, gate: vec![Check::NodeReady(node.clone())] }
    };
    // Nodes write the annotation that marks them as joined.
    let is_own = |name: &String| seen.nodes.contains_key(name) || seen.stale_nodes.contains_key(name);
    api.joined.iter().filter(|(name, _)| !is_own(name)).map(phase).collect()
}

/// Drains a node for some steps if `drains` is set. Also uncordons a node that an interrupted run has drained.
fn drained(node: &str, drains: bool, steps: impl IntoIterator<Item = Step>, seen: &Observed) -> Vec<Step> {
    let is_cordoned = matches!(&seen.api, Fact::Known(api) if api.cordoned.contains(node));
    let uncordon = (drains || is_cordoned).then(|| Step::Uncordon(node.into()));
    drains.then(|| Step::Drain(node.into())).into_iter().chain(steps).chain(uncordon).collect()
}

fn gate(cluster: &Cluster, node: &Node, seen: &Observed) -> Vec<Check> {
    let name = || node.name.clone();
    let restarts = restarts(node, seen) || update(node, seen).is_some();
    let mut gate = vec![Check::UnitsReady(name()), Check::NodeReady(name())];
    gate.extend((update(node, seen) == Some(Update::All)).then(|| Check::NodeUpdated(name())));
    if restarts && node.role == Role::Controller {
        gate.extend([Check::Member(name()), api_server_on(node)]);
    }
    if self::restarts(node, seen) && is_only_controller(cluster, &node.name) {
        // Until they run again, the API shows their workloads as they were.
        gate.extend(LEADER_ELECTED.map(|component| Check::Answers(component.into())));
    }
    gate.extend(restarts.then_some(Check::ApiServes));
    gate.retain(|check| can_hold(cluster, check));
    gate
}
