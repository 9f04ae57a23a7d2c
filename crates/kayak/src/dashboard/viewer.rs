//! Requests to the API with the viewer's permissions. Errors are texts for the page.

use std::cell::Cell;
use std::time::Duration;

use futures::AsyncReadExt as _;
use hyper::Request;
use hyper::header::ACCEPT;
use hyper::http::request::Builder;
use kayak_core::base::chain::chain;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(3);

pub struct Viewer {
    client: kube::Client,
    /// The last answer of the API.
    sees_all: Cell<bool>,
}

impl Viewer {
    pub fn new(mut config: kube::Config) -> Result<Self, kube::Error> {
        // As for kayak's other clients: the user's proxy does not reach the nodes.
        config.proxy_url = None;
        Ok(Self { client: config.try_into()?, sees_all: Cell::new(false) })
    }

    async fn send(&self, request: Builder, body: Vec<u8>) -> Result<String, kube::Error> {
        let request = request.body(body).map_err(kube::Error::HttpError)?;
        let read = async {
            let mut bytes = Vec::new();
            let mut stream = std::pin::pin!(self.client.request_stream(request).await?);
            stream.read_to_end(&mut bytes).await.map_err(kube::Error::ReadEvents)?;
            // Logs need not be UTF-8.
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        tokio::time::timeout(TIMEOUT, read)
            .await
            .unwrap_or_else(|late| Err(kube::Error::Service(late.into())))
    }

    async fn get(&self, path: &str, accept: &str) -> Result<String, String> {
        self.send(Request::get(path).header(ACCEPT, accept), Vec::new()).await.map_err(|error| match error {
            kube::Error::Api(status) => status.message,
            other => format!("The API does not answer: {}", chain(&other)),
        })
    }

    pub(super) async fn text(&self, path: &str) -> Result<String, String> {
        self.get(path, "*/*").await
    }

    pub(super) async fn json(&self, path: &str) -> Result<Value, String> {
        serde_json::from_str(&self.text(path).await?).map_err(|error| error.to_string())
    }

    /// Returns objects with the columns that `kubectl get` prints.
    pub(super) async fn table(&self, path: &str) -> Result<Value, String> {
        serde_json::from_str(&self.get(path, "application/json;as=Table;g=meta.k8s.io;v=v1").await?)
            .map_err(|error| error.to_string())
    }

    /// Whether the viewer may list the pods of all namespaces. Without an API the last answer stays: then the problems matter most.
    pub(super) async fn sees_all(&self) -> bool {
        let review = json!({ "spec": { "resourceAttributes": { "verb": "list", "resource": "pods" } } });
        let request = Request::post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews");
        match self.send(request, review.to_string().into_bytes()).await {
            Ok(answer) => self
                .sees_all
                .set(serde_json::from_str(&answer).is_ok_and(|it: Value| it["status"]["allowed"] == true)),
            Err(kube::Error::Api(status)) if matches!(status.code, 401 | 403) => self.sees_all.set(false),
            Err(error) => tracing::debug!("{}", chain(&error)),
        }
        self.sees_all.get()
    }

    /// Returns the namespace to show by default; an empty one stands for all.
    pub(super) fn namespace(&self) -> &str {
        if self.sees_all.get() { "" } else { self.client.default_namespace() }
    }
}

/// Returns the path of a list, such as `/api/v1/namespaces/web/pods`.
pub(super) fn path(api: &str, namespace: &str, resource: &str) -> String {
    if namespace.is_empty() {
        format!("/{api}/{resource}")
    } else {
        format!("/{api}/namespaces/{namespace}/{resource}")
    }
}
