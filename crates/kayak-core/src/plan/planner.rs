//! Computes the plan, one function per phase.

use std::collections::BTreeSet;

use super::check::Check;
use super::desired::Desired;
use super::observed::{ContainerState, Fact, NodeSeen, ObjectSeen, Observed, node_id};
use super::phase::{Phase, PhaseId, Plan, Step};
use super::restart::{self, restarts_alone, restarts_first};
use super::rollout::{Rollout, Turn};
use super::skipped::{self, can_hold};
use super::{label, recover, remove, role, waits};
use crate::base::names::{
    INVITATION_CONFIG_MAP, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, TEMPORARY_PREFIX,
};
use crate::cluster::{Cluster, Node};
use crate::object::ObjectId;
use crate::pki::RotationStep;

const CONTROL_PLANE: [&str; 3] = [KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER];

/// Returns the plan from the observed to the desired state.
pub fn plan(desired: &Desired<'_>, seen: &Observed) -> Plan {
    let seen = &*restart::with_reboot(desired, recover::lasting(desired, seen));
    let core = core(desired, seen);
    let temporary = needs_temporary(desired, seen, &core);
    let new_nodes = new_nodes(desired, seen, &core);
    let later: BTreeSet<_> =
        new_nodes.iter().map(|node| node_id(&node.name)).chain(label::losing(desired, seen)).collect();
    let rollout = Rollout { desired, seen, temporary };
    let (inject, parts) = inject(rollout, &later);
    let (passed_on, workloads): (Vec<_>, Vec<_>) =
        parts.into_iter().partition(|id| id.name == INVITATION_CONFIG_MAP);
    let starting = starting(rollout, &core);
    let (join, remove) = (join(rollout, &starting), remove::phase(desired, seen));
    let (rollouts, mut restarts) = (rollout.phases(&workloads, &starting), restart::phases(rollout));
    let mut nodes = recover::nodes(desired, seen).unwrap_or_else(|| nodes(rollout, &core));
    let mut temporary_plane = temporary_plane(desired, &core, temporary);
    let before_inject = if temporary { &mut temporary_plane } else { &mut nodes };
    before_inject.gate.extend(unregistered(desired, seen, &core));
    let mut phases = vec![assets(seen), images(seen), nodes, temporary_plane, inject];
    if rollout.is_downgrade() {
        phases.extend(restarts.drain(..).map(|phase| Phase { id: PhaseId::Rollout, ..phase }));
    }
    phases.extend(rollouts);
    phases.extend(role::phases(rollout, &core));
    let mut self_hosted = self_hosted(desired);
    if later.is_empty() && temporary_hosts(seen, &core, temporary).next().is_some() {
        self_hosted.gate.extend(unfinished_rollouts(desired, seen));
    }
    phases.extend([
        join,
        self_hosted,
        hand_over(desired, seen, &core, temporary, &new_nodes),
        roles(later),
        pivot(seen, &core, temporary),
    ]);
    phases.extend(restarts);
    let steps = Step::apply(passed_on).into_iter().collect();
    phases.push(Phase { id: PhaseId::PassOn, steps, gate: Vec::new() });
    let verify = verify(desired, seen, &phases);
    phases.extend([remove, verify, remove::prune(seen), recover::bind_volumes(desired)]);
    rotate(desired, &mut phases);
    phases.retain(|phase| !recover::stays(desired) || phase.id <= PhaseId::Temporary);
    // Such a recovery replaces everything that was observed.
    let held = if recover::etcd(desired).is_some() { &BTreeSet::new() } else { &seen.holding };
    let phases = waits::needed(desired.cluster, held, phases);
    let skipped = if phases.is_empty() { Vec::new() } else { skipped::of(desired, seen, &core) };
    Plan { phases, skipped }
}

/// The controllers that have the cluster's state, or else the first one, which starts a new cluster. The API needs a
/// majority of them. The temporary control plane runs on the first.
fn core<'a>(desired: &Desired<'a>, seen: &Observed) -> Vec<&'a Node> {
    let cluster = desired.cluster;
    if let Some((node, _)) = recover::etcd(desired) {
        return vec![node];
    }
    let members: Vec<_> = cluster.controllers().filter(|node| is_member(node, seen)).collect();
    if members.is_empty() { cluster.first_controller().into_iter().collect() } else { members }
}

