//! Promotes a worker that may control to a controller when it gets the label, and demotes it when it loses the label.
//!
//! Every step can be interrupted, and is then repeated.

pub(crate) mod authority;
mod change;
mod credentials;
mod request;

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::{ConfigMap, Event, Node};
use kayak_core::chain::chain;
use kayak_core::names::{SHARED_SECRETS_CONFIG_MAP, SHARED_SECRETS_KEY};
use kayak_core::node::{Candidate, NodeConfig};
use kayak_core::paths::KUBELET_KUBECONFIG;
use kube::Client;
use kube::api::{Api, PostParams};
use kube::runtime::watcher;
use serde_json::json;
use tokio::time::timeout;

use crate::cluster::{self, ApiError, ClusterError};
use crate::status::StatusStore;
use change::{RoleChange, RoleChangeError};

const SUBJECT: &str = "role";
const RETRY: Duration = Duration::from_secs(3);
/// How often the certificates are checked while nothing else happens.
const CHECK_INTERVAL: Duration = Duration::from_hours(6);

#[derive(Debug, thiserror::Error)]
enum RoleError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to watch this node's object, or the ConfigMap `{SHARED_SECRETS_CONFIG_MAP}`")]
    Watch(#[source] ApiError),
    #[error("the watch of this node's object, or of the ConfigMap `{SHARED_SECRETS_CONFIG_MAP}`, ended")]
    Ended,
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
    let mut reported = None;
    loop {
        let Err(error) = Box::pin(follow(&role, &status_store, &mut reported)).await;
        let sentence =
            format!("The role of the node `{}` does not match its label: {}.", role.node, chain(&error));
        match &error {
            RoleError::Watch(source) if source.is_passing() => {
                status_store.passing_trouble(SUBJECT, &sentence);
            }
            RoleError::Promote(RoleChangeError::OtherChanges(_)) => {
                status_store.passing_trouble(SUBJECT, &sentence);
            }
            RoleError::Promote(_) | RoleError::Demote(_) => {
                status_store.trouble(SUBJECT, &sentence);
                if reported.as_ref() != Some(&sentence) {
                    report(&role, &sentence).await;
                    reported = Some(sentence);
                }
            }
            RoleError::Cluster(_) | RoleError::Watch(_) | RoleError::Ended => {
                status_store.trouble(SUBJECT, &sentence);
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn follow(
    role: &Role,
    status_store: &StatusStore,
    reported: &mut Option<String>,
) -> Result<Infallible, RoleError> {
    let client = cluster::client(KUBELET_KUBECONFIG).await.map_err(RoleError::Cluster)?;
    // A missing Node says nothing about the role.
    let node = watcher::watch_object(Api::<Node>::all(client.clone()), &role.node);
    let label = node.map_ok(|node| node.map(|node| Seen::Label(is_labelled(&node, &role.candidate))));
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let digest = watcher::watch_object(maps, SHARED_SECRETS_CONFIG_MAP);
    let digest = digest.map_ok(|map| Some(Seen::Digest(digest_in(map))));
    let mut events = pin!(stream::select(label, digest));
    let mut change = RoleChange::new(&role.candidate, &role.node, status_store);
    let (mut is_labelled, mut digest) = (None, None);
    loop {
        match timeout(CHECK_INTERVAL, events.next()).await {
            Ok(None) => return Err(RoleError::Ended),
            Ok(Some(Ok(Some(Seen::Label(seen))))) => is_labelled = Some(seen),
            Ok(Some(Ok(Some(Seen::Digest(seen))))) => digest = Some(seen),
            Ok(Some(Ok(None))) | Err(_) => {}
            Ok(Some(Err(error))) => match ApiError::from(error) {
                error if error.is_expired() => tracing::debug!("{}", chain(&error)),
                error => return Err(RoleError::Watch(error)),
            },
        }
        match (is_labelled, &digest) {
            (Some(true), Some(digest)) => {
                change.promote(&client, digest.as_deref()).await.map_err(RoleError::Promote)?;
            }
            (Some(false), _) => change.demote(&client).await.map_err(RoleError::Demote)?,
            (Some(true), None) | (None, _) => continue,
        }
        status_store.resolved(SUBJECT);
        *reported = None;
    }
}

enum Seen {
    /// Whether the node has the label of controllers.
    Label(bool),
    /// The digest of the current shared secrets; `None` in a cluster of an earlier version.
    Digest(Option<String>),
}

fn digest_in(map: Option<ConfigMap>) -> Option<String> {
    map?.data?.remove(SHARED_SECRETS_KEY)
}

fn is_labelled(node: &Node, candidate: &Candidate) -> bool {
    candidate.label.is_among(node.metadata.labels.as_ref())
}

/// Creates an event for `kubectl describe node`.
async fn report(role: &Role, sentence: &str) {
    let created = async {
        let client = cluster::client(KUBELET_KUBECONFIG).await.map_err(RoleError::Cluster)?;
        create_event(client, &role.node, sentence).await.map_err(|error| RoleError::Watch(error.into()))
    };
    // The agent's status has the sentence, too.
    if let Err(error) = created.await {
        tracing::info!("failed to create an event: {}", chain(&error));
    }
}

async fn create_event(client: Client, node: &str, sentence: &str) -> Result<(), kube::Error> {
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
    let events: Api<Event> = Api::namespaced(client, "default");
    let event = serde_json::from_value(event).map_err(kube::Error::SerdeError)?;
    events.create(&PostParams::default(), &event).await.map(drop)
}
