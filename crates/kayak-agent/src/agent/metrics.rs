//! Serves metrics to Prometheus: the agent's at `/metrics`, and those of components that listen on loopback at
//! `/metrics/COMPONENT`. As with Kubernetes' components, clients need a token that may get `/metrics`.

mod own;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use kayak_core::base::chain::chain;
use kayak_core::base::names::{ETCD, KUBE_PROXY};
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::base::ports::{ETCD_HEALTH_PORT, METRICS_PORT, PROXY_METRICS_PORT};
use kayak_core::node::NodeConfig;
use kayak_core::object::digest;
use kayak_system::pace::timeout;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::client::cluster;
use crate::client::http_client::Connection;
use crate::client::https_server::{Failure, Server, Stream};
use crate::client::tls::TlsClient;
use crate::network::policies;
use crate::status::StatusStore;

pub(crate) const SUBJECT: &str = "server of metrics";
/// How long a token stays accepted without another review.
const CACHED: Duration = Duration::from_mins(2);
/// The same while the API does not answer, which is when metrics matter most.
const CACHED_WITHOUT_API: Duration = Duration::from_hours(1);
const REVIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than the usual intervals of Prometheus.
const IDLE: Duration = Duration::from_mins(2);

type Response = hyper::Response<Either<Full<Bytes>, Incoming>>;

struct Endpoint {
    config: NodeConfig,
    status_store: StatusStore,
    /// The digests of tokens, each with the time of its review.
    accepted: Mutex<BTreeMap<String, Instant>>,
    /// Held during a review, so that strangers cannot flood the API in the name of the kubelet.
    reviewing: Mutex<()>,
}

pub(crate) async fn run(config: NodeConfig, status_store: StatusStore) {
    let server =
        Server { subject: SUBJECT, address: (config.address, METRICS_PORT).into(), verifies_clients: false };
    let endpoint = Arc::new(Endpoint {
        config,
        status_store: status_store.clone(),
        accepted: Mutex::default(),
        reviewing: Mutex::default(),
    });
    server.run(&status_store, move |stream| serve(stream, endpoint)).await;
}

async fn serve(stream: Stream, endpoint: Arc<Endpoint>) -> Result<(), Failure> {
    let endpoint = &endpoint;
    let service = service_fn(|request| async move {
        let answer = endpoint.answer(&request).await;
        Ok::<_, Infallible>(
            answer.unwrap_or_else(|error| text(StatusCode::SERVICE_UNAVAILABLE, chain(&*error))),
        )
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(16 << 10);
    Ok(server.serve_connection(TokioIo::new(stream), service).await?)
}

impl Endpoint {
    async fn answer(&self, request: &Request<Incoming>) -> Result<Response, Failure> {
        let token =
            request.headers().get(AUTHORIZATION).and_then(|it| it.to_str().ok()?.strip_prefix("Bearer "));
        let Some(token) = token else {
            return Ok(text(StatusCode::UNAUTHORIZED, "a token is needed".into()));
        };
        if !self.accepts(token).await? {
            return Ok(text(StatusCode::FORBIDDEN, "the token may not get `/metrics`".into()));
        }
        if request.uri().path() == "/metrics" {
            let (status, failovers) = (self.status_store.status(), self.status_store.failovers());
            let dropped = policies::dropped_packets().await?;
            return Ok(text(
                StatusCode::OK,
                tokio::task::spawn_blocking(move || own::render(&status, failovers, dropped)).await??,
            ));
        }
        let component = request.uri().path().strip_prefix("/metrics/").unwrap_or_default();
        let frontend =
            self.config.frontends.iter().find(|it| it.component == component && !it.own.is_empty());
        let (port, tls) = match (component, frontend) {
            (ETCD, _) if self.config.controller.is_some() => (ETCD_HEALTH_PORT, None),
            (KUBE_PROXY, _) => (PROXY_METRICS_PORT, None),
            (_, Some(it)) => {
                (it.port, Some(TlsClient::new(&it.server_name, it.ca_file.clone().into(), None)?))
            }
            (_, None) => return Ok(text(StatusCode::NOT_FOUND, "this node has no such component".into())),
        };
        let passed = [ACCEPT, ACCEPT_ENCODING].into_iter().chain(tls.is_some().then_some(AUTHORIZATION));
        let headers: HeaderMap = passed
            .filter_map(|name| request.headers().get(&name).map(|value| (name, value.clone())))
            .collect();
        let mut connection =
            Connection::open(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port), tls.as_ref()).await?;
        Ok(connection.send("/metrics", headers).await?.map(Either::Right))
    }

    async fn accepts(&self, token: &str) -> Result<bool, Failure> {
        let key = digest(token.as_bytes());
        let age = self.accepted.lock().await.get(&key).map_or(Duration::MAX, Instant::elapsed);
        if age < CACHED {
            return Ok(true);
        }
        let reviewed = timeout(REVIEW_TIMEOUT, async {
            let _alone = self.reviewing.lock().await;
            review(token).await
        });
        let is_allowed = match reviewed.await.unwrap_or_else(|late| Err(late.into())) {
            Err(_) if age < CACHED_WITHOUT_API => return Ok(true),
            reviewed => reviewed?,
        };
        let mut accepted = self.accepted.lock().await;
        accepted.retain(|other, time| *other != key && time.elapsed() < CACHED_WITHOUT_API);
        accepted.extend(is_allowed.then(|| (key, Instant::now())));
        Ok(is_allowed)
    }
}

async fn review(token: &str) -> Result<bool, Failure> {
    let client = cluster::client(KUBELET_KUBECONFIG).await?;
    let owner = ask(&client, "authentication.k8s.io/v1/tokenreviews", json!({ "token": token })).await?;
    if owner["authenticated"] != true {
        return Ok(false);
    }
    let (user, attributes) = (&owner["user"], json!({ "path": "/metrics", "verb": "get" }));
    let access =
        json!({ "user": user["username"], "groups": user["groups"], "nonResourceAttributes": attributes });
    Ok(ask(&client, "authorization.k8s.io/v1/subjectaccessreviews", access).await?["allowed"] == true)
}

async fn ask(client: &kube::Client, resource: &str, spec: Value) -> Result<Value, Failure> {
    let request =
        Request::post(format!("/apis/{resource}")).body(json!({ "spec": spec }).to_string().into_bytes())?;
    Ok(client.request::<Value>(request).await?["status"].take())
}

fn text(status: StatusCode, body: String) -> Response {
    let mut response = Response::new(Either::Left(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    response
}
