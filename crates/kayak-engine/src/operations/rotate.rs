//! Makes the next step of replacing all keys, by two plans: the cluster follows the step before, then it gets the new keys.

use camino::Utf8Path;
use kayak_core::config::Config;
use kayak_core::pki::{Rotation, RotationStep};
use kayak_core::plan::Named;
use time::OffsetDateTime;

use super::OperationError;
use crate::cluster::ClusterHandle;
use crate::reconcile::remote;
use crate::store::keystore;

/// Refuses clusters with CAs or controllers that kayak cannot change from here.
pub async fn require_rotatable(cluster: &ClusterHandle, config: &Config) -> Result<(), OperationError> {
    let (pki, label) = (&config.pki, &config.controller_label);
    if [&pki.kubernetes_ca, &pki.etcd_ca, &pki.front_proxy_ca].into_iter().any(Option::is_some) {
        return Err(OperationError::OwnCas);
    }
    let mut nodes = remote::labelled(cluster.client(), label).await?;
    nodes.retain(|node| !cluster.is_configured_controller(node));
    if nodes.is_empty() { Ok(()) } else { Err(OperationError::Promoted { nodes, label: label.name.clone() }) }
}

/// `reconcile` renders the assets, with the keys of [`keystore::rotate`] for [`Named::rotation`], and runs the control loop.
/// Returns the step, unless phases were left out.
pub async fn next_step<E: From<OperationError>>(
    cluster: &ClusterHandle,
    directory: &Utf8Path,
    waits_for_clients: bool,
    reconcile: impl AsyncFn(Named) -> Result<bool, E>,
) -> Result<Option<RotationStep>, E> {
    let recorded = keystore::recorded_rotation(directory).map_err(OperationError::File)?;
    let (step, seconds) = Rotation::next(recorded, OffsetDateTime::now_utc().unix_timestamp());
    if seconds > 0 && waits_for_clients {
        return Err(OperationError::TooSoon { minutes: seconds / 60 + 1 }.into());
    }
    if recorded.is_none_or(|recorded| recorded.done.is_some()) {
        if !reconcile(Named::default()).await? {
            return Ok(None);
        }
        if step != RotationStep::Trust {
            require_followed(cluster, directory).await?;
        }
    }
    Ok(reconcile(Named { rotation: Some(step), ..Named::default() }).await?.then_some(step))
}

/// Refuses the next step while nodes of other machines would be locked out by it.
async fn require_followed(cluster: &ClusterHandle, directory: &Utf8Path) -> Result<(), OperationError> {
    let missing = remote::not_following(cluster, &fs_err::read(directory.join("tls/ca.crt"))?).await?;
    if missing.is_empty() { Ok(()) } else { Err(OperationError::NotFollowed(missing)) }
}
