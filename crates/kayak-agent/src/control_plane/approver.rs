//! Decides on certificate requests, on controllers:
//!
//! - serving certificates of kubelets, which nothing in Kubernetes approves (`serving`);
//! - first client certificates of joining machines, by a stricter rule than Kubernetes' own (`bootstrap`);
//! - certificates and shared secrets for nodes that joined and become controllers (`controller`). Controllers that have
//!   etcd's CA sign these, too.
//!
//! Every controller's agent decides on every request. The second decision changes nothing.

mod bootstrap;
mod controller;
#[cfg(test)]
mod differential;
mod nodes;
mod queue;
mod request;
mod serving;
#[cfg(test)]
mod testing;

use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use kayak_core::base::names::{JOINED_CONFIG_MAP, NODES_CONFIG_MAP};
use kayak_core::join::records;
use kayak_core::node::Controller;
use kube::api::Api;

use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::mirror::{self, Data, Mirror};
use crate::runner::retry::keep;
use crate::status::StatusStore;
use nodes::ConfiguredNodes;
use queue::{Pending, Queue};

/// The pause before requests are decided on again after an API call failed.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);
const SUBJECT: &str = "approver";

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Approve,
    /// With the reason. The request is not decided on again.
    Deny(String),
    /// With the reason, a whole sentence.
    Wait(String),
}

#[derive(Debug, thiserror::Error)]
enum ApproverError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("the API does not accept the agent's certificate")]
    Unauthorized(#[source] ApiError),
}

pub(crate) async fn run(kubeconfig: String, controller: Controller, status_store: StatusStore) {
    let requests =
        Mirror::of::<CertificateSigningRequest>(&kubeconfig, Api::all, "", Pending::of, &status_store);
    // Not the addresses in the Node's status: its kubelet writes those, and could claim any.
    let nodes = [NODES_CONFIG_MAP, JOINED_CONFIG_MAP]
        .map(|name| mirror::config_map(&kubeconfig, name, &status_store));
    let follow = || follow(&kubeconfig, requests.clone(), nodes.clone(), &controller, &status_store);
    keep(&status_store, SUBJECT, "Certificate requests are not approved", follow).await;
}

async fn follow(
    kubeconfig: &str,
    mut requests: Mirror<Pending>,
    [mut configured, mut joined]: [Mirror<Data>; 2],
    controller: &Controller,
    status_store: &StatusStore,
) -> Result<Infallible, ApproverError> {
    let client = cluster::client(kubeconfig).await.map_err(ApproverError::Cluster)?;
    let mut queue = Queue::new(client, controller, status_store);
    loop {
        queue.update(requests.current().await);
        let known = ConfiguredNodes::read(configured.current().await.pop().unwrap_or_default());
        let recorded = records(&joined.current().await.pop().unwrap_or_default());
        let has_failed = queue.process(&known, &recorded).await.map_err(ApproverError::Unauthorized)?;
        status_store.resolved(SUBJECT);
        tokio::select! {
            () = requests.changed() => {}
            () = configured.changed() => {}
            () = joined.changed() => {}
            () = tokio::time::sleep(PAUSE_AFTER_FAILURE), if has_failed => {}
        }
    }
}
