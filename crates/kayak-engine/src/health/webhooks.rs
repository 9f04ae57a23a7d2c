//! Suspends admission webhooks that block the control plane. After a restart, a webhook without a running server rejects
//! what the control plane needs to start, and so what its own pods need.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use kayak_core::base::chain::chain;
use kayak_core::plan::ContainerState;
use kayak_system::pace::timeout;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::ClusterHandle;
use crate::event::{Event, Listener};
use crate::health::status::{PROBE, list, serves, write};

/// Has the webhooks of a suspended configuration, as JSON.
const ANNOTATION: &str = "kayak/suspended-webhooks";
/// Marks a configuration that was suspended although its servers ran. Only its owner knows when it rejects nothing more.
pub const HOLD: &str = "kayak/stays-suspended";
const CONFIGURATIONS: [&str; 2] = [
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
];
const INTERVAL: Duration = Duration::from_secs(5);
/// How long an API server that runs needs to answer.
const READY: Duration = Duration::from_secs(2);
/// The API waits for a webhook for up to 30 s. Only then does it name the webhook.
const REJECTION: Duration = Duration::from_secs(35);
/// How long servers of webhooks may take to start after the control plane.
const START: Duration = Duration::from_secs(30);

/// Runs `work`. Meanwhile, webhooks that the API cannot call are suspended if they block the control plane. They continue
/// when their servers run, if necessary after a later run.
pub async fn suspended_during<T, E>(
    cluster: &ClusterHandle,
    report: Listener<'_>,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    // A machine that joined may not change webhooks.
    if cluster.assets.cluster.joined.is_some() {
        return work.await;
    }
    let has_suspended = AtomicBool::new(false);
    let report = &|event: Event| {
        has_suspended.fetch_or(matches!(event, Event::WebhooksSuspended { .. }), Ordering::Relaxed);
        report(event);
    };
    // Before a plan is made from what the API answers.
    if runs(cluster).await && matches!(timeout(READY, cluster.readyz()).await, Ok(Ok(()))) {
        suspend(cluster, report).await;
    }
    let suspending = async {
        loop {
            sleep(INTERVAL).await;
            suspend(cluster, report).await;
        }
    };
    let done = tokio::select! {
        done = work => done?,
        never = suspending => match never {},
    };
    // Servers that were down before this run may never start.
    let limit = if has_suspended.load(Ordering::Relaxed) { START } else { Duration::ZERO };
    restore(cluster, limit, report).await;
    Ok(done)
}

#[derive(Debug, thiserror::Error)]
pub enum SuspendError {
    #[error("the API lists no configuration of webhooks `{0}`")]
    Unknown(String),
    #[error("failed to suspend `{configuration}`: {reason}")]
    Refused { configuration: String, reason: String },
}

/// Suspends the webhooks of `KIND/NAME`. Returns whether they return when their servers run; else they get [`HOLD`].
pub async fn suspend_named(client: &kube::Client, configuration: &str) -> Result<bool, SuspendError> {
    let (all, wanted) = (configurations(client).await, format!("/{}", configuration.replacen('/', "s/", 1)));
    let found = all.iter().find(|(path, _)| configuration.contains('/') && path.ends_with(&wanted));
    let (path, found) = found.ok_or_else(|| SuspendError::Unknown(configuration.into()))?;
    if suspended(found).is_some() {
        return Ok(!is_held(found));
    }
    let webhooks = found["webhooks"].as_array().cloned().unwrap_or_default();
    let is_held = all_serve(client, &services(&webhooks)).await;
    let change = change(found, &[], &json!(json!(webhooks).to_string()), is_held);
    let refused = |reason| SuspendError::Refused { configuration: configuration.into(), reason };
    try_patch(client, path, &change).await.map(|()| !is_held).map_err(refused)
}

