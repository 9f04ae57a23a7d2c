//! Drains nodes. Disruption budgets may delay evictions.

use std::collections::BTreeMap;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::names::CORDONED;
use kayak_core::object::ObjectId;
use kayak_core::operations::drain::{is_evicted, loss, moves};
use kayak_core::plan::node_id;
use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::api::{self, ApiError, FIELD_MANAGER, handle};
use crate::cluster::ClusterHandle;
use crate::event::{Event, Listener};

/// The interval of eviction attempts. There is no event when a disruption budget allows another one.
const RETRY: Duration = Duration::from_secs(1);
/// How many pods an error lists.
const LISTED: usize = 5;

#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    #[error(transparent)]
    Client(ApiError),
    #[error("failed to cordon node `{node}`")]
    Cordon { node: String, source: Box<kube::Error> },
    #[error("failed to list the pods of node `{node}`")]
    List { node: String, source: Box<kube::Error> },
    #[error("node `{node}` is not empty after {seconds} s: {reason}")]
    NotEmpty { node: String, seconds: u64, reason: String },
}

/// Cordons a node and evicts its pods. Pods that tolerate the cordon stay. A node that the API does not know has no pods.
pub async fn drain(
    cluster: &ClusterHandle,
    node: &str,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), DrainError> {
    evict_pods(cluster, node, is_evicted, timeout, report).await
}

/// Drains a node that is about to restart. [`uncordon`] reverts it.
pub(crate) async fn drain_for_restart(
    cluster: &ClusterHandle,
    node: &str,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), DrainError> {
    let (nodes, live) = read(cluster, node).await?;
    // A cordon of the user stays.
    if live.is_some_and(|live| live.data["spec"]["unschedulable"] != true) {
        patch(&nodes, node, &json!({ "metadata": { "annotations": { CORDONED: "true" } } })).await?;
    }
    evict_pods(cluster, node, moves, timeout, report).await
}

async fn evict_pods(
    cluster: &ClusterHandle,
    node: &str,
    which: fn(&Value) -> bool,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), DrainError> {
    let client = api::client_without_retries(&cluster.assets.kubeconfig()).await;
    let client = &client.map_err(DrainError::Client)?;
    if !cordon(client, node).await? {
        return Ok(());
    }
    let start = Instant::now();
    let mut going = BTreeMap::new();
    for pod in pods(client, node).await? {
        if which(&pod.object) {
            report(Event::Evicts { node: node.into(), pod: pod.name(), loses: loss(&pod.object) });
            going.insert(pod.uid(), pod);
        }
    }
    while !going.is_empty() {
        let mut reason = Vec::new();
        for pod in going.values() {
            reason.extend(evict(client, pod).await.map(|why| format!("{}: {why}", pod.name())));
        }
        reason.truncate(LISTED);
        let reason = reason.join("; ");
        if start.elapsed() >= timeout {
            let names: Vec<_> = going.values().map(Pod::name).take(LISTED).collect();
            let reason = if reason.is_empty() { format!("{} still ends", names.join(", ")) } else { reason };
            return Err(DrainError::NotEmpty { node: node.into(), seconds: timeout.as_secs(), reason });
        }
        if !reason.is_empty() {
            report(Event::Draining { node: node.into(), reason });
        }
        sleep(RETRY).await;
        let there: Vec<_> = pods(client, node).await?.iter().map(Pod::uid).collect();
        going.retain(|uid, _| there.contains(uid));
    }
    Ok(())
}

/// Lists all pods of a node, also those that stay when it is drained.
pub(crate) async fn pods_of(client: &kube::Client, node: &str) -> Result<Vec<ObjectId>, DrainError> {
    let pods = pods(client, node).await?;
    let id = |pod: &Pod| ObjectId::new("v1", "Pod", Some(pod.field("namespace")), pod.field("name"));
    Ok(pods.iter().map(id).collect())
}

