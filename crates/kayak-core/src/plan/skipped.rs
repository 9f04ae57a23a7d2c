//! What a plan does not wait for.

use super::check::Check;
use super::desired::Desired;
use super::observed::{ObjectSeen, Observed, node_id};
use super::phase::Skipped;
use super::recover;
use crate::base::names::COREDNS;
use crate::cluster::{Cluster, Node};
use crate::config::add_on_names;
use crate::object::ObjectId;

pub(super) fn of(desired: &Desired<'_>, seen: &Observed, core: &[&Node]) -> Vec<Skipped> {
    if recover::stays(desired) {
        return core.first().map(|node| Skipped::TemporaryStays(node.name.clone())).into_iter().collect();
    }
    let network = desired.cluster.pod_network().is_none().then_some(Skipped::OwnPodNetwork);
    let named = |node: &&String| desired.named.removes(&node_id(node));
    let dead = seen.stale_nodes_down.iter().filter(|node| !named(node)).cloned().map(Skipped::DeadNode);
    let absent = absent_nodes(desired, seen).map(|id| Skipped::NotJoined(id.name.clone()));
    network.into_iter().chain(dead).chain(absent).collect()
}

/// Returns the Node objects of other machines that the API is not known to have. Applying one would create it, and its kubelet
/// would then reject its static pods.
pub(super) fn absent_nodes<'a>(
    desired: &'a Desired<'_>,
    seen: &'a Observed,
) -> impl Iterator<Item = &'a ObjectId> {
    let is_own = |id: &ObjectId| desired.cluster.nodes.iter().any(|node| node.name == id.name);
    let exists = |id: &ObjectId| {
        seen.api.known().is_ok_and(|api| matches!(api.objects.get(id), Some(ObjectSeen::Present { .. })))
    };
    desired.objects.iter().filter(move |id| id.kind == "Node" && !is_own(id) && !exists(id))
}

/// Whether a check can hold. Without a pod network, nodes do not become Ready and neither CoreDNS nor add-ons start.
pub(super) fn can_hold(cluster: &Cluster, check: &Check) -> bool {
    let needs_network = match check {
        Check::NodeReady(_) | Check::PodsRestarted(_) => true,
        Check::RolledOut(id) => id.name == COREDNS || add_on_names().contains(&id.name.as_str()),
        _ => false,
    };
    cluster.pod_network().is_some() || !needs_network
}
