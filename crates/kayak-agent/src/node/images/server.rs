//! Serves a controller's images and programs to nodes of the cluster, read-only.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use k8s_openapi::api::core::v1::ConfigMap;
use kayak_core::base::names::{JOINED_CONFIG_MAP, NODES_CONFIG_MAP};
use kayak_core::base::paths::CRI_SOCKET;
use kayak_cri::containerd::Descriptor;
use kube::Api;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::request::Wanted;
use super::served::{self, Served};
use crate::client::cluster::{self, ApiError};
use crate::client::https_server::{Failure, Server, Stream};
use crate::node::programs;
use crate::status::StatusStore;

const BLOBS: &str = "/var/lib/containerd/io.containerd.content.v1.content/blobs/sha256";
/// Larger manifests are not read; containerd refuses them too.
const LARGEST_MANIFEST: i64 = 4 << 20;
const CHUNK: usize = 256 << 10;

type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

pub(crate) async fn run(address: SocketAddr, kubeconfig: String, status_store: StatusStore) {
    let server = Server { subject: "image server", address, verifies_clients: true };
    let registries = Served::default();
    let shared = registries.clone();
    let serving = server.run(&status_store, move |stream| serve(stream, kubeconfig, shared));
    tokio::join!(serving, registries.run(&status_store));
}

async fn serve(stream: Stream, kubeconfig: String, registries: Served) -> Result<(), Failure> {
    const STRANGER: &str = "the client is no node of the cluster";
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let node = certificate.and_then(|certificate| node_of(certificate)).ok_or(STRANGER)?;
    match is_in_cluster(&kubeconfig, &node).await {
        Ok(true) => {}
        Ok(false) => return Err(STRANGER.into()),
        // Every node asks every few seconds, and the agent's status says already that the API is away.
        Err(error) if error.downcast_ref().is_some_and(ApiError::is_transient) => {
            tracing::debug!(node, "failed to look up a client of the image server: {error}");
            return Ok(());
        }
        Err(error) => return Err(error),
    }
    let registries = &registries;
    let service =
        service_fn(|request| async move { Ok::<_, Infallible>(answer(&request, registries).await) });
    Ok(http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service).await?)
}

/// Returns the name of the node that a kubelet's certificate is for.
fn node_of(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let subject = certificate.subject();
    let mut groups = subject.iter_organization().filter_map(|group| group.as_str().ok());
    let user = subject.iter_common_name().next()?.as_str().ok()?;
    groups
        .any(|group| group == "system:nodes")
        .then(|| user.strip_prefix("system:node:").map(str::to_owned))?
}

