//! Clients of the cluster's API.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Node;
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::base::ports::API_PORT;
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::core::Status;
use kube::runtime::watcher;
use serde_json::{Value, json};

use crate::client::raw::Raw;
use crate::system::wait;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("failed to wait for `{}`", path.display())]
    Wait {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("failed to use `{}`", path.display())]
    Kubeconfig {
        path: PathBuf,
        #[source]
        source: Box<KubeconfigError>,
    },
    #[error("failed to set up a client from `{}`", path.display())]
    Client {
        path: PathBuf,
        #[source]
        source: Box<kube::Error>,
    },
    #[error("failed to annotate this node's object")]
    Annotate(#[source] ApiError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ApiError {
    /// Only the message: kube's own error repeats the whole response.
    #[error("{message}")]
    Refused { code: u16, message: String },
    #[error(transparent)]
    Request(Box<kube::Error>),
    #[error(transparent)]
    Watch(Box<watcher::Error>),
}

impl ApiError {
    /// Whether the resource version of a watch is too old. The watcher starts again by itself.
    pub(crate) fn is_expired(&self) -> bool {
        matches!(self, Self::Refused { code: 410, .. })
    }

    /// Whether the API rejects the client's certificate. A new client reads the current one.
    pub(crate) fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Refused { code: 401, .. })
    }

    /// Whether the error is usual while a control plane starts or ends: no server answers, or RBAC rules are missing.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Refused { code, .. } => matches!(code, 403 | 410 | 429 | 500..),
            Self::Request(_) => true,
            Self::Watch(_) => false,
        }
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Self::Refused { code: status.code, message: status.message }
    }
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => (*status).into(),
            other => Self::Request(Box::new(other)),
        }
    }
}

impl From<watcher::Error> for ApiError {
    fn from(error: watcher::Error) -> Self {
        use watcher::Error::{InitialListFailed, WatchError, WatchFailed, WatchStartFailed};
        match error {
            InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error) => error.into(),
            WatchError(status) => (*status).into(),
            other @ watcher::Error::NoResourceVersion => Self::Watch(Box::new(other)),
        }
    }
}

/// Waits for the kubeconfig, and creates a client.
///
/// The client keeps the current certificate. Create another one after an error, because the kubelet renews its
/// certificate.
pub(crate) async fn client(kubeconfig: &str) -> Result<Client, ClusterError> {
    client_at(kubeconfig, None).await
}

/// Creates a client of this controller's own API server. A connection to another one would hang when that node loses
/// power.
pub(crate) async fn client_of_own_server(kubeconfig: &str) -> Result<Client, ClusterError> {
    client_at(kubeconfig, Some(&format!("https://{}:{API_PORT}", Ipv4Addr::LOCALHOST))).await
}

async fn client_at(kubeconfig: &str, server: Option<&str>) -> Result<Client, ClusterError> {
    let path = Path::new(kubeconfig);
    let failed = |source| ClusterError::Kubeconfig { path: path.to_owned(), source: Box::new(source) };
    wait::for_path(path).await.map_err(|source| ClusterError::Wait { path: path.to_owned(), source })?;
    let mut parsed = Kubeconfig::read_from(path).map_err(failed)?;
    if let Some(server) = server {
        let clusters = parsed.clusters.iter_mut().filter_map(|named| named.cluster.as_mut());
        clusters.for_each(|cluster| cluster.server = Some(server.to_owned()));
    }
    let config = kube::Config::from_custom_kubeconfig(parsed, &KubeConfigOptions::default()).await;
    let client = Client::try_from(config.map_err(failed)?);
    client.map_err(|source| ClusterError::Client { path: path.to_owned(), source: Box::new(source) })
}

/// Merges annotations into this node's object; null removes one.
pub(crate) async fn annotate_node(node: &str, annotations: Value) -> Result<(), ClusterError> {
    let nodes = Api::<Raw<Node>>::all(client(KUBELET_KUBECONFIG).await?);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    let patched = nodes.patch(node, &PatchParams::default(), &patch).await;
    patched.map(drop).map_err(|error| ClusterError::Annotate(error.into()))
}
