//! Refuses roles that the labels of nodes do not allow, and unsafe changes of the label, before anything changes.

use camino::Utf8Path;
use kayak_core::config::ControllerLabel;
use kayak_core::plan::{ApiSeen, Named, Observed, Relabelling, node_id, relabelling};

use crate::cluster::ClusterHandle;
use crate::reconcile::remote::{self, RemoteError};
use crate::store::asset_dir::{self, AssetDirError};

#[derive(Debug, thiserror::Error)]
pub enum RoleError {
    #[error("controllers have the label `{current}`, and none has `{desired}`")]
    ForeignLabel { current: ControllerLabel, desired: ControllerLabel },
    #[error("`{label}` would make `{node}` a controller, which has that label already")]
    LabelInUse { label: ControllerLabel, node: String },
    #[error("{} joined with `--controller`, and may know another label than `{label}`", .nodes.join(", "))]
    LabelOfJoined { label: ControllerLabel, nodes: Vec<String> },
    #[error("`{0}` is demoted, and these assets would give it the keys of a controller")]
    Promotes(String),
    #[error("`{0}` is demoted, and could give itself the new label of controllers before the API guards it")]
    OtherLabel(String),
    #[error("`{0}` has lost the label of controllers, but one of the present controllers has to stay")]
    Last(String),
    #[error(transparent)]
    Assets(#[from] AssetDirError),
    #[error(transparent)]
    Api(#[from] RemoteError),
}

/// `directory` has the assets of the last run. The desired ones may be older, as in `kayak upgrade undo`.
pub(crate) async fn check(
    cluster: &ClusterHandle,
    directory: &Utf8Path,
    seen: &Observed,
    named: &Named,
) -> Result<(), RoleError> {
    check_label(cluster, seen).await?;
    let (desired, api) = (&cluster.assets.cluster, seen.api.known().ok());
    let label = &desired.config.controller_label;
    let mut controllers: Vec<_> = desired.controllers().map(|node| node.name.clone()).collect();
    controllers.retain(|node| !named.revert.iter().any(|name| node_id(node).is_called(name)));
    // The plan would wait for its API server. `resume` and `recover` start what they can.
    if let Some(api) = api.filter(|_| !named.keep_programs && named.recover.is_none())
        && let Some(node) = controllers.iter().find(|node| is_edited(api, node, label))
    {
        return Err(RoleError::Last(node.clone()));
    }
    let Some(kept) = asset_dir::read_cluster(directory)? else { return Ok(()) };
    let demoted = kept.demoted();
    if kept.config.controller_label != *label
        && let Some(node) = demoted.union(&desired.demoted()).next()
    {
        return Err(RoleError::OtherLabel(node.clone()));
    }
    controllers.retain(|node| demoted.contains(node));
    if api.is_some() && !controllers.is_empty() {
        let labelled = remote::labelled(cluster.client(), label).await?;
        controllers.retain(|node| !labelled.contains(node));
    }
    controllers.pop().map_or(Ok(()), |node| Err(RoleError::Promotes(node)))
}

/// Refuses a change of the controllers' label that would leave no node with it, or make other nodes controllers: those
/// would get the cluster's keys.
async fn check_label(cluster: &ClusterHandle, observed: &Observed) -> Result<(), RoleError> {
    let label = || cluster.assets.cluster.config.controller_label.clone();
    match relabelling(&label(), observed) {
        None => return Ok(()),
        Some(Relabelling::Impossible(current)) => {
            return Err(RoleError::ForeignLabel { current: current.clone(), desired: label() });
        }
        Some(Relabelling::AddFirst | Relabelling::RemoveLast) => {}
    }
    let mut others = remote::labelled(cluster.client(), &label()).await?;
    others.retain(|name| !cluster.assets.cluster.controllers().any(|node| node.name == *name));
    if let Some(node) = others.pop() {
        return Err(RoleError::LabelInUse { label: label(), node });
    }
    let mut joined = remote::recorded(cluster).await?;
    joined.retain(|_, record| record.may_control);
    if joined.is_empty() {
        return Ok(());
    }
    Err(RoleError::LabelOfJoined { label: label(), nodes: joined.into_keys().collect() })
}

/// Whether a user has removed or changed a label that kayak gives a node.
fn is_edited(api: &ApiSeen, node: &str, label: &ControllerLabel) -> bool {
    let (id, field) = (node_id(node), format!(".metadata.labels.{}", label.name));
    api.edits().any(|(edited, edits)| *edited == id && edits.iter().any(|edit| edit.change.field == field))
}
