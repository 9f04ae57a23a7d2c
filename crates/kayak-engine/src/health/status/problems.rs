//! Finds the causes that keep a cluster from working although all of its components answer.

use std::collections::BTreeSet;

use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kayak_core::base::chain::chain;
use kayak_core::health::fix::Fix;
use kayak_core::object::{MANAGED_BY, Object};
use kayak_core::plan::Fact;
use serde::Serialize;
use serde_json::{Value, json};

use super::ask::{ApiAnswer, list};
use super::rejected::{self, Admission};
use super::servers;
use crate::cluster::query::{TIMEOUT, within};

/// The lease that `kayak status` writes to find out whether the API takes writes. A machine that joined may only write that
/// of its node.
pub(crate) const PROBE: (&str, &str) = ("kube-system", "kayak-status");
/// How many pods one line names.
const NAMED: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub what: String,
    /// In RFC 3339.
    pub since: Option<String>,
    pub fix: Option<Fix>,
}

impl Problem {
    pub(super) fn new(what: String) -> Self {
        Self { what, since: None, fix: None }
    }

    pub(super) fn fixed_by(self, fix: Fix) -> Self {
        Self { fix: Some(fix), ..self }
    }

    pub(super) fn since(self, time: &Value) -> Self {
        Self { since: time.as_str().map(str::to_owned), ..self }
    }
}

/// The objects in which [`find`] looks for problems.
#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    /// Why a test write failed.
    pub(super) refused: Option<String>,
    pub(super) admission: Admission,
    /// Whether the API lacks the roles that it creates at each start. No controller works without them.
    lacks_roles: bool,
    api_services: Vec<Value>,
    /// As `NAMESPACE/NAME`.
    pub(super) network_policies: Vec<String>,
}

/// Queries the API. Failed queries are left out: the report's checks say already that the API does not answer. A machine that
/// joined may read nothing of this.
pub(super) async fn ask(client: &kube::Client, joined: Option<&str>, objects: &[Object]) -> Evidence {
    const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
    let lease = joined.map_or(PROBE, |node| ("kube-node-lease", node));
    let written = within("the API", TIMEOUT, write(client, lease));
    if joined.is_some() {
        return Evidence { refused: written.await.known().err(), ..Evidence::default() };
    }
    let ask = async |path: &str| match within("the API", TIMEOUT, list(client, path)).await {
        Fact::Known(items) => items,
        Fact::Unknown(reason) => {
            tracing::debug!("{path}: {reason}");
            Vec::new()
        }
    };
    let (written, lacks_roles, refusal, not_created, validating, mutating, api_services, policies) = tokio::join!(
        written,
        lacks_roles(client),
        rejected::refusal(client, objects),
        ask("/api/v1/namespaces/kube-system/events?fieldSelector=reason%3DFailedCreate"),
        ask(VALIDATING),
        ask(MUTATING),
        ask("/apis/apiregistration.k8s.io/v1/apiservices"),
        ask("/apis/networking.k8s.io/v1/networkpolicies"),
    );
    let mut webhooks = rejected::webhooks("validatingwebhookconfiguration", &validating);
    webhooks.extend(rejected::webhooks("mutatingwebhookconfiguration", &mutating));
    let services = webhooks.iter().filter_map(|webhook| webhook.needs.clone());
    let services: BTreeSet<_> = services.chain(api_services.iter().filter_map(unavailable_server)).collect();
    let down = join_all(services.into_iter().map(async |service| {
        let server = servers::ask(client, &service).await?;
        Some((service, server))
    }));
    let mut limits = Vec::new();
    // One cause is one line.
    let refusal = refusal.filter(|_| written.known().is_ok());
    let is_accepted = not_created.is_empty() && refusal.is_none();
    for kind in if is_accepted { &[][..] } else { &["limitrange", "resourcequota"] } {
        let found = ask(&format!("/api/v1/namespaces/kube-system/{kind}s")).await;
        limits.extend(found.iter().map(|it| format!("{kind}/{}", text(it, "/metadata/name"))));
    }
    let down = down.await.into_iter().flatten().collect();
    Evidence {
        refused: written.known().err(),
        admission: Admission { webhooks, down, refusal, not_created, limits },
        lacks_roles,
        api_services,
        network_policies: policies.iter().map(pod_name).collect(),
    }
}

async fn lacks_roles(client: &kube::Client) -> bool {
    let role = "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:kube-controller-manager";
    let Ok(request) = http::Request::get(role).body(Vec::new()) else { return false };
    let answer = tokio::time::timeout(TIMEOUT, client.request::<Value>(request)).await;
    matches!(answer, Ok(Err(kube::Error::Api(status))) if status.code == 404)
}