fn is_member(node: &Node, seen: &Observed) -> bool {
    seen.nodes.get(&node.name).is_some_and(|node| node.member)
}

/// Without a control plane of its own the cluster needs a temporary one: if the API cannot be reached, if it lacks
/// the control plane's workloads, or if its only controller restarts. Beside a control plane that was only out of
/// reach a temporary one does no damage, since every instance has its own address. Nodes with checkpoints restore the
/// control plane themselves.
fn needs_temporary(desired: &Desired<'_>, seen: &Observed, core: &[&Node]) -> bool {
    if desired.named.recover.is_some() {
        return true;
    }
    let has_checkpoints = |node: &&Node| seen.nodes.get(&node.name).is_some_and(|node| node.checkpoints);
    if may_hold_state(desired.cluster) || core.iter().any(has_checkpoints) {
        return false;
    }
    match &seen.api {
        Fact::Unknown(_) => true,
        Fact::Known(api) => {
            let is_missing = |id: &ObjectId| {
                is_control_plane(id)
                    && api.objects.get(id).is_none_or(|object| *object == ObjectSeen::Missing)
            };
            let restarts = |node| restarts_alone(desired.cluster, node, seen);
            desired.objects.iter().any(is_missing) || desired.cluster.controllers().any(restarts)
        }
    }
}

/// Whether this machine's node may become a controller of another machine's cluster. It starts without waiting for
/// the API: after a power loss the API may need this node.
fn may_hold_state(cluster: &Cluster) -> bool {
    cluster.joined.as_ref().is_some_and(|joined| joined.may_control)
}

/// Whether an object is a workload of the control plane.
pub fn is_control_plane(id: &ObjectId) -> bool {
    id.api_version == "apps/v1" && CONTROL_PLANE.contains(&id.name.as_str())
}

fn assets(seen: &Observed) -> Phase {
    let issue: Vec<_> = seen.assets.issue.keys().cloned().collect();
    let paths = seen.assets.stale.clone();
    let is_current = issue.is_empty() && paths.is_empty();
    let steps = if is_current { Vec::new() } else { vec![Step::WriteAssets { issue, paths }] };
    Phase { id: PhaseId::Assets, steps, gate: Vec::new() }
}

/// Records the step of a rotation before the first key is written, and when the cluster has followed it.
fn rotate(desired: &Desired<'_>, phases: &mut Vec<Phase>) {
    let Some(step) = desired.named.rotation else { return };
    let phase = |steps, gate| Phase { id: PhaseId::Assets, steps, gate };
    let drops = step == RotationStep::Drop;
    let begin = [Step::RecordRotation { step, is_done: false }].into_iter();
    phases[0].steps.splice(..0, begin.chain(drops.then_some(Step::EncryptSecrets)));
    phases.insert(0, phase(Vec::new(), drops.then_some(Check::ApiServes).into_iter().collect()));
    phases.push(phase(vec![Step::RecordRotation { step, is_done: true }], Vec::new()));
}

/// Nodes that are about to restart get them too: the workloads are applied before.
fn images(seen: &Observed) -> Phase {
    let lacking = seen.nodes.iter().filter(|(_, node)| !node.missing_images.is_empty());
    let load = |(name, node): (&String, &NodeSeen)| Step::LoadImages {
        node: name.clone(),
        images: node.missing_images.clone(),
    };
    Phase { id: PhaseId::Images, steps: lacking.map(load).collect(), gate: Vec::new() }
}

