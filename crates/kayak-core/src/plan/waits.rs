//! Leaves out waits for what a plan does not change.

use std::collections::BTreeSet;

use super::check::Check;
use super::phase::{Phase, Step};
use super::restart::is_only_controller;
use crate::cluster::Cluster;
use crate::render::node_files::is_of_units;

/// Returns the phases with something to do. A check that held before holds until a step may change it, and again when a
/// gate has waited for it.
pub(super) fn needed(cluster: &Cluster, held: &BTreeSet<Check>, phases: Vec<Phase>) -> Vec<Phase> {
    let (mut holding, mut needed) = (held.clone(), Vec::new());
    for mut phase in phases {
        for step in &phase.steps {
            holding.retain(|check| !may_change(cluster, step, check));
        }
        if phase.steps.is_empty() {
            phase.gate.retain(|check| !holding.contains(check));
        }
        holding.extend(phase.gate.iter().filter(|check| held.contains(check)).cloned());
        if !phase.steps.is_empty() || !phase.gate.is_empty() {
            needed.push(phase);
        }
    }
    needed
}

fn may_change(cluster: &Cluster, step: &Step, check: &Check) -> bool {
    match (step, check) {
        (Step::Apply(ids) | Step::Revert(ids), Check::RolledOut(id)) => ids.contains(id),
        // A kubelet that starts reports its pods as unready at first.
        (Step::WriteFiles { paths, .. }, Check::RolledOut(_)) => paths.iter().any(|path| is_of_units(path)),
        // DaemonSets change with the nodes.
        (
            Step::StartNode(_) | Step::UpdateNode(_) | Step::UpdateJoined { .. } | Step::RemoveNode(_),
            Check::RolledOut(_),
        ) => true,
        (Step::StopNode(node), _) => is_only_controller(cluster, node) || check.node() == Some(node),
        _ => false,
    }
}
