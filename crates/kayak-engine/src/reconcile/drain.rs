//! Drains nodes. Disruption budgets may delay evictions.

use std::fmt;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::names::CORDONED;
use kayak_core::node::shutdown::Progress;
use kayak_core::object::ObjectId;
use kayak_core::operations::drain::{has_local_volume, is_evicted, loss, moves};
use kayak_core::plan::node_id;
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::api::{self, ApiError, FIELD_MANAGER, handle};
use crate::cluster::{ClusterHandle, volumes};
use crate::event::{Event, Listener};

/// The interval of eviction attempts. There is no event when a disruption budget allows another one.
const RETRY: Duration = Duration::from_secs(1);
/// How many pods an error lists.
const LISTED: usize = 5;

#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    #[error(transparent)]
    Api(#[from] ApiError),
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
    require_gone(node, &evict_pods(cluster, node, is_evicted, timeout, report).await?, timeout)
}

/// Drains a node that is about to restart, if there are other nodes. [`uncordon`] reverts it.
///
/// After the timeout, pods stay that are still ending, and pods with a volume on the node: such a pod cannot become ready on
/// another node, so its disruption budget may never allow the eviction.
pub(crate) async fn drain_for_restart(
    cluster: &ClusterHandle,
    node: &str,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), DrainError> {
    let client = &cluster.reconnect(true).await?;
    let (own, others): (Vec<_>, Vec<_>) =
        api::nodes(client).await?.into_iter().partition(|it| it["metadata"]["name"] == node);
    if others.is_empty() {
        return Ok(());
    }
    // A cordon of the user stays.
    if own.iter().any(|own| own["spec"]["unschedulable"] != true) {
        patch(client, node, &json!({ "metadata": { "annotations": { CORDONED: "true" } } })).await?;
    }
    let mut left = evict_pods(cluster, node, |pod| moves(pod, &others), timeout, report).await?;
    let volumes = if left.is_empty() { Vec::new() } else { volumes::list(client).await? };
    for pod in left.extract_if(.., |pod| pod.refusal.is_none() || has_local_volume(&pod.object, &volumes)) {
        let progress = Progress::Warning { message: format!("the drain does not wait any longer for {pod}") };
        report(Event::StoppingPods { node: node.into(), progress });
    }
    require_gone(node, &left, timeout)
}

fn require_gone(node: &str, left: &[Pod], timeout: Duration) -> Result<(), DrainError> {
    if left.is_empty() {
        return Ok(());
    }
    Err(DrainError::NotEmpty { node: node.into(), seconds: timeout.as_secs(), reason: listed(left) })
}

/// Lists the pods whose eviction is refused, or else those that are ending.
fn listed(pods: &[Pod]) -> String {
    let is_refused = pods.iter().any(|pod| pod.refusal.is_some());
    let pods = pods.iter().filter(|pod| pod.refusal.is_some() == is_refused).take(LISTED);
    pods.map(Pod::to_string).collect::<Vec<_>>().join("; ")
}

/// Returns the pods that are left after the timeout.
async fn evict_pods(
    cluster: &ClusterHandle,
    node: &str,
    which: impl Fn(&Value) -> bool,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<Vec<Pod>, DrainError> {
    let client = &cluster.reconnect(false).await?;
    if !cordon(client, node).await? {
        return Ok(Vec::new());
    }
    let (start, mut going) = (Instant::now(), pods(client, node).await?);
    going.retain(|pod| which(&pod.object));
    for pod in &going {
        report(Event::Evicts { node: node.into(), pod: pod.name(), loses: loss(&pod.object) });
    }
    while !going.is_empty() {
        for pod in &mut going {
            pod.refusal = evict(client, pod).await;
        }
        if start.elapsed() >= timeout {
            break;
        }
        if going.iter().any(|pod| pod.refusal.is_some()) {
            report(Event::Draining { node: node.into(), reason: listed(&going) });
        }
        sleep(RETRY).await;
        let present = pods(client, node).await?;
        going.retain(|pod| present.iter().any(|it| it.field("uid") == pod.field("uid")));
    }
    Ok(going)
}

/// Lists all pods of a node, also those that stay when it is drained.
pub(crate) async fn pods_of(client: &kube::Client, node: &str) -> Result<Vec<ObjectId>, DrainError> {
    let pods = pods(client, node).await?;
    let id = |pod: &Pod| ObjectId::new("v1", "Pod", Some(pod.field("namespace")), pod.field("name"));
    Ok(pods.iter().map(id).collect())
}

/// Returns whether the node exists.
async fn cordon(client: &kube::Client, node: &str) -> Result<bool, DrainError> {
    match patch(client, node, &json!({ "spec": { "unschedulable": true } })).await {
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
    // The controller that was asked so far may be the one that restarted.
    let client = &cluster.reconnect(true).await?;
    let live = api::get(client, &node_id(node)).await?;
    if live.is_some_and(|live| live.annotations().contains_key(CORDONED)) {
        let normal =
            json!({ "metadata": { "annotations": { CORDONED: null } }, "spec": { "unschedulable": null } });
        patch(client, node, &normal).await?;
    }
    Ok(())
}

async fn patch(client: &kube::Client, node: &str, patch: &Value) -> Result<(), DrainError> {
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
    let patched = handle(client, &node_id(node)).patch(node, &params, &Patch::Merge(patch)).await;
    patched.map(drop).map_err(|source| DrainError::Cordon { node: node.into(), source: Box::new(source) })
}

struct Pod {
    object: Value,
    /// Why the last eviction was refused.
    refusal: Option<String>,
}

impl Pod {
    fn field(&self, name: &str) -> &str {
        self.object["metadata"][name].as_str().unwrap_or_default()
    }

    fn name(&self) -> String {
        format!("{}/{}", self.field("namespace"), self.field("name"))
    }
}

impl fmt::Display for Pod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name(), self.refusal.as_deref().unwrap_or("it is still ending"))
    }
}

async fn pods(client: &kube::Client, node: &str) -> Result<Vec<Pod>, DrainError> {
    let fail = |source| DrainError::List { node: node.into(), source: Box::new(source) };
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
    let request = http::Request::get(path).body(Vec::new()).map_err(|e| fail(kube::Error::HttpError(e)))?;
    let mut list: Value = client.request(request).await.map_err(fail)?;
    let items = list["items"].take();
    let items = if let Value::Array(items) = items { items } else { Vec::new() };
    Ok(items.into_iter().map(|object| Pod { object, refusal: None }).collect())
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
        "deleteOptions": { "preconditions": { "uid": pod.field("uid") } },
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
