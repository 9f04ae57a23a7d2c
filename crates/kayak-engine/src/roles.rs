//! Refuses roles that the labels of the counted controllers do not allow, before anything changes.

use camino::Utf8Path;
use kayak_core::config::ControllerLabel;
use kayak_core::plan::{ApiSeen, Named, Observed, node_id};

use crate::asset_dir::{self, AssetDirError};
use crate::cluster::ClusterHandle;
use crate::remote::{self, RemoteError};

#[derive(Debug, thiserror::Error)]
pub enum RoleError {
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

/// Whether a user has removed or changed a label that kayak gives a node.
fn is_edited(api: &ApiSeen, node: &str, label: &ControllerLabel) -> bool {
    let (id, field) = (node_id(node), format!(".metadata.labels.{}", label.name));
    api.edits().any(|(edited, edits)| *edited == id && edits.iter().any(|edit| edit.change.field == field))
}
