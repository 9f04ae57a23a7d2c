//! Returns a cluster to a backup by two plans: promoted controllers leave etcd, then a recovery replaces its data.

use kayak_core::plan::{Named, PhaseId, Plan, Recover, Step};
use kayak_core::render::access;

use super::{OperationError, with_api};
use crate::cluster::{ClusterHandle, members};
use crate::reconcile::execute::Executor;

/// Returns the options of the second plan. The cluster keeps its configuration, whichever the backup has.
pub fn named(recover: Recover) -> Named {
    let revert = [access::configuration().to_string()].into();
    Named { recover: Some(recover), revert, ..Named::keeping_programs() }
}

/// Returns the controllers that a label has promoted. Only their agents can delete their data, while etcd answers.
pub async fn promoted(cluster: &ClusterHandle, etcd_answers: bool) -> Result<Vec<String>, OperationError> {
    let nodes: Vec<_> = members::joined(cluster).await?.into_keys().chain(cluster.promoted.clone()).collect();
    if etcd_answers || nodes.is_empty() { Ok(nodes) } else { Err(OperationError::KeepData(nodes)) }
}

/// Executes the first plan.
pub async fn demote(executor: &Executor<'_>, promoted: &[String]) -> Result<(), OperationError> {
    if promoted.is_empty() {
        return Ok(());
    }
    let plan = Plan::of(PhaseId::Rollout, promoted.iter().cloned().map(Step::Demote));
    Ok(executor.run(&plan, &with_api(executor.cluster).await?).await?)
}