fn nodes(rollout: Rollout<'_>, core: &[&Node]) -> Phase {
    let Rollout { desired: &Desired { cluster, .. }, seen, temporary } = rollout;
    let mut steps = Vec::new();
    let starts = |node: &Node| seen.is_down(&node.name) || restarts_first(cluster, node, seen);
    let runs = seen.nodes.values().any(|n| n.container == ContainerState::Running);
    // Reloading the machine's firewall removes the cluster's rules.
    if cluster.nodes.iter().any(starts) || (runs && !seen.guarded) {
        steps.push(Step::PrepareNetwork);
    }
    // Running nodes learn of new nodes before those join.
    for node in cluster.nodes.iter().filter(|node| !seen.is_down(&node.name) && !core.contains(node)) {
        steps.extend(rollout.files(node, Turn::First));
    }
    let is_new = !cluster.controllers().any(|node| is_member(node, seen));
    let leaving = cluster.nodes.iter().filter(|node| role::still_votes(rollout, node));
    for node in core.iter().copied().chain(leaving) {
        if restarts_first(cluster, node, seen) {
            steps.push(Step::StopNode(node.name.clone()));
        }
        // A stopped container may be the rest of an interrupted run.
        if starts(node) {
            steps.push(Step::CreateNode(node.name.clone()));
        }
        if is_new {
            steps.push(Step::Bootstrap(node.name.clone()));
        }
        steps.extend(rollout.files(node, Turn::First));
        if starts(node) {
            steps.push(Step::StartNode(node.name.clone()));
        }
    }
    let mut gate: Vec<_> = core.iter().map(|n| Check::UnitsReady(n.name.clone())).collect();
    // Skip this gate when a temporary control plane follows, or when the API itself may need this node.
    gate.extend((!temporary && !may_hold_state(cluster)).then_some(Check::ApiServes));
    Phase { id: PhaseId::Nodes, steps, gate }
}

/// Nodes without the cluster's state start once the API answers: a kubelet that finds none retries less and less
/// often.
fn starting<'a>(rollout: Rollout<'a>, core: &[&Node]) -> Vec<&'a Node> {
    let Rollout { desired, seen, .. } = rollout;
    let starts = |node: &Node| {
        seen.is_down(&node.name) || recover::resets(desired, node) || role::changes(rollout, node)
    };
    desired.cluster.nodes.iter().filter(|node| starts(node) && !core.contains(node)).collect()
}

fn join(rollout: Rollout<'_>, starting: &[&Node]) -> Phase {
    let steps = starting.iter().flat_map(|node| {
        let name = || node.name.clone();
        let files = Step::write_files(node, rollout.seen);
        let uncordon = role::is_drained(rollout, node).then(|| Step::Uncordon(name()));
        [Step::CreateNode(name())].into_iter().chain(files).chain([Step::StartNode(name())]).chain(uncordon)
    });
    Phase { id: PhaseId::Join, steps: steps.collect(), gate: Vec::new() }
}

fn temporary_plane(desired: &Desired<'_>, core: &[&Node], needed: bool) -> Phase {
    let host = core.first().filter(|_| needed);
    let steps = host.map(|n| Step::PlaceTemporary(n.name.clone())).into_iter().collect();
    // In a recovery the API may answer from the control plane that is to be replaced.
    let serves = host.filter(|_| desired.named.recover.is_some());
    let serves = serves.map(|node| Check::TemporaryServes(node.name.clone()));
    let gate = serves.into_iter().chain(needed.then_some(Check::ApiServes)).collect();
    Phase { id: PhaseId::Temporary, steps, gate }
}

/// Nodes that the API does not list yet. Their objects are applied only after their kubelets registered them: a
/// kubelet rejects its static pods, etcd's among them, if the Node object exists without a capacity.
fn new_nodes<'a>(desired: &Desired<'a>, seen: &Observed, core: &[&Node]) -> Vec<&'a Node> {
    let is_listed = |node: &Node| match &seen.api {
        Fact::Unknown(_) => false,
        Fact::Known(api) => {
            matches!(api.objects.get(&node_id(&node.name)), Some(ObjectSeen::Present { .. }))
        }
    };
    // A machine that joined does not apply its own Node object.
    let is_ours = |node: &Node| desired.objects.contains(&node_id(&node.name));
    let nodes = desired.cluster.nodes.iter();
    nodes.filter(|node| !core.contains(node) && is_ours(node) && !is_listed(node)).collect()
}