/// Writes an annotation of a lease, and checks that the response contains what was written.
pub(crate) async fn write(client: &kube::Client, (namespace, name): (&str, &str)) -> Result<(), String> {
    let now = Timestamp::now().to_string();
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{name}");
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": { "name": name, "namespace": namespace, "annotations": { "kayak/checked-at": now } },
    });
    let request = http::Request::patch(format!("{path}?fieldManager=kayak-status&force=true"))
        .header("Content-Type", "application/apply-patch+yaml")
        .body(lease.to_string().into_bytes())
        .map_err(|error| chain(&error))?;
    let written: Value = client.request(request).await.map_err(|error| chain(&error))?;
    match written.pointer("/metadata/annotations/kayak~1checked-at").and_then(Value::as_str) {
        Some(time) if time == now => Ok(()),
        other => Err(format!("it stored {other:?} instead of `{now}`")),
    }
}

/// Whether a Service, named as `NAMESPACE/NAME`, has a ready pod.
pub(crate) async fn serves(client: &kube::Client, service: &str) -> bool {
    let (namespace, name) = service.split_once('/').unwrap_or_default();
    let slices = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3D{name}"
    );
    let slices = within("the API", TIMEOUT, list(client, &slices)).await;
    let mut endpoints = slices.known().into_iter().flatten().flat_map(|slice| items(slice, "/endpoints"));
    endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false)
}

/// Sorts the problems with the widest effect first.
pub(super) fn find(evidence: &Evidence, api: &ApiAnswer) -> Vec<Problem> {
    // The line about the webhook explains it.
    let refused = evidence.refused.iter().filter(|reason| !evidence.admission.is_of_dead(reason));
    let problem = |reason: &String| Problem {
        // After a restart, the API still lists endpoints of a webhook whose pods are gone.
        fix: evidence.admission.fix_of_webhook(reason),
        ..Problem::new(format!("the API accepts no writes: {reason}"))
    };
    let mut found: Vec<_> = refused.map(problem).collect();
    if evidence.lacks_roles {
        let what = "the API has lost the roles of Kubernetes' own components".into();
        found.push(Problem::new(what).fixed_by(Fix::rebuild()));
    }
    found.extend(evidence.admission.blocking_webhooks(evidence.refused.as_deref(), api));
    found.extend(evidence.admission.suspended_webhooks());
    found.extend(api_services(&evidence.api_services));
    found.extend(evidence.admission.rejections(api));
    found
}

/// Describes the webhooks and aggregated APIs of applications whose servers do not answer. They may only be starting.
pub(super) fn warnings(evidence: &Evidence, api: &ApiAnswer) -> Vec<String> {
    let mut warnings = evidence.admission.warnings(evidence.refused.as_deref(), api);
    for api_service in &evidence.api_services {
        let Some((service, available)) = unavailable_server(api_service).zip(availability(api_service))
        else {
            continue;
        };
        let server = evidence.admission.down.get(&service);
        let cause = server.map_or_else(|| text(available, "/message").into(), |it| it.cause(&service, api));
        warnings.push(format!("the API `{}` does not answer: {cause}", text(api_service, "/metadata/name")));
    }
    warnings
}

fn availability(api_service: &Value) -> Option<&Value> {
    items(api_service, "/status/conditions").find(|condition| condition["type"] == "Available")
}

/// Returns the Service of an application's aggregated API, if it exists and does not answer. The check of metrics-server's
/// DaemonSet reports its missing pods.
fn unavailable_server(api_service: &Value) -> Option<String> {
    let (available, service) = (availability(api_service)?, &api_service["spec"]["service"]);
    let is_down = available["status"] == "False" && available["reason"] != "ServiceNotFound";
    (is_down && api_service["metadata"]["labels"][MANAGED_BY] != "kayak")
        .then(|| format!("{}/{}", text(service, "/namespace"), text(service, "/name")))
}

/// Finds aggregated APIs, such as metrics, whose Service is gone. Until they go too, no namespace can be deleted.
fn api_services(all: &[Value]) -> impl Iterator<Item = Problem> {
    all.iter().filter_map(|service| {
        let available = availability(service).filter(|available| available["reason"] == "ServiceNotFound")?;
        let name = text(service, "/metadata/name");
        let what = format!("the API `{name}` does not answer: {}", text(available, "/message"));
        let is_own = service["metadata"]["labels"][MANAGED_BY] == "kayak";
        let fix = if is_own { Fix::up() } else { Fix::delete(&format!("apiservice/{name}")) };
        Some(Problem::new(what).since(&available["lastTransitionTime"]).fixed_by(fix))
    })
}

pub(super) fn pod_name(pod: &Value) -> String {
    format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"))
}

/// Joins the first pods' names.
pub(super) fn names(mut pods: Vec<String>) -> String {
    let more = pods.len().saturating_sub(NAMED);
    if more > 0 {
        pods.truncate(NAMED);
        pods.push(format!("{more} more"));
    }
    pods.join(", ")
}

pub(super) fn items<'a>(value: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

pub(super) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests;
