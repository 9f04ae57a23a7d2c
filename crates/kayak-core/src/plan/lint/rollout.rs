//! Rules about changes of a running cluster.

use std::collections::BTreeSet;

use super::Violation;
use crate::base::names::KUBE_APISERVER;
use crate::base::version::minor;
use crate::plan::{ApiSeen, Check, Fact, Observed, Plan, Step};

fn is_of_etcd(path: &str) -> bool {
    path.ends_with("/manifests/etcd.yaml") || path.contains("/static/etcd/")
}

/// Members that restart together cost the majority, and a bad setting has to stop at the first.
pub(super) fn members(plan: &Plan, seen: &Observed) -> Vec<Violation> {
    let (mut found, mut stopped, mut changing) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for phase in &plan.phases {
        for step in &phase.steps {
            match step {
                Step::StopNode(node) => drop(stopped.insert(node)),
                Step::WriteFiles { node, paths } if paths.iter().any(|path| is_of_etcd(path)) => {
                    let runs = seen.holding.contains(&Check::Member(node.clone()));
                    if runs && !stopped.contains(node) {
                        changing.insert(node);
                        let others = changing.len() > 1;
                        found.extend(others.then(|| Violation::ChangesMembers { node: node.clone() }));
                    }
                }
                _ => {}
            }
        }
        changing.retain(|node| !phase.gate.contains(&Check::MemberUpdated((*node).clone())));
    }
    found
}

/// A drained node is uncordoned when it runs again, unless it is removed.
pub(super) fn drains(plan: &Plan) -> Vec<Violation> {
    let mut drained = BTreeSet::new();
    for step in plan.steps() {
        match step {
            Step::Drain(node) => drop(drained.insert(node)),
            Step::Uncordon(node) | Step::RemoveNode(node) => drop(drained.remove(node)),
            _ => {}
        }
    }
    drained.into_iter().map(|node| Violation::NodeStaysCordoned { node: node.clone() }).collect()
}

/// Running nodes need the images before anything refers to them. Created nodes get them.
pub(super) fn images(plan: &Plan, seen: &Observed) -> Vec<Violation> {
    let lacking = seen.nodes.iter().filter(|(_, node)| !node.missing_images.is_empty());
    let mut lacking: BTreeSet<&String> = lacking.map(|(name, _)| name).collect();
    let mut found: BTreeSet<&String> = BTreeSet::new();
    for step in plan.steps() {
        match step {
            Step::LoadImages { node, .. } | Step::CreateNode(node) => drop(lacking.remove(node)),
            Step::WriteFiles { node, paths } if paths.iter().any(|path| is_of_etcd(path)) => {
                found.extend(lacking.get(node));
            }
            Step::PlaceTemporary(node) => found.extend(lacking.get(node)),
            Step::Apply(ids) | Step::Revert(ids) if ids.iter().any(|id| id.api_version == "apps/v1") => {
                found.extend(&lacking);
            }
            _ => {}
        }
    }
    found.into_iter().map(|node| Violation::LacksImages { node: node.clone() }).collect()
}

/// Kubernetes supports upgrades by one minor version, and no kubelet that is newer than an API server.
pub(super) fn versions(plan: &Plan, seen: &Observed) -> Vec<Violation> {
    let Fact::Known(ApiSeen { versions: Some([from, to]), .. }) = &seen.api else { return Vec::new() };
    let (Some(old), Some(new)) = (minor(from), minor(to)) else { return Vec::new() };
    if new.0 != old.0 || new.1 > old.1 + 1 {
        return vec![Violation::SkipsVersion { from: from.clone(), to: to.clone() }];
    }
    // A temporary API server has the new version, and the old ones end before it starts.
    let is_temporary = |step: &Step| matches!(step, Step::PlaceTemporary(_));
    if new <= old || plan.steps().any(is_temporary) {
        return Vec::new();
    }
    let is_api_server = |check: &Check| matches!(check, Check::RolledOut(id) if id.name == KUBE_APISERVER);
    let before = plan.phases.iter().take_while(|phase| !phase.gate.iter().any(is_api_server));
    let early = before.flat_map(|phase| &phase.steps).filter_map(|step| match step {
        Step::StartNode(node) | Step::UpdateNode(node) | Step::UpdateJoined { node, .. } => {
            Some(Violation::NewKubelet { node: node.clone(), version: to.clone() })
        }
        _ => None,
    });
    early.collect()
}