/// Returns gates for running controllers whose Node objects were deleted. Their agents restart the kubelets, which register
/// the nodes again.
fn unregistered(desired: &Desired<'_>, seen: &Observed, core: &[&Node]) -> Vec<Check> {
    let Fact::Known(api) = &seen.api else { return Vec::new() };
    let runs_on = |node: &Node| {
        !(seen.is_down(&node.name)
            || restarts_first(desired.cluster, node, seen)
            || recover::resets(desired, node))
    };
    let is_missing = |node: &Node| api.objects.get(&node_id(&node.name)) == Some(&ObjectSeen::Missing);
    let nodes = core.iter().filter(|node| runs_on(node) && is_missing(node));
    nodes.map(|node| Check::Registered(node.name.clone())).collect()
}

/// Applies all objects of a new control plane at once. Of a running one, also returns the parts that follow one after another.
fn inject(rollout: Rollout<'_>, later: &BTreeSet<ObjectId>) -> (Phase, Vec<ObjectId>) {
    let Rollout { desired, seen, .. } = rollout;
    let (mut apply, mut revert) = (Vec::new(), Vec::new());
    let absent: Vec<_> = skipped::absent_nodes(desired, seen).collect();
    for id in desired.objects.iter().filter(|id| !later.contains(id) && !absent.contains(id)) {
        let object = match &seen.api {
            Fact::Unknown(_) => None,
            Fact::Known(api) => api.objects.get(id),
        };
        let named = desired.named.revert.iter().any(|name| id.is_called(name));
        match object {
            // Without an API nobody knows whether the object was edited.
            None if named => revert.push(id.clone()),
            None | Some(ObjectSeen::Missing) => apply.push(id.clone()),
            Some(ObjectSeen::Present { edits, .. }) if named && !edits.is_empty() => revert.push(id.clone()),
            Some(ObjectSeen::Present { changes, .. }) if !changes.is_empty() => apply.push(id.clone()),
            Some(ObjectSeen::Present { .. }) => {}
        }
    }
    let parts = rollout.take(&mut apply);
    let revert = (!revert.is_empty()).then_some(Step::Revert(revert));
    let dead = if parts.is_empty() { Vec::new() } else { remove::forget_dead(desired, seen) };
    let steps = recover::forget_nodes(desired).chain(dead).chain(Step::apply(apply)).chain(revert).collect();
    (Phase { id: PhaseId::Inject, steps, gate: Vec::new() }, parts)
}

/// One instance on any controller is enough here. Complete rollouts need nodes that are still joining.
fn answers<'a>(
    desired: &'a Desired<'_>,
    which: impl Fn(&str) -> bool + 'a,
) -> impl Iterator<Item = Check> + 'a {
    let own = desired.objects.iter().filter(move |id| is_control_plane(id) && which(&id.name));
    own.map(|id| Check::Answers(id.name.clone()))
}

fn self_hosted(desired: &Desired<'_>) -> Phase {
    let gate = answers(desired, |name| name != KUBE_APISERVER).collect();
    Phase { id: PhaseId::SelfHosted, steps: Vec::new(), gate }
}

/// An instance that answers although its workload is not rolled out may belong to a deleted workload, and end after the
/// hand-over. Returns gates for such rollouts, unless they may have to wait for a dead node.
fn unfinished_rollouts(desired: &Desired<'_>, seen: &Observed) -> Vec<Check> {
    if desired.named.recover.is_some() || !seen.stale_nodes.is_empty() {
        return Vec::new();
    }
    let answers =
        |id: &&ObjectId| is_control_plane(id) && seen.holding.contains(&Check::Answers(id.name.clone()));
    let rollouts = desired.objects.iter().filter(answers).cloned().map(Check::RolledOut);
    rollouts.filter(|check| !seen.holding.contains(check)).collect()
}

