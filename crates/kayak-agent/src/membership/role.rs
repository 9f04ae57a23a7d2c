//! Promotes a worker that may control to a controller when it gets the label, and demotes it when it loses the label.
//!
//! Every step can be interrupted, and is then repeated.

pub(crate) mod authority;
mod change;
mod credentials;
mod request;

use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kayak_core::base::chain::chain;
use kayak_core::base::names::{SHARED_SECRETS_CONFIG_MAP, SHARED_SECRETS_KEY};
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::node::{Candidate, NodeConfig};
use kube::api::{Api, PostParams};
use serde_json::json;
use tokio::time::sleep;

use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::mirror::{self, Data, Mirror};
use crate::status::StatusStore;
use change::{RoleChange, RoleChangeError};
use serde_json::Value;

const SUBJECT: &str = "role";
/// Each attempt may request certificates.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(3);
/// How often the certificates are checked while nothing else happens.
const CHECK_INTERVAL: Duration = Duration::from_hours(6);

#[derive(Debug, thiserror::Error)]
enum RoleError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to promote it to a controller")]
    Promote(#[source] RoleChangeError),
    #[error("failed to demote it to a worker")]
    Demote(#[source] RoleChangeError),
}

/// A node that may become a controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Role {
    candidate: Candidate,
    node: String,
}

impl Role {
    pub(crate) fn of(config: &NodeConfig) -> Option<Self> {
        Some(Self { candidate: config.candidate.clone()?, node: config.name.clone() })
    }
}

pub(crate) async fn run(role: Role, status_store: StatusStore) {
    let mut node = mirror::own_node(&role.node, &status_store);
    let mut secrets = mirror::config_map(KUBELET_KUBECONFIG, SHARED_SECRETS_CONFIG_MAP, &status_store);
    let mut reported = None;
    loop {
        let Err(error) = Box::pin(follow(&role, &mut node, &mut secrets, &status_store, &mut reported)).await;
        let sentence =
            format!("The role of the node `{}` does not match its label: {}.", role.node, chain(&error));
        let is_waiting =
            matches!(error, RoleError::Cluster(_) | RoleError::Promote(RoleChangeError::OtherChanges(_)));
        if is_waiting {
            status_store.transient_trouble(SUBJECT, &sentence);
        } else {
            status_store.trouble(SUBJECT, &sentence);
        }
        if !is_waiting && reported.as_ref() != Some(&sentence) {
            if let Err(error) = create_event(&role.node, &sentence).await {
                tracing::info!("failed to create an event: {}", chain(&*error));
            }
            reported = Some(sentence);
        }
        sleep(PAUSE_AFTER_FAILURE).await;
    }
}

async fn follow(
    role: &Role,
    node: &mut Mirror<Value>,
    secrets: &mut Mirror<Data>,
    status_store: &StatusStore,
    reported: &mut Option<String>,
) -> Result<Infallible, RoleError> {
    let mut change = RoleChange::new(&role.candidate, &role.node, status_store);
    loop {
        // A missing Node says nothing about the role.
        if let Some(mut object) = node.current().await.pop() {
            let labels = serde_json::from_value(object["metadata"]["labels"].take()).ok();
            let client = cluster::client(KUBELET_KUBECONFIG).await.map_err(RoleError::Cluster)?;
            if role.candidate.label.is_among(labels.as_ref()) {
                let mut maps = tokio::select! {
                maps = secrets.current() => maps,
                () = node.changed() => continue,
                };
                let digest = maps.pop().and_then(|mut data| data.remove(SHARED_SECRETS_KEY));
                change.promote(&client, digest.as_deref()).await.map_err(RoleError::Promote)?;
            } else {
                change.demote(&client).await.map_err(RoleError::Demote)?;
            }
            status_store.resolved(SUBJECT);
            *reported = None;
        }
        tokio::select! {
            () = node.changed() => {}
            () = secrets.changed() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Creates an event for `kubectl describe node`.
async fn create_event(node: &str, sentence: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    let now = k8s_openapi::jiff::Timestamp::now().to_string();
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "generateName": format!("{node}.role-"), "namespace": "default" },
        // The kubelet uses the name as the UID, too.
        "involvedObject": { "kind": "Node", "name": node, "uid": node },
        "reason": "RoleDiffers",
        "message": sentence,
        "type": "Warning",
        "source": { "component": "kayak", "host": node },
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });
    let events: Api<Event> = Api::namespaced(cluster::client(KUBELET_KUBECONFIG).await?, "default");
    events.create(&PostParams::default(), &serde_json::from_value(event)?).await.map_err(ApiError::from)?;
    Ok(())
}
