//! Rules about the order of steps that replace data or keys: what an interruption between any two must not leave.

use super::Violation;
use crate::pki::RotationStep;
use crate::plan::{Observed, Plan, Step};

pub(super) fn check(plan: &Plan, seen: &Observed) -> Vec<Violation> {
    let (steps, mut found) = (plan.steps().collect::<Vec<_>>(), Vec::new());
    for (at, &step) in steps.iter().enumerate() {
        let before = &steps[..at];
        if let Step::Order { node, .. } | Step::GiveVolumes { node, .. } = step {
            let is_down = seen.nodes.contains_key(node) && seen.is_down(node);
            if !is_down && !before.contains(&&Step::StopNode(node.clone())) {
                found.push(Violation::OrdersRunning { node: node.clone() });
            }
        }
        let missing = steps.iter().filter_map(|other| needed(step, other)).find(|it| !before.contains(&it));
        found.extend(missing.map(|it| Violation::TooEarly { step: step.to_string(), needs: it.to_string() }));
    }
    found
}

/// Returns what has to precede `step` in a plan that has the `other` step.
fn needed(step: &Step, other: &Step) -> Option<Step> {
    match (step, other) {
        // A copy may not fit on the disk, and no order can be taken back.
        (Step::Order { .. }, Step::GiveEtcdData { .. } | Step::GiveVolumes { .. })
        | (Step::CreateVolumes, Step::MoveVolumes { .. })
        // The former managers are found by the invitation, and two machines must not take the cluster over.
        | (Step::TakeOver, Step::ForgetNode(_))
        | (Step::WriteFiles { .. } | Step::WriteAssets { .. }, Step::TakeOver) => Some(other.clone()),
        // Nobody would remove the member of a forgotten node.
        (Step::ForgetNode(node), Step::TakeOver) => Some(Step::RemoveMember(node.clone())),
        // An empty volume must not take the place of one that the backup has.
        (Step::CreateVolumes, Step::GiveVolumes { node, .. }) => Some(Step::CheckVolumes(node.clone())),
        // Without the old key, Secrets that it has encrypted are lost.
        (Step::WriteAssets { .. }, Step::RecordRotation { step: RotationStep::Drop, is_done: true }) => {
            Some(Step::EncryptSecrets)
        }
        // Otherwise the next run would begin the next step, or none.
        (Step::WriteAssets { .. }, &Step::RecordRotation { step, .. }) => {
            Some(Step::RecordRotation { step, is_done: false })
        }
        (Step::RecordRotation { is_done: true, .. }, _) if step != other => Some(other.clone()),
        _ => None,
    }
}
