//! The Kubernetes API: server-side apply as field manager `kayak`, and previews of it.

mod conflict;
mod context;
pub mod pause;
mod preview;
pub(crate) mod programs;
mod redirect;
pub(crate) mod rollout;
mod service_address;
mod settle;
mod taints;

pub(crate) use preview::nodes;
pub use preview::{preview, preview_one};
pub use redirect::kubectl_flags;
pub(crate) use redirect::redirect;

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kayak_core::base::chain::chain;
use kayak_core::node::instance::failed_checks;
use kayak_core::object::applied::removed_fields;
use kayak_core::object::{Object, ObjectId};
use kayak_core::pki::API_SERVER_NAME;
use kayak_core::plan::Edit;
use kayak_system::pace;
use kube::api::{
    Api, DeleteParams, DynamicObject, Patch, PatchParams, PropagationPolicy, ValidationDirective,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;

use self::conflict::Resolution;
use self::settle::settle;

pub const FIELD_MANAGER: &str = "kayak";
/// How many objects are processed at the same time.
const PARALLEL: usize = 12;
/// How long one object is retried after its first failure. On a slow machine, the first request alone can take that long.
const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("the administrator's kubeconfig cannot be used")]
    Kubeconfig(#[source] kube::config::KubeconfigError),
    #[error("failed to create a client of the API")]
    Client(#[source] Box<kube::Error>),
    #[error("failed to {action} {id}")]
    Object { action: &'static str, id: String, source: Box<kube::Error> },
    #[error("failed to list kayak's objects of the kind {kind}")]
    List { kind: String, source: Box<kube::Error> },
    /// kayak would take it over, and delete it when the add-on is disabled.
    #[error(
        "{0} exists, but is not kayak's: remove it, or set `storage.enabled`, `metrics.server` or `ingress.enabled` to `false`"
    )]
    Foreign(ObjectId),
}

impl ApiError {
    pub(crate) fn object(action: &'static str, id: &ObjectId) -> impl FnOnce(kube::Error) -> Self {
        let id = id.to_string();
        move |source| Self::Object { action, id, source: Box::new(source) }
    }

    fn status(&self) -> Option<&kube::core::Status> {
        match self {
            Self::Object { source, .. } => match source.as_ref() {
                kube::Error::Api(status) => Some(status),
                _ => None,
            },
            Self::Kubeconfig(_) | Self::Client(_) | Self::List { .. } | Self::Foreign(_) => None,
        }
    }

    /// Whether the API rejects the object itself, such as a change of an immutable field.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Foreign(_))
            || self.status().is_some_and(|status| matches!(status.code, 400 | 422))
    }

    /// Whether the object's namespace does not exist.
    pub fn lacks_namespace(&self) -> bool {
        let about =
            self.status().filter(|status| status.code == 404).and_then(|status| status.details.as_ref());
        about.is_some_and(|about| about.kind == "namespaces")
    }
}

/// Creates a client for the first controller of a kubeconfig whose API is ready. It retries 15 times where the API
/// answers "429 Too Many Requests".
pub async fn client(kubeconfig: &str) -> Result<kube::Client, ApiError> {
    client_with_retries(kubeconfig, true).await
}

/// Creates a client without retries for each controller of a kubeconfig.
pub async fn clients(kubeconfig: &str) -> Result<Vec<kube::Client>, ApiError> {
    let parsed = Kubeconfig::from_yaml(kubeconfig).map_err(ApiError::Kubeconfig)?;
    let all = parsed.contexts.iter().map(|context| context.name.clone());
    // With several controllers, the current context is a duplicate of another one.
    let (current, mut others): (Vec<_>, Vec<_>) =
        all.partition(|name| Some(name) == parsed.current_context.as_ref());
    if others.is_empty() {
        others = current;
    }
    let mut clients = Vec::new();
    for context in others {
        clients.push(connect(parsed.clone(), Some(context), false).await?);
    }
    Ok(clients)
}

/// Evictions need a client without retries: a disruption budget that blocks one is a 429, too.
pub(crate) async fn client_with_retries(kubeconfig: &str, retry: bool) -> Result<kube::Client, ApiError> {
    let parsed = Kubeconfig::from_yaml(kubeconfig).map_err(ApiError::Kubeconfig)?;
    let context = context::choose(&parsed).await;
    connect(parsed, context, retry).await
}

