//! Refuses roles that the labels of the counted controllers do not allow, before anything changes.

use camino::Utf8Path;
use kayak_core::plan::{Named, Observed, node_id};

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
    let (label, field) = (
        &desired.config.controller_label,
        format!(".metadata.labels.{}", desired.config.controller_label.name),
    );
    let mut controllers: Vec<_> = desired.controllers().map(|node| node.name.clone()).collect();
    controllers.retain(|node| !named.revert.iter().any(|name| node_id(node).is_called(name)));

    // The plan would wait for its API server. `resume` and `recover` start what they can.
    let mut edits = api.iter().flat_map(|api| api.edits());
    let unlabelled = edits.find(|(id, edits)| {
        id.kind == "Node"
            && controllers.contains(&id.name)
            && edits.iter().any(|edit| edit.change.field == field)
    });
    if let Some((id, _)) = unlabelled.filter(|_| !named.keep_programs && named.recover.is_none()) {
        return Err(RoleError::Last(id.name.clone()));
    }

    let Some(kept) = asset_dir::read_cluster(directory)? else { return Ok(()) };
    let demoted = kept.demoted();
    if let Some(node) =
        demoted.union(&desired.demoted()).next().filter(|_| kept.config.controller_label != *label)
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
