//! Nodes of other machines: lists and removes them, dead or alive.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kayak_core::base::chain::chain;
use kayak_core::base::names::{
    CA_ANNOTATION, CONTROLLERS_CONFIG_MAP, INVITATION_CONFIG_MAP, INVITATION_KEY, JOINED_CONFIG_MAP,
};
use kayak_core::cluster::Cluster;
use kayak_core::config::ControllerLabel;
use kayak_core::join::{Record, records, secret_id};
use kayak_core::object::{ObjectId, list, short_digest};
use kayak_core::plan::{Fact, node_id};
use kayak_core::render::invitation;
use kayak_system::pace::timeout;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::runtime::wait::{Condition, await_condition};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::api::{self, ApiError, FIELD_MANAGER};
use crate::cluster::ClusterHandle;
use crate::cluster::tokens::{self, TokenError};
use crate::event::Listener;
use crate::reconcile::drain::{self, DrainError};
use crate::reconcile::execute::{ExecuteError, remove_member};

/// The timeout of the question whether the cluster has a node.
const TIMEOUT: Duration = Duration::from_secs(3);
const WATCH: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum RemoteError {
    #[error("failed to {action}")]
    Api { action: &'static str, source: Box<kube::Error> },
    #[error(transparent)]
    Client(#[from] ApiError),
    #[error(transparent)]
    Driver(#[from] crate::driver::DriverError),
    #[error(transparent)]
    Drain(#[from] DrainError),
    #[error("etcd needs its member on `{node}`")]
    Needed { node: String, source: Box<ExecuteError> },
    #[error("node `{node}` has no label of controllers any more, and was still one after {seconds} s")]
    StillControls { node: String, seconds: u64 },
    #[error(transparent)]
    Token(#[from] TokenError),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Removed {
    pub node: String,
    /// Whether the node was alive, so that it could end its pods.
    pub lived: bool,
    /// Whether it was a controller, and so had the cluster's keys.
    pub controlled: bool,
    /// The token with which it had joined, if that was still valid.
    pub revoked_token: Option<String>,
}

/// Returns the records of all joined nodes, except for one whose machine has taken the cluster over.
pub async fn recorded(cluster: &ClusterHandle) -> Result<BTreeMap<String, Record>, RemoteError> {
    let mut joined = records(&data(cluster.client(), JOINED_CONFIG_MAP).await?);
    joined.retain(|name, _| cluster.assets.cluster.nodes.iter().all(|own| own.name != *name));
    Ok(joined)
}

/// Returns the controllers of other machines that manage the cluster; see [`invitation::managers`].
pub async fn managers(cluster: &ClusterHandle) -> Result<Vec<String>, RemoteError> {
    let client = cluster.client();
    let (mut invitation, listed) =
        tokio::try_join!(data(client, INVITATION_CONFIG_MAP), data(client, CONTROLLERS_CONFIG_MAP))?;
    let Some(invitation) = invitation.remove(INVITATION_KEY) else { return Ok(Vec::new()) };
    // Only the names are read: a newer kayak may have written settings that this one does not know.
    let invitation: Value = serde_json::from_str(&invitation).unwrap_or_default();
    let names: Vec<_> = list(&invitation["controllers"]).filter_map(|node| node["name"].as_str()).collect();
    // With `machines`, these include controllers that are being replaced.
    let own = cluster.driver.nodes(cluster.assets.cluster.name()).await?;
    Ok(invitation::managers(&own, &names, &listed))
}

/// Returns whether the cluster has heard of a node in the last seconds.
pub async fn is_alive(client: &kube::Client, node: &str) -> Result<bool, RemoteError> {
    let object = Api::<Node>::all(client.clone()).get_opt(node).await.map_err(failed("read the node"))?;
    Ok(object.as_ref().is_some_and(lives))
}

/// Lists the joined nodes that do not trust the cluster's present CA yet, for example because they are off.
pub(crate) async fn not_following(cluster: &ClusterHandle, ca: &[u8]) -> Result<Vec<String>, RemoteError> {
    let nodes = Api::<Node>::all(cluster.client().clone()).list_metadata(&ListParams::default()).await;
    let digest = short_digest(ca);
    let mut joined = recorded(cluster).await?;
    for node in nodes.map_err(failed("list the nodes"))? {
        if node.metadata.annotations.unwrap_or_default().get(CA_ANNOTATION) == Some(&digest) {
            joined.remove(&node.metadata.name.unwrap_or_default());
        }
    }
    Ok(joined.into_keys().collect())
}

/// Lists the nodes of other machines: those with a record, and those with a Node object.
pub async fn nodes(client: &kube::Client, cluster: &Cluster) -> Result<Vec<String>, RemoteError> {
    let mut all = names(client, &ListParams::default()).await?;
    all.extend(data(client, JOINED_CONFIG_MAP).await?.into_keys());
    all.retain(|name| !cluster.nodes.iter().any(|own| own.name == *name));
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

/// Lists all nodes with a label.
pub async fn labelled(client: &kube::Client, label: &ControllerLabel) -> Result<Vec<String>, RemoteError> {
    names(client, &ListParams::default().labels(&format!("{}={}", label.name, label.value))).await
}

async fn names(client: &kube::Client, params: &ListParams) -> Result<Vec<String>, RemoteError> {
    let nodes = Api::<Node>::all(client.clone()).list_metadata(params).await;
    let nodes = nodes.map_err(failed("list the nodes"))?;
    Ok(nodes.items.into_iter().filter_map(|node| node.metadata.name).collect())
}

/// Removes a node: evicts its pods, removes its etcd member, then deletes its objects. Every step may be repeated.
pub async fn remove(
    cluster: &ClusterHandle,
    node: &str,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<Removed, RemoteError> {
    let client = cluster.client();
    let nodes: Api<Node> = Api::all(client.clone());
    let object = nodes.get_opt(node).await.map_err(failed("read the node"))?;
    let lived = object.as_ref().is_some_and(lives);
    let controlled = data(client, CONTROLLERS_CONFIG_MAP).await?.contains_key(node);
    if controlled {
        // Before the first change: etcd may need the member.
        remove_member(cluster, node, true).await.map_err(|source| needed(node, source))?;
    }
    if lived {
        drain::drain(cluster, node, timeout, report).await?;
    }
    if controlled && lived {
        demote(cluster, node, timeout).await?;
    } else if controlled {
        remove_member(cluster, node, false).await.map_err(|source| needed(node, source))?;
        forget_controller(client, node).await?;
    }
    let revoked_token = delete(cluster, node).await?;
    Ok(Removed { node: node.into(), lived, controlled, revoked_token })
}

/// Removes the label of controllers from a node, and waits until its agent has left etcd.
pub(crate) async fn demote(
    cluster: &ClusterHandle,
    node: &str,
    timeout: Duration,
) -> Result<(), RemoteError> {
    let label = &cluster.assets.cluster.config.controller_label.name;
    let patch = json!({ "metadata": { "labels": { label: null } } });
    let patched =
        Api::<Node>::all(cluster.client().clone()).patch(node, &params(), &Patch::Merge(patch)).await;
    patched.map_err(failed("remove the label of controllers from the node"))?;
    wait_for_demotion(cluster.client(), node, timeout).await
}

/// Deletes what the API has of a node that never returns. The list of controllers comes last: an interrupted takeover finds the
/// node there again.
pub(crate) async fn forget_node(cluster: &ClusterHandle, node: &str) -> Result<(), RemoteError> {
    delete(cluster, node).await?;
    forget_controller(cluster.client(), node).await
}

/// Removes a node from the list of controllers, to which its own agent may have added it.
pub(crate) async fn forget_controller(client: &kube::Client, node: &str) -> Result<(), RemoteError> {
    if data(client, CONTROLLERS_CONFIG_MAP).await?.contains_key(node) {
        forget(client, CONTROLLERS_CONFIG_MAP, node).await?;
    }
    Ok(())
}

/// Deletes what the API has of a node. Returns the token with which it had joined, if that was still valid.
async fn delete(cluster: &ClusterHandle, node: &str) -> Result<Option<String>, RemoteError> {
    // The client may have used the API server of the removed node.
    let client = &cluster.reconnect(true).await?;
    let record = records(&data(client, JOINED_CONFIG_MAP).await?).remove(node);
    // From here on the API rejects the node.
    forget(client, JOINED_CONFIG_MAP, node).await?;
    api::delete(client, &[node_id(node), lease(node)]).await?;
    // Kubelets may read the Secrets of their pods.
    api::delete(client, &drain::pods_of(client, node).await?).await?;
    let token = record.and_then(|record| record.token);
    match token.as_deref().and_then(|token| secret_id(token).ok()) {
        Some(secret) if !tokens::revoke(client, &secret).await? => Ok(None),
        _ => Ok(token),
    }
}

/// Returns whether the cluster that this machine has joined still has its node.
pub async fn still_there(cluster: &ClusterHandle, node: &str) -> Fact<bool> {
    let nodes: Api<Node> = Api::all(cluster.client().clone());
    let look = async {
        let object = nodes.get_opt(node).await.map_err(failed("read the node"))?;
        // A controller without a Node object is still a member of etcd.
        let controls = data(cluster.client(), CONTROLLERS_CONFIG_MAP).await?.contains_key(node);
        Ok::<_, RemoteError>(object.is_some() || controls)
    };
    match timeout(TIMEOUT, look).await {
        Ok(Ok(there)) => Fact::Known(there),
        Ok(Err(error)) => Fact::Unknown(chain(&error)),
        Err(_) => Fact::Unknown(format!("the cluster did not answer within {} s", TIMEOUT.as_secs())),
    }
}

/// The controller manager sets the condition to `Unknown` when the kubelet stops reporting.
fn lives(node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.filter(|condition| condition.type_ == "Ready").any(|ready| ready.status != "Unknown")
}

struct NoController<'a>(&'a str);

impl Condition<ConfigMap> for NoController<'_> {
    fn matches_object(&self, map: Option<&ConfigMap>) -> bool {
        let names = map.and_then(|map| map.data.as_ref());
        names.is_none_or(|names| !names.contains_key(self.0))
    }
}

/// Waits until the node's agent has demoted the node to a worker: its last step is to remove the node from the list of
/// controllers. The watch may break, since the node's own API server ends meanwhile.
async fn wait_for_demotion(client: &kube::Client, node: &str, timeout: Duration) -> Result<(), RemoteError> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let demoted = async {
        loop {
            let gone = await_condition(maps.clone(), CONTROLLERS_CONFIG_MAP, NoController(node));
            match tokio::time::timeout(WATCH, gone).await {
                Ok(Ok(_)) => return,
                Ok(Err(error)) => {
                    tracing::debug!("failed to watch the list of controllers: {}", chain(&error));
                    sleep(RETRY).await;
                }
                // If the virtual address leaves the node, nothing ends a connection to that address.
                Err(_) => {}
            }
        }
    };
    let waited = tokio::time::timeout(timeout, demoted).await;
    waited.map_err(|_| RemoteError::StillControls { node: node.into(), seconds: timeout.as_secs() })
}

fn needed(node: &str, source: ExecuteError) -> RemoteError {
    RemoteError::Needed { node: node.into(), source: Box::new(source) }
}

fn failed(action: &'static str) -> impl Fn(kube::Error) -> RemoteError {
    move |source| RemoteError::Api { action, source: Box::new(source) }
}

fn params() -> PatchParams {
    PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() }
}

/// Returns the data of a ConfigMap, which may be missing.
async fn data(client: &kube::Client, name: &str) -> Result<BTreeMap<String, String>, RemoteError> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let map = maps.get_opt(name).await.map_err(failed("read the list of joined machines"))?;
    Ok(map.and_then(|map| map.data).unwrap_or_default())
}

/// Removes a node's key from a ConfigMap.
async fn forget(client: &kube::Client, map: &str, node: &str) -> Result<(), RemoteError> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let patch = json!({ "data": BTreeMap::from([(node, Value::Null)]) });
    match maps.patch(map, &params(), &Patch::Merge(patch)).await {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        Err(source) => Err(failed("remove the node from the list of joined machines")(source)),
    }
}

/// The kubelet's heartbeat. While it is recent, no other machine can join with the node's name.
fn lease(node: &str) -> ObjectId {
    ObjectId::new("coordination.k8s.io/v1", "Lease", Some("kube-node-lease"), node)
}
