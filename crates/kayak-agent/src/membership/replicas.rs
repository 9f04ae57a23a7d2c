//! Scales the controller manager and the scheduler to the number of controllers, where machines may join.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::Deployment;
use kayak_core::base::chain::chain;
use kayak_core::base::names::LEADER_ELECTED;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;

use crate::client::cluster::{self, ApiError, ClusterError};
use crate::network::load_balancer::Peers;
use crate::runner::retry::Retry;
use crate::status::StatusStore;

const SUBJECT: &str = "replicas";

#[derive(Debug, thiserror::Error)]
enum ReplicasError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to scale the Deployment `{name}`")]
    Scale {
        name: &'static str,
        #[source]
        source: ApiError,
    },
}

/// Every controller's agent does this, with the same result.
pub(crate) async fn run(kubeconfig: String, mut peers: watch::Receiver<Peers>, status_store: StatusStore) {
    let mut retry = Retry::new(&status_store);
    loop {
        let count = controllers(&peers.borrow_and_update());
        match set(&kubeconfig, count).await {
            Ok(()) => {
                status_store.resolved(SUBJECT);
                if peers.changed().await.is_err() {
                    return;
                }
            }
            Err(error) => {
                // Usual at the start: the Deployments may not exist yet.
                retry.report(SUBJECT, &format!("{}.", chain(&error)));
                retry.pause().await;
            }
        }
    }
}

/// Returns the number of controllers, this node included.
fn controllers(peers: &Peers) -> usize {
    peers.values().collect::<BTreeSet<_>>().len() + 1
}

async fn set(kubeconfig: &str, count: usize) -> Result<(), ReplicasError> {
    let client = cluster::client(kubeconfig).await.map_err(ReplicasError::Cluster)?;
    let deployments: Api<Deployment> = Api::namespaced(client, "kube-system");
    let mut scaled = Ok(());
    for name in LEADER_ELECTED {
        let failed = |source: kube::Error| ReplicasError::Scale { name, source: source.into() };
        scaled = scaled.and(scale(&deployments, name, count).await.map_err(failed));
    }
    scaled
}

async fn scale(deployments: &Api<Deployment>, name: &str, count: usize) -> Result<(), kube::Error> {
    let scale = deployments.get_scale(name).await?;
    let now = scale.spec.and_then(|spec| spec.replicas).and_then(|now| usize::try_from(now).ok());
    if now != Some(count) {
        let patch = Patch::Merge(json!({ "spec": { "replicas": count } }));
        deployments.patch_scale(name, &PatchParams::default(), &patch).await?;
        tracing::info!(name, count, "scaled to the number of controllers");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_with_two_addresses_counts_once() {
        let at = |address: &str, node: &str| (address.parse().unwrap(), node.to_owned());
        assert_eq!(controllers(&Peers::new()), 1);
        let two =
            [at("192.0.2.7:6443", "attic"), at("192.0.2.8:6443", "attic"), at("192.0.2.9:6443", "cellar")];
        assert_eq!(controllers(&two.into()), 3);
    }
}