/// The new controller manager and scheduler take the lead while the new API server, the slowest component, still
/// starts.
fn hand_over(
    desired: &Desired<'_>,
    seen: &Observed,
    core: &[&Node],
    placed: bool,
    new_nodes: &[&Node],
) -> Phase {
    let mut gate: Vec<_> = answers(desired, |name| name == KUBE_APISERVER).collect();
    let hosts: Vec<_> = temporary_hosts(seen, core, placed).collect();
    let first = core.first().map(|node| &node.name);
    let replaced = core.iter().filter(|node| first == Some(&node.name) || hosts.contains(&node.name));
    gate.extend(replaced.map(|node| api_server_on(node)));
    gate.extend(new_nodes.iter().map(|node| Check::Registered(node.name.clone())));
    Phase { id: PhaseId::HandOver, steps: hosts.into_iter().map(Step::HandOver).collect(), gate }
}

/// The nodes with files of a temporary control plane.
fn temporary_hosts<'a>(
    seen: &'a Observed,
    core: &'a [&Node],
    placed: bool,
) -> impl Iterator<Item = String> + 'a {
    let host = core.first().filter(|_| placed).map(|n| &n.name);
    let has = move |name: &&String| seen.nodes.get(*name).is_some_and(|n| n.temporary) || host == Some(*name);
    core.iter().map(|n| &n.name).filter(has).cloned()
}

fn roles(later: BTreeSet<ObjectId>) -> Phase {
    let steps = Step::apply(later.into_iter().collect()).into_iter().collect();
    Phase { id: PhaseId::Roles, steps, gate: Vec::new() }
}

pub(super) fn api_server_on(node: &Node) -> Check {
    Check::SelfHostedInstance { node: node.name.clone(), component: KUBE_APISERVER.into() }
}

fn pivot(seen: &Observed, core: &[&Node], placed: bool) -> Phase {
    let mut gate: Vec<_> = core.iter().map(|n| Check::TemporaryGone(n.name.clone())).collect();
    gate.extend(core.iter().flat_map(|n| temporary_mirrors(&n.name)).map(Check::Absent));
    gate.push(Check::ApiServes);
    let steps = temporary_hosts(seen, core, placed).map(Step::RemoveTemporary).collect();
    Phase { id: PhaseId::Pivot, steps, gate }
}

/// The mirror pods of a node's temporary control plane. The kubelet deletes them a moment after the pods have ended.
pub fn temporary_mirrors(node: &str) -> impl Iterator<Item = ObjectId> {
    CONTROL_PLANE.iter().map(move |component| {
        ObjectId::in_system("v1", "Pod", format!("{TEMPORARY_PREFIX}{component}-{node}"))
    })
}

fn verify(desired: &Desired<'_>, seen: &Observed, before: &[Phase]) -> Phase {
    let cluster = desired.cluster;
    let each = |check: fn(String) -> Check| cluster.nodes.iter().map(move |n| check(n.name.clone()));
    let mut gate: Vec<_> = each(Check::UnitsReady).chain(each(Check::NodeReady)).collect();
    gate.extend(cluster.controllers().map(|n| Check::Member(n.name.clone())));
    gate.extend(cluster.controllers().map(api_server_on));
    gate.extend(cluster.controllers().map(|n| Check::CheckpointsIdle(n.name.clone())));
    let workloads = desired.objects.iter().filter(|id| id.api_version == "apps/v1");
    gate.extend(workloads.cloned().map(Check::RolledOut));
    // A machine that joined has no workloads, and may not list pods.
    if cluster.joined.is_none() && may_show_former_pods(desired, seen, before) {
        gate.extend(each(Check::PodsRestarted));
    }
    gate.retain(|check| can_hold(cluster, check));
    Phase { id: PhaseId::Verify, steps: Vec::new(), gate }
}

/// Whether the API may show pods as they were before a restart. That concerns all nodes: others may have started by
/// themselves, and their kubelets still wait for the API.
fn may_show_former_pods(desired: &Desired<'_>, seen: &Observed, phases: &[Phase]) -> bool {
    let has_run = seen.nodes.values().any(|node| node.container != ContainerState::Absent);
    let starts = phases.iter().flat_map(|phase| &phase.steps).any(|step| matches!(step, Step::StartNode(_)));
    recover::etcd(desired).is_some() || (has_run && (starts || seen.api.known().is_err()))
}
