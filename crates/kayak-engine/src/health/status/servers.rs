//! Finds out why the server of a webhook or of an aggregated API does not answer.

use kayak_core::health::cause;
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::ask::ApiAnswer;
use super::problems::{serves, text};
use crate::cluster::query::TIMEOUT;

/// A Service without a ready pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Server {
    Absent,
    /// The labels of its pods; none if they are unknown.
    Selects(Map<String, Value>),
}

/// Returns `None` if the Service `NAMESPACE/NAME` has a ready pod, or leads out of the cluster.
pub(super) async fn ask(client: &kube::Client, service: &str) -> Option<Server> {
    let (namespace, name) = service.split_once('/')?;
    let request = http::Request::get(format!("/api/v1/namespaces/{namespace}/services/{name}"));
    let found = timeout(TIMEOUT, client.request::<Value>(request.body(Vec::new()).ok()?));
    match tokio::join!(serves(client, service), found) {
        (true, _) => None,
        (false, Ok(Ok(found))) if found["spec"]["type"] == "ExternalName" => None,
        (false, Ok(Ok(found))) => {
            Some(Server::Selects(found["spec"]["selector"].as_object().cloned().unwrap_or_default()))
        }
        (false, Ok(Err(kube::Error::Api(status)))) if status.code == 404 => Some(Server::Absent),
        (false, _) => Some(Server::Selects(Map::new())),
    }
}

impl Server {
    pub(super) fn cause(&self, service: &str, api: &ApiAnswer) -> String {
        let Self::Selects(labels) = self else { return format!("its Service `{service}` does not exist") };
        let is_selected = |pod: &&Value| {
            service.split('/').next() == Some(text(pod, "/metadata/namespace"))
                && !labels.is_empty()
                && labels.iter().all(|(name, value)| pod["metadata"]["labels"][name] == *value)
        };
        let cause = cause::of_newest(api.pods.known().into_iter().flatten().filter(is_selected));
        let cause = cause.map(|cause| format!("; {cause}")).unwrap_or_default();
        format!("its Service `{service}` has no ready pod{cause}")
    }
}