pub(crate) async fn connect(
    kubeconfig: Kubeconfig,
    context: Option<String>,
    retry: bool,
) -> Result<kube::Client, ApiError> {
    // The timeout includes the handshake of a busy API server. It is short only where another controller can be tried.
    let connect_timeout = Duration::from_secs(if kubeconfig.clusters.len() > 1 { 5 } else { 30 });
    let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &options).await;
    let mut config = config.map_err(ApiError::Kubeconfig)?;
    if let Some(url) =
        redirect::of(&config.cluster_url.to_string()).and_then(|it| format!("https://{it}").parse().ok())
    {
        config.cluster_url = url;
    }
    // The user's proxy does not reach the machine's own nodes.
    config.proxy_url = None;
    config.connect_timeout = Some(pace::scaled(connect_timeout));
    // Every API server's certificate has this name. When the node's address has changed, the running one still has a
    // certificate for the old address.
    config.tls_server_name = Some(API_SERVER_NAME.into());
    config.default_retry = retry;
    kube::Client::try_from(config).map_err(|e| ApiError::Client(Box::new(e)))
}

pub fn handle(client: &kube::Client, id: &ObjectId) -> Api<DynamicObject> {
    let resource = resource(&id.api_version, &id.kind);
    match &id.namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

pub(crate) fn resource(api_version: &str, kind: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind))
}

/// Lists the objects of a kind in all namespaces.
pub(crate) async fn list(
    client: &kube::Client,
    api_version: &str,
    kind: &str,
) -> Result<Vec<Value>, ApiError> {
    let all: Api<DynamicObject> = Api::all_with(client.clone(), &resource(api_version, kind));
    let fail = |source| ApiError::List { kind: kind.into(), source: Box::new(source) };
    Ok(all.list(&kube::api::ListParams::default()).await.map_err(fail)?.into_iter().map(whole).collect())
}

/// `path` must have only characters of a URI.
pub(crate) fn get_request(path: &str) -> http::Request<Vec<u8>> {
    let mut request = http::Request::new(Vec::new());
    if let Ok(uri) = path.parse() {
        *request.uri_mut() = uri;
    }
    request
}

/// Reads an object, if it exists.
pub async fn get(client: &kube::Client, id: &ObjectId) -> Result<Option<DynamicObject>, ApiError> {
    handle(client, id).get_opt(&id.name).await.map_err(ApiError::object("read", id))
}

/// Fields that other field managers have edited and that were left alone, by object.
pub type LeftAlone = Vec<(ObjectId, Vec<Edit>)>;

/// Applies objects: first namespaces, then the rest in parallel. Edits of other field managers are kept and returned,
/// unless `force` takes the fields over.
pub async fn apply(client: &kube::Client, objects: &[&Object], force: bool) -> Result<LeftAlone, ApiError> {
    let (first, rest): (Vec<&Object>, Vec<&Object>) =
        objects.iter().partition(|o| o.id().kind == "Namespace");
    let mut left_alone = Vec::new();
    for objects in [first, rest] {
        let applied: LeftAlone = stream::iter(objects)
            .map(|object| apply_one(client, object, force))
            .buffered(PARALLEL)
            .try_collect()
            .await?;
        left_alone.extend(applied.into_iter().filter(|(_, edits)| !edits.is_empty()));
    }
    Ok(left_alone)
}

async fn apply_one(
    client: &kube::Client,
    desired: &Object,
    mut force: bool,
) -> Result<(ObjectId, Vec<Edit>), ApiError> {
    let id = desired.id();
    let api = handle(client, &id);
    let mut deadline = None;
    let (mut object, taints) = taints::split(desired);
    if id.kind == "Node" {
        // Before the object's digest is written: an interruption in between must not look like an edit.
        while let Err(error) = taints::ensure(&api, &object, &taints, force).await {
            retry(&id, "taint", error, &mut deadline).await?;
        }
    }
    let mut edits = Vec::new();
    loop {
        let Err(error) = attempt(&api, &mut object, force, &mut edits).await else { return Ok((id, edits)) };
        if let Some(conflict) = conflict::of(&error)
            && let Ok(Some(live)) = api.get_opt(&id.name).await
        {
            match conflict::resolve(conflict, &mut object, &whole(live)) {
                Some(Resolution::Omitted(found)) => {
                    edits.extend(found);
                    continue;
                }
                Some(Resolution::Force) => {
                    force = true;
                    continue;
                }
                None => {}
            }
        }
        if service_address::is_taken(&error) && service_address::release(client, &object).await? {
            continue;
        }
        retry(&id, "apply", error, &mut deadline).await?;
    }
}