/// Returns whether the node exists.
async fn cordon(client: &kube::Client, node: &str) -> Result<bool, DrainError> {
    let nodes = handle(client, &node_id(node));
    match patch(&nodes, node, &json!({ "spec": { "unschedulable": true } })).await {
        Ok(()) => Ok(true),
        Err(DrainError::Cordon { source, .. }) if is_missing(&source) => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_missing(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404)
}

/// Lets a node run pods again if kayak had cordoned it.
pub(crate) async fn uncordon(cluster: &ClusterHandle, node: &str) -> Result<(), DrainError> {
    let (nodes, live) = read(cluster, node).await?;
    if live.is_some_and(|live| live.annotations().contains_key(CORDONED)) {
        let normal =
            json!({ "metadata": { "annotations": { CORDONED: null } }, "spec": { "unschedulable": null } });
        patch(&nodes, node, &normal).await?;
    }
    Ok(())
}

async fn read(
    cluster: &ClusterHandle,
    node: &str,
) -> Result<(Api<DynamicObject>, Option<DynamicObject>), DrainError> {
    // The controller that was asked so far may be the one that restarted.
    let client = api::client(&cluster.assets.kubeconfig()).await.map_err(DrainError::Client)?;
    let nodes = handle(&client, &node_id(node));
    let live = nodes.get_opt(node).await.map_err(failed_to_cordon(node))?;
    Ok((nodes, live))
}

async fn patch(nodes: &Api<DynamicObject>, node: &str, patch: &Value) -> Result<(), DrainError> {
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
    nodes.patch(node, &params, &Patch::Merge(patch)).await.map(drop).map_err(failed_to_cordon(node))
}

fn failed_to_cordon(node: &str) -> impl Fn(kube::Error) -> DrainError {
    move |source| DrainError::Cordon { node: node.into(), source: Box::new(source) }
}

struct Pod {
    object: Value,
}

impl Pod {
    fn field(&self, name: &str) -> &str {
        self.object["metadata"][name].as_str().unwrap_or_default()
    }

    fn uid(&self) -> String {
        self.field("uid").to_owned()
    }

    fn name(&self) -> String {
        format!("{}/{}", self.field("namespace"), self.field("name"))
    }
}

async fn pods(client: &kube::Client, node: &str) -> Result<Vec<Pod>, DrainError> {
    let fail = |source| DrainError::List { node: node.into(), source: Box::new(source) };
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
    let request = http::Request::get(path).body(Vec::new()).map_err(|e| fail(kube::Error::HttpError(e)))?;
    let mut list: Value = client.request(request).await.map_err(fail)?;
    let items = list["items"].take();
    let items = if let Value::Array(items) = items { items } else { Vec::new() };
    Ok(items.into_iter().map(|object| Pod { object }).collect())
}

/// Requests a pod's eviction. Returns the reason if it is refused.
async fn evict(client: &kube::Client, pod: &Pod) -> Option<String> {
    if pod.object["metadata"].get("deletionTimestamp").is_some() {
        return None;
    }
    let (namespace, name) = (pod.field("namespace"), pod.field("name"));
    // A pod of the same name, but another UID, may already run on another node.
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": { "name": name, "namespace": namespace },
        "deleteOptions": { "preconditions": { "uid": pod.uid() } },
    });
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction");
    let request = http::Request::post(path).header(http::header::CONTENT_TYPE, "application/json");
    let request = match request.body(eviction.to_string().into_bytes()) {
        Ok(request) => request,
        Err(error) => return Some(error.to_string()),
    };
    match client.request::<Value>(request).await {
        Ok(_) => None,
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => None,
        Err(kube::Error::Api(status)) => {
            let causes = status.details.iter().flat_map(|details| &details.causes);
            let causes: Vec<_> = causes.map(|cause| cause.message.clone()).collect();
            Some(if causes.is_empty() { status.message.clone() } else { causes.join(", ") })
        }
        Err(error) => Some(chain(&error)),
    }
}