async fn suspend(cluster: &ClusterHandle, report: Listener<'_>) {
    // Each rejection names only the first webhook that failed.
    while let Some(message) = rejection(cluster).await {
        let all = configurations(cluster.client()).await;
        let Some((path, change)) = all.iter().find_map(|(path, it)| Some((path, suspension(it, &message)?)))
        else {
            return;
        };
        if !patch(cluster.client(), path, &change).await {
            return;
        }
        report(Event::WebhooksSuspended { configuration: name(path) });
        // API servers notice the change a moment later.
        sleep(Duration::from_secs(1)).await;
    }
}

/// Returns the response to test writes if the API cannot call a webhook.
async fn rejection(cluster: &ClusterHandle) -> Option<String> {
    if !runs(cluster).await {
        return None;
    }
    let writes = async {
        write(cluster.client(), PROBE).await?;
        judge_pod(cluster.client(), &json!({ "containers": [{ "name": "test", "image": "test" }] })).await
    };
    let response = timeout(REJECTION, writes).await.ok()?.err()?;
    response.contains("failed calling webhook").then_some(response)
}

/// Without a running node, another host might have the API's address.
async fn runs(cluster: &ClusterHandle) -> bool {
    let nodes = cluster.assets.cluster.nodes.iter();
    let states = nodes.map(async |node| cluster.driver.state(&cluster.node_id(&node.name)).await);
    join_all(states).await.iter().any(|state| matches!(state, Ok(ContainerState::Running)))
}

/// Asks the API whether it would accept a pod in `kube-system`.
pub(crate) async fn judge_pod(client: &kube::Client, spec: &Value) -> Result<(), String> {
    let metadata = json!({ "generateName": "kayak-" });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec });
    let request = http::Request::post("/api/v1/namespaces/kube-system/pods?dryRun=All");
    send(client, request, "application/json", &pod).await
}

async fn send(
    client: &kube::Client,
    request: http::request::Builder,
    content_type: &str,
    body: &Value,
) -> Result<(), String> {
    let request = request.header("Content-Type", content_type).body(body.to_string().into_bytes());
    let request = request.map_err(|error| chain(&error))?;
    client.request::<Value>(request).await.map(drop).map_err(|error| chain(&error))
}

/// Lets suspended webhooks check requests again once their servers run.
async fn restore(cluster: &ClusterHandle, limit: Duration, report: Listener<'_>) {
    let (client, start) = (cluster.client(), Instant::now());
    let mut restored = BTreeSet::new();
    loop {
        let all = configurations(client).await;
        let suspended = all.iter().filter(|(path, _)| !restored.contains(path));
        let suspended = suspended.filter_map(|(path, it)| Some((path, resumption(it)?)));
        let (suspended, before): (Vec<_>, _) = (suspended.collect(), restored.len());
        let is_waiting = !suspended.is_empty() && start.elapsed() < limit;
        for (path, (change, services)) in suspended {
            if all_serve(client, &services).await && patch(client, path, &change).await {
                restored.insert(path.clone());
                report(Event::WebhooksResumed { configuration: name(path) });
            }
        }
        if !is_waiting && restored.len() == before {
            return;
        }
        sleep(INTERVAL).await;
        // The API may have listed a pod that no longer runs. Each attempt blocks the control plane for seconds.
        suspend(cluster, report).await;
    }
}

async fn all_serve(client: &kube::Client, services: &[String]) -> bool {
    join_all(services.iter().map(|service| serves(client, service))).await.into_iter().all(|serves| serves)
}

/// Returns all configurations of webhooks by their paths.
async fn configurations(client: &kube::Client) -> Vec<(String, Value)> {
    let mut all = Vec::new();
    for path in CONFIGURATIONS {
        match timeout(INTERVAL, list(client, path)).await {
            Ok(Ok(found)) => all.extend(found.into_iter().map(|it| {
                let name = it["metadata"]["name"].as_str().unwrap_or_default();
                (format!("{path}/{name}"), it)
            })),
            Ok(Err(reason)) => tracing::info!("{path}: {reason}"),
            Err(_) => tracing::info!("{path}: the API does not answer"),
        }
    }
    all
}

fn name(path: &str) -> String {
    path.rsplit('/').next().unwrap_or_default().into()
}

