//! Lets the machine of a controller that joined manage the cluster, because its first machine is lost.

use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::plan::{PhaseId, Plan, Step};

use super::{OperationError, with_api};
use crate::cluster::{ClusterHandle, members};
use crate::reconcile::execute::Executor;
use crate::reconcile::remote;
use crate::store::asset_dir;

/// Returns the controllers that manage the cluster so far, if they are dead. With `machines`, there may be several.
pub async fn lost_managers(cluster: &ClusterHandle) -> Result<Vec<String>, OperationError> {
    if let Err(reason) = cluster.readyz().await {
        let others = members::joined(cluster).await?.into_keys().collect();
        return Err(OperationError::NoMajority { reason, others });
    }
    let managers = remote::managers(cluster).await?;
    for node in &managers {
        if remote::is_alive(cluster.client(), node).await? {
            return Err(OperationError::ManagerAlive(node.clone()));
        }
    }
    // Configured workers of `machines`: the cluster would reject them from now on.
    let joined = remote::recorded(cluster).await?;
    let mut others = remote::nodes(cluster.client(), &cluster.assets.cluster).await?;
    others.retain(|node| !joined.contains_key(node) && !managers.contains(node));
    if others.is_empty() { Ok(managers) } else { Err(OperationError::Unmanaged(others)) }
}

/// Removes the [`lost_managers`], and makes this machine's node a configured one. `up` does the rest.
pub async fn take_over(executor: &Executor<'_>, lost: &[String]) -> Result<(), OperationError> {
    let cluster = executor.cluster;
    let removals =
        lost.iter().flat_map(|node| [Step::RemoveMember, Step::ForgetNode].map(|it| it(node.clone())));
    let mut plan = Plan::of(PhaseId::Remove, removals);
    // As long as the agent counts as joined, it undoes changes of the node's other files.
    let nodes = cluster.assets.cluster.nodes.iter();
    let files = nodes.map(|it| Step::WriteFiles { node: it.name.clone(), paths: vec![NODE_CONFIG.into()] });
    let assets = Step::WriteAssets {
        issue: Vec::new(),
        paths: asset_dir::stale(executor.directory, &cluster.assets)?,
    };
    plan.phases
        .extend(Plan::of(PhaseId::Assets, [Step::TakeOver].into_iter().chain(files).chain([assets])).phases);
    Ok(executor.run(&plan, &with_api(cluster).await?).await?)
}