/// The certificate of a removed node stays valid for up to a year.
async fn is_in_cluster(kubeconfig: &str, node: &str) -> Result<bool, Failure> {
    let client = cluster::client_of_own_server(kubeconfig).await?;
    let maps: Api<ConfigMap> = Api::namespaced(client, "kube-system");
    for name in [NODES_CONFIG_MAP, JOINED_CONFIG_MAP] {
        let map = maps.get_opt(name).await.map_err(ApiError::from)?;
        if map.and_then(|map| map.data).is_some_and(|data| data.contains_key(node)) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn answer(request: &Request<Incoming>, registries: &Served) -> Response<Body> {
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return empty(StatusCode::METHOD_NOT_ALLOWED);
    }
    let uri = request.uri();
    if uri.path() == programs::URL_PATH {
        return send_programs();
    }
    let query = uri.query().unwrap_or_default();
    if uri.path() == served::URL_PATH {
        let list = registries.answer(query).await;
        return list
            .map_or_else(|| empty(StatusCode::SERVICE_UNAVAILABLE), |list| body(io::Cursor::new(list)));
    }
    let Some(wanted) = Wanted::parse(uri.path(), query) else {
        return empty(StatusCode::NOT_FOUND);
    };
    // The client asks the next controller.
    let Ok(Ok(images)) = kayak_cri::pinned_images(CRI_SOCKET).await else {
        return empty(StatusCode::SERVICE_UNAVAILABLE);
    };
    let read = |blob: &Descriptor| {
        let path = path_of(&blob.digest).filter(|_| blob.size <= LARGEST_MANIFEST)?;
        std::fs::read(path).ok()
    };
    let found = wanted.find(images, read).and_then(|blob| Some((path_of(&blob.digest)?, blob)));
    let Some((path, blob)) = found else { return empty(StatusCode::NOT_FOUND) };
    send(&path, &blob).await.unwrap_or_else(|| empty(StatusCode::NOT_FOUND))
}

fn send_programs() -> Response<Body> {
    match programs::archive() {
        Ok(archive) => body(archive),
        Err(error) => {
            tracing::warn!("failed to pack this node's programs: {error}");
            empty(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}

fn path_of(digest: &str) -> Option<PathBuf> {
    let hex = digest.strip_prefix("sha256:")?;
    let is_hex = hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| Path::new(BLOBS).join(hex))
}

/// Hyper sends no body to `HEAD`.
async fn send(path: &Path, blob: &Descriptor) -> Option<Response<Body>> {
    let file = File::open(path).await.ok()?;
    let length = file.metadata().await.ok()?.len();
    let mut response = body(file);
    let headers = response.headers_mut();
    headers.insert(CONTENT_LENGTH, length.into());
    headers.insert(CONTENT_TYPE, HeaderValue::from_str(&blob.media_type).ok()?);
    headers.insert("docker-content-digest", HeaderValue::from_str(&blob.digest).ok()?);
    Some(response)
}

fn body(content: impl AsyncRead + Send + Unpin + 'static) -> Response<Body> {
    let chunks = stream::try_unfold(content, |mut content| async move {
        let mut chunk = Vec::with_capacity(CHUNK);
        let read = content.read_buf(&mut chunk).await?;
        Ok((read > 0).then(|| (Frame::data(chunk.into()), content)))
    });
    Response::new(StreamBody::new(chunks.boxed()))
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(StreamBody::new(stream::empty().boxed()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_LENGTH, 0.into());
    response
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[test]
    fn only_kubelets_are_clients() {
        let node = |user: &str, group: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, user);
            params.distinguished_name.push(DnType::OrganizationName, group);
            node_of(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        assert_eq!(node("system:node:attic", "system:nodes").as_deref(), Some("attic"));
        assert_eq!(node("system:node:attic", "system:masters"), None);
        assert_eq!(node("kayak:agent:attic", "system:nodes"), None);
    }

    #[tokio::test]
    async fn containerd_learns_size_and_digest_before_it_reads() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("blob");
        std::fs::write(path, "content").unwrap();
        let blob = &Descriptor { media_type: "application/x".into(), digest: "sha256:00".into(), size: 7 };
        let ask = async |method: &str| {
            let (mut client, server) = tokio::io::duplex(1 << 10);
            let request = format!("{method} / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
            client.write_all(request.as_bytes()).await.unwrap();
            let service = service_fn(|_| async move { Ok::<_, Infallible>(send(path, blob).await.unwrap()) });
            http1::Builder::new().serve_connection(TokioIo::new(server), service).await.unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            answer.to_lowercase()
        };
        let (head, get) = (ask("HEAD").await, ask("GET").await);
        for header in ["content-length: 7", "content-type: application/x", "docker-content-digest: sha256:00"]
        {
            assert!(head.contains(header) && get.contains(header), "{head}{get}");
        }
        assert!(head.ends_with("\r\n\r\n") && get.ends_with("\r\n\r\ncontent"), "{head}{get}");
    }

    #[test]
    fn digests_are_no_paths() {
        assert_eq!(path_of("sha256:../../../../etc/shadow"), None);
        let hex = "0".repeat(64);
        assert_eq!(path_of(&format!("sha256:{hex}")), Some(Path::new(BLOBS).join(hex)));
    }
}