async fn patch(client: &kube::Client, path: &str, change: &Value) -> bool {
    let patched = try_patch(client, path, change).await;
    patched.inspect_err(|reason| tracing::warn!("failed to change `{path}`: {reason}")).is_ok()
}

async fn try_patch(client: &kube::Client, path: &str, change: &Value) -> Result<(), String> {
    let request = http::Request::patch(format!("{path}?fieldManager=kayak"));
    send(client, request, "application/merge-patch+json", change).await
}

/// Returns the change that removes the webhooks of a configuration, if `rejection` names one of them. Ignored failures would
/// not suffice: the API would wait for each webhook before it ignores it.
fn suspension(configuration: &Value, rejection: &str) -> Option<Value> {
    let webhooks = configuration["webhooks"].as_array()?;
    let is_named = |webhook: &Value| rejection.contains(&format!("webhook {}", webhook["name"]));
    let kept = json!(configuration["webhooks"].to_string());
    webhooks.iter().any(is_named).then(|| change(configuration, &[], &kept, false))
}

/// Returns the change that ends a suspension, and the Services that the webhooks need.
fn resumption(configuration: &Value) -> Option<(Value, Vec<String>)> {
    let webhooks = suspended(configuration).filter(|_| !is_held(configuration))?;
    Some((change(configuration, &webhooks, &Value::Null, false), services(&webhooks)))
}

fn services(webhooks: &[Value]) -> Vec<String> {
    let service = |webhook: &Value| {
        let service = &webhook["clientConfig"]["service"];
        Some(format!("{}/{}", service["namespace"].as_str()?, service["name"].as_str()?))
    };
    webhooks.iter().filter_map(service).collect()
}

pub(crate) fn is_held(configuration: &Value) -> bool {
    configuration["metadata"]["annotations"][HOLD].is_string()
}

/// Returns the webhooks of a suspended configuration. If it has others, its owner has written them since.
pub(crate) fn suspended(configuration: &Value) -> Option<Vec<Value>> {
    let kept = configuration["metadata"]["annotations"][ANNOTATION].as_str()?;
    let is_empty = configuration["webhooks"].as_array().is_none_or(Vec::is_empty);
    serde_json::from_str(kept).ok().filter(|_| is_empty)
}

/// The version makes the API refuse the change if the owner was faster.
fn change(configuration: &Value, webhooks: &[Value], kept: &Value, is_held: bool) -> Value {
    let version = &configuration["metadata"]["resourceVersion"];
    json!({
        "metadata": { "resourceVersion": version, "annotations": { ANNOTATION: kept, HOLD: is_held.then_some("true") } },
        "webhooks": webhooks,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspended_webhooks_return_as_they_were() {
        let webhook = |name: &str| {
            let service = json!({ "namespace": "policy", "name": name });
            json!({ "name": name, "failurePolicy": "Fail", "clientConfig": { "service": service } })
        };
        let original = json!({
            "metadata": { "name": "policies", "resourceVersion": "7" },
            "webhooks": [webhook("a"), webhook("b")],
        });
        let rejection = |name: &str| format!("Internal error: failed calling webhook \"{name}\": refused");
        assert_eq!(suspension(&original, &rejection("other")), None);
        assert_eq!(resumption(&original), None);

        let mut suspended = suspension(&original, &rejection("b")).unwrap();
        assert_eq!(suspended["webhooks"], json!([]));
        assert_eq!(suspension(&suspended, &rejection("b")), None, "the API has not noticed it yet");
        let (resumed, services) = resumption(&suspended).unwrap();
        assert_eq!(resumed["webhooks"], original["webhooks"]);
        assert_eq!(resumed["metadata"]["annotations"], json!({ ANNOTATION: null, HOLD: null }));
        assert_eq!(services, ["policy/a", "policy/b"]);

        let mut held = suspended.clone();
        held["metadata"]["annotations"][HOLD] = json!("true");
        assert_eq!(resumption(&held), None, "its server ran, and rejected the control plane");

        suspended["webhooks"] = json!([webhook("new")]);
        assert_eq!(resumption(&suspended), None, "the owner has written them again");
    }
}
