//! Removes what is no longer in the configuration.

use super::check::Check;
use super::desired::Desired;
use super::observed::{Fact, Observed, node_id};
use super::phase::{Phase, PhaseId, Step};
use crate::base::names::{
    FLANNEL, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER, METRICS_API,
    MONITORING_ACCOUNT, NETWORK_POLICIES, STORAGE_CLASS, WORKERS_POLICY,
};
use crate::config::add_on_names;
use crate::object::ObjectId;

/// Removes what the user named: first the pods, while the kubelet can end them, then a controller's vote, then the
/// node, then its objects.
pub(super) fn phase(desired: &Desired<'_>, seen: &Observed) -> Phase {
    let named = |id: &ObjectId| desired.named.removes(id);
    let objects: Vec<_> = match &seen.api {
        Fact::Unknown(_) => Vec::new(),
        Fact::Known(_) => seen.stale_objects().into_iter().filter(named).collect(),
    };
    let nodes = || seen.stale_nodes.iter().filter(|(node, _)| objects.contains(&node_id(node)));
    let running = nodes().filter(|(node, _)| !seen.stale_nodes_down.contains(*node));
    let mut steps: Vec<_> = running.map(|(node, _)| Step::Drain(node.clone())).collect();
    for (node, &member) in nodes() {
        steps.extend(member.then(|| Step::RemoveMember(node.clone())));
        steps.push(Step::RemoveNode(node.clone()));
    }
    steps.extend(desired.named.recover.iter().flat_map(|it| &it.given_up).cloned().map(Step::RemoveNode));
    delete(steps, objects)
}

/// Deletes the objects of dead nodes that the user named. The control plane's pods tolerate dead nodes, so a rollout would
/// wait for ever for one that is scheduled there.
pub(super) fn forget_dead(desired: &Desired<'_>, seen: &Observed) -> Vec<Step> {
    let is_named = |node: &&String| desired.named.removes(&node_id(node));
    seen.stale_nodes_down.iter().filter(is_named).cloned().map(Step::ForgetNode).collect()
}

fn delete(mut steps: Vec<Step>, objects: Vec<ObjectId>) -> Phase {
    let gate = objects.iter().cloned().map(Check::Absent).collect();
    if !objects.is_empty() {
        steps.push(Step::Delete(objects));
    }
    Phase { id: PhaseId::Remove, steps, gate }
}

/// Whether an object is a Secret of format 1 with a component's private keys.
fn is_former_secret(id: &ObjectId) -> bool {
    const COMPONENTS: [&str; 5] =
        [KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, KUBE_PROXY, FLANNEL];
    id.kind == "Secret"
        && id.namespace.as_deref() == Some("kube-system")
        && COMPONENTS.contains(&id.name.as_str())
}

/// Whether an object has the name of a part that the configuration can disable.
pub fn is_optional(id: &ObjectId) -> bool {
    // Roles are called `kayak:NAME` or `kayak:NAME:PURPOSE`.
    let name = id.name.split(':').nth(1).unwrap_or(&id.name);
    let others = [METRICS_API, MONITORING_ACCOUNT, NETWORK_POLICIES, STORAGE_CLASS, WORKERS_POLICY];
    if is_of_users(id) {
        return id.kind == "ServiceAccount" && name == MONITORING_ACCOUNT;
    }
    !["Namespace", "Node"].contains(&id.kind.as_str())
        && (add_on_names().contains(&name) || others.contains(&name))
}

fn is_of_users(id: &ObjectId) -> bool {
    id.namespace.as_ref().is_some_and(|namespace| namespace != "kube-system")
}

/// Whether a stale object is deleted without `--remove`: a readable key, or a part of what the user has disabled.
pub fn is_pruned(id: &ObjectId) -> bool {
    is_former_secret(id) || is_optional(id)
}

/// Comes last, because pods of the former revision mount former Secrets until the new ones are ready.
pub(super) fn prune(seen: &Observed) -> Phase {
    let mut phase = delete(Vec::new(), seen.stale_objects().into_iter().filter(is_pruned).collect());
    // With a finalizer, any user could make `up` wait for ever.
    phase.gate.retain(|check| !matches!(check, Check::Absent(id) if is_of_users(id)));
    phase
}