/// Applies an object without the fields that others have removed from it.
async fn attempt(
    api: &Api<DynamicObject>,
    object: &mut Object,
    force: bool,
    edits: &mut Vec<Edit>,
) -> Result<(), kube::Error> {
    let name = object.id().name;
    if !force
        && let Some(live) = api.get_opt(&name).await?.map(significant)
        && !removed_fields(object.value(), &live).is_empty()
    {
        edits.extend(settle(api, object, &live).await?.edits);
    }
    api.patch(&name, &params(force, false), &Patch::Apply(object.value())).await.map(drop)
}

/// Applies one object, by force and without retries.
pub async fn force_apply(client: &kube::Client, object: &Object) -> Result<(), ApiError> {
    let id = object.id();
    let applied =
        handle(client, &id).patch(&id.name, &params(true, false), &Patch::Apply(object.value())).await;
    applied.map(drop).map_err(ApiError::object("apply", &id))
}

/// Deletes objects and their dependents. Pods get no grace period: kayak only deletes pods that have ended, or whose node
/// was removed.
pub async fn delete(client: &kube::Client, ids: &[ObjectId]) -> Result<(), ApiError> {
    for id in ids {
        let params = DeleteParams {
            propagation_policy: Some(PropagationPolicy::Background),
            grace_period_seconds: (id.kind == "Pod").then_some(0),
            ..DeleteParams::default()
        };
        let mut deadline = None;
        loop {
            match handle(client, id).delete(&id.name, &params).await {
                Ok(_) => break,
                Err(kube::Error::Api(status)) if status.code == 404 => break,
                Err(error) => retry(id, "delete", error, &mut deadline).await?,
            }
        }
    }
    Ok(())
}

/// Waits a moment before a request is repeated, or returns its error. During a pivot an API server closes connections, and
/// a new one rejects requests until it has created its roles and namespaces.
async fn retry(
    id: &ObjectId,
    action: &'static str,
    error: kube::Error,
    deadline: &mut Option<tokio::time::Instant>,
) -> Result<(), ApiError> {
    let now = tokio::time::Instant::now();
    if !is_temporary(&error) || now >= *deadline.get_or_insert(now + TIMEOUT * pace::slowness()) {
        return Err(ApiError::object(action, id)(error));
    }
    tracing::debug!(%id, %error, "will be retried");
    tokio::time::sleep(Duration::from_millis(100)).await;
    Ok(())
}

/// Asks an API server whether it is ready. Of its list of checks, the error has only those that fail.
pub(crate) async fn ready(client: &kube::Client) -> Result<(), String> {
    let Err(error) = client.request_text(get_request("/readyz")).await else { return Ok(()) };
    let text = chain(&error);
    let failed = failed_checks(&text);
    Err(if failed.is_empty() { text } else { format!("its check of {} fails", failed.join(", ")) })
}

/// Returns an object as one value, with its metadata.
pub(crate) fn whole(object: DynamicObject) -> Value {
    let mut value = object.data;
    value["metadata"] = serde_json::to_value(object.metadata).unwrap_or_default();
    value
}

/// Returns an object without its status and the metadata that every write changes.
fn significant(object: DynamicObject) -> Value {
    let mut value = whole(object);
    if let Some(fields) = value.as_object_mut() {
        fields.remove("status");
    }
    if let Some(metadata) = value["metadata"].as_object_mut() {
        for field in ["managedFields", "resourceVersion", "generation"] {
            metadata.remove(field);
        }
    }
    value
}

fn params(force: bool, dry_run: bool) -> PatchParams {
    PatchParams {
        dry_run,
        force,
        field_manager: Some(FIELD_MANAGER.into()),
        field_validation: Some(ValidationDirective::Strict),
    }
}

fn is_temporary(error: &kube::Error) -> bool {
    match error {
        kube::Error::Api(status) => matches!(status.code, 403 | 404 | 409 | 429 | 500..=599),
        kube::Error::Service(_) | kube::Error::HyperError(_) => true,
        _ => false,
    }
}
