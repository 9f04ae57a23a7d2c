//! Publishes the addresses of this node's pods in the API.

use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::policy::Claim;
use kayak_system::pace::timeout;
use kube::api::{Api, Patch, PatchParams};
use tokio::sync::watch;
use tokio::time::error::Elapsed;

use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::raw::Raw;
use crate::runner::retry;
use crate::status::StatusStore;

const SUBJECT: &str = "addresses of pods";
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error(transparent)]
    Client(#[from] ClusterError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the API does not answer")]
    Late(#[from] Elapsed),
}

pub(super) async fn publish(claims: watch::Receiver<Vec<Claim>>, status_store: StatusStore) {
    let consequence = "Other nodes do not know the addresses of this node's new pods";
    retry::keep(&status_store, SUBJECT, consequence, || follow(claims.clone(), &status_store)).await;
}

async fn follow(
    mut claims: watch::Receiver<Vec<Claim>>,
    status_store: &StatusStore,
) -> Result<Infallible, ClaimError> {
    // The claims stay until the watch shows their effect.
    let mut sent = Vec::new();
    loop {
        let current = claims.borrow_and_update().clone();
        let new: Vec<_> = current.iter().filter(|claim| !sent.contains(*claim)).collect();
        if !new.is_empty() {
            let client = cluster::client(KUBELET_KUBECONFIG).await?;
            futures::future::try_join_all(new.into_iter().map(|claim| send(&client, claim))).await?;
        }
        sent = current;
        status_store.resolved(SUBJECT);
        if claims.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn send(client: &kube::Client, claim: &Claim) -> Result<(), ClaimError> {
    let pods = Api::<Raw<Pod>>::namespaced(client.clone(), &claim.namespace);
    let (parameters, patch) = (PatchParams::default(), Patch::Strategic(claim.patch()));
    match timeout(TIMEOUT, pods.patch_status(&claim.name, &parameters, &patch)).await?.map_err(ApiError::from)
    {
        // The pod was deleted.
        Ok(_) | Err(ApiError::Refused { code: 404, .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
