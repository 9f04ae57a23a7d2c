//! Reads the pods of this node, and the objects that they refer to, from the API.
//!
//! The kubelet's credentials give access to exactly these objects. No RBAC role of the agent could be as narrow.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::health::cause::{self, Cause};
use kayak_core::node::checkpoint::generation::Origin;
use kayak_core::node::checkpoint::pod::{Kind, Refusal, Resolved, Sources, references, resolve};
use kube::api::{Api, ListParams};
use kube::{Client, Resource};
use serde_json::Value;

use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::raw::Raw;

const NAMESPACE: &str = "kube-system";

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to list the pods of this node")]
    List(#[source] ApiError),
    #[error("failed to get {kind} `{name}`")]
    Get {
        kind: String,
        name: String,
        #[source]
        source: ApiError,
    },
    #[error("the API has another pod `{0}` than the one that runs here")]
    Replaced(String),
    #[error(transparent)]
    Refused(Refusal),
}

impl FetchError {
    /// Whether the error is usual while a control plane starts or ends.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::List(error) | Self::Get { source: error, .. } => error.is_transient(),
            Self::Replaced(_) => true,
            Self::Cluster(_) | Self::Refused(_) => false,
        }
    }
}

pub(super) async fn client() -> Result<Client, FetchError> {
    cluster::client(KUBELET_KUBECONFIG).await.map_err(FetchError::Cluster)
}

/// Converts the pod of a control-plane component to a static pod, whose volumes are in `directory`.
pub(super) async fn static_pod(
    component: &str,
    node: &str,
    of: &Origin,
    directory: &str,
) -> Result<Resolved, FetchError> {
    let client = client().await?;
    let pod = get::<Pod>(&client, NAMESPACE, &of.pod).await?;
    if pod["metadata"]["uid"] != *of.uid {
        return Err(FetchError::Replaced(of.pod.clone()));
    }
    let sources = sources(&client, NAMESPACE, &pod).await?;
    resolve(&pod, component, node, directory, &sources).map_err(FetchError::Refused)
}

/// Reads the Secrets and ConfigMaps that a pod refers to. Missing ones are left out: the reference may be optional.
pub(super) async fn sources(client: &Client, namespace: &str, pod: &Value) -> Result<Sources, FetchError> {
    let mut sources = Sources::default();
    for (kind, name) in references(pod) {
        let object = match kind {
            Kind::Secret => get::<Secret>(client, namespace, &name).await,
            Kind::ConfigMap => get::<ConfigMap>(client, namespace, &name).await,
        };
        match object {
            Ok(object) => sources.add(kind, &name, &object).map_err(FetchError::Refused)?,
            Err(FetchError::Get { source: ApiError::Refused { code: 404, .. }, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sources)
}

async fn get<K>(client: &Client, namespace: &str, name: &str) -> Result<Value, FetchError>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug,
{
    let api: Api<Raw<K>> = Api::namespaced(client.clone(), namespace);
    let object = api.get(name).await.map_err(|source| {
        let kind = K::kind(&()).into_owned();
        FetchError::Get { kind, name: name.into(), source: source.into() }
    })?;
    Ok(object.into_value())
}

/// Lists the pods of this node, in one namespace or in all. The API server reads the current state from etcd, or checks
/// that its cache is current.
pub(super) async fn pods(
    client: &Client,
    namespace: Option<&str>,
    node: &str,
) -> Result<Vec<Value>, FetchError> {
    let pods: Api<Raw<Pod>> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    let of_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let list = pods.list(&of_node).await.map_err(|source| FetchError::List(source.into()))?;
    if list.metadata.continue_.is_some_and(|rest| !rest.is_empty()) {
        // A pod that is missing in a part of the list is not gone.
        let message = "the list is incomplete".into();
        return Err(FetchError::List(ApiError::Refused { code: 500, message }));
    }
    Ok(list.items.into_iter().map(Raw::into_value).collect())
}

/// Whether the API has a pod of the component for this node that has not ended and is not being deleted.
pub(super) async fn has_pod(component: &str, node: &str) -> Result<bool, FetchError> {
    let pods = pods(&client().await?, Some(NAMESPACE), node).await?;
    Ok(pods.iter().any(|pod| {
        let metadata = &pod["metadata"];
        // Checkpoints and the temporary control plane have other labels.
        metadata["labels"]["app.kubernetes.io/name"] == component
            && metadata["deletionTimestamp"].is_null()
            && !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
    }))
}

/// Finds out why the component's pod on this node does not serve.
pub(super) async fn cause(component: &str, node: &str) -> Result<Cause, FetchError> {
    Ok(cause::find(component, &pods(&client().await?, Some(NAMESPACE), node).await?))
}
