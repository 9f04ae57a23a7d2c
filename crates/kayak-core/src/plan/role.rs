//! Controllers of the configuration that are demoted, or promoted again. They restart, so that no process keeps a key.

use super::check::Check;
use super::phase::{Phase, PhaseId, Step};
use super::recover;
use super::rollout::Rollout;
use crate::base::names::LEADER_ELECTED;
use crate::cluster::{Node, Role};

/// Whether a node gets all files of another role at once, while it is stopped. A new or recovered etcd has no member to remove.
pub(super) fn changes(Rollout { desired, seen, .. }: Rollout<'_>, node: &Node) -> bool {
    seen.nodes.get(&node.name).is_some_and(|node| node.changes_role)
        && seen.nodes.values().any(|node| node.member)
        && recover::etcd(desired).is_none()
}

/// Whether a demoted node still has a vote. It starts with the controllers, whose majority may need it.
pub(super) fn still_votes(rollout: Rollout<'_>, node: &Node) -> bool {
    let is_member = rollout.seen.nodes.get(&node.name).is_some_and(|node| node.member);
    node.role == Role::Worker && is_member && changes(rollout, node)
}

/// Whether a node is drained for its demotion: its kubelet must work, and its pods need another worker.
pub(super) fn is_drained(rollout: Rollout<'_>, node: &Node) -> bool {
    let is_other = |other: &Node| other.role == Role::Worker && !changes(rollout, other);
    let works = rollout.seen.holding.contains(&Check::UnitsReady(node.name.clone()));
    still_votes(rollout, node) && works && rollout.desired.cluster.nodes.iter().any(is_other)
}

/// Stops the nodes that change, one after another; they start again with new nodes. A demoted one leaves etcd first, while
/// the `members` that stay and those that leave after it work.
pub(super) fn phases(rollout: Rollout<'_>, members: &[&Node]) -> Vec<Phase> {
    let phase = |steps, gate| Phase { id: PhaseId::Rollout, steps, gate };
    let nodes: Vec<_> = rollout.desired.cluster.nodes.iter().filter(|node| changes(rollout, node)).collect();
    let mut phases = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        let name = || node.name.clone();
        let runs = !rollout.seen.is_down(&node.name) || still_votes(rollout, node);
        let mut steps: Vec<_> = runs.then(|| Step::StopNode(name())).into_iter().collect();
        if node.role == Role::Worker {
            let later = nodes[at + 1..].iter().filter(|other| still_votes(rollout, other));
            let voters = members.iter().chain(later).map(|other| Check::Member(other.name.clone()));
            phases.push(phase(Vec::new(), voters.collect()));
            let drain = is_drained(rollout, node).then(|| Step::Drain(name()));
            steps.splice(
                ..0,
                drain.into_iter().chain([Step::DeleteInstances(name()), Step::RemoveMember(name())]),
            );
        }
        let answers = LEADER_ELECTED.map(|component| Check::Answers(component.into()));
        phases.push(phase(steps, answers.into_iter().chain([Check::ApiServes]).collect()));
    }
    phases
}
