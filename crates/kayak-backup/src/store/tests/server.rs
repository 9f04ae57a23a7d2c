//! A real S3 server, behind a filter that refuses requests with the answers of providers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use camino::Utf8Path;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use kayak_core::pki::Secret;
use s3s::Body;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::Store;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// As at the download cap of Backblaze B2.
    NoDownloads,
    NoDeletions,
    OtherRegion,
    /// Such a bucket also keeps versions.
    ObjectLock,
    /// The time of the runtime passes faster meanwhile.
    DownFor(Duration),
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    root: TempDir,
    /// With the time of its injection.
    fault: Arc<Mutex<(Fault, Instant)>>,
}

impl Server {
    pub(super) async fn start() -> Self {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("bucket")).unwrap();
        let mut service = S3ServiceBuilder::new(s3s_fs::FileSystem::new(root.path()).unwrap());
        service.set_auth(SimpleAuth::from_single("id", "secret"));
        let (service, listener) = (service.build(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let fault = Arc::new(Mutex::new((Fault::None, Instant::now())));
        let server = Self { address: listener.local_addr().unwrap(), root, fault: Arc::clone(&fault) };
        let filter = service_fn(move |request: Request<Incoming>| {
            let (service, (fault, since)) = (service.clone(), *fault.lock().unwrap());
            async move {
                if let Some((status, body)) = refusal(fault, since, &request) {
                    return Ok(Response::builder().status(status).body(Body::from(body.to_owned())).unwrap());
                }
                let mut response = service.call(request.map(Body::from)).await?;
                if fault == Fault::ObjectLock {
                    response.headers_mut().insert("x-amz-version-id", 1.into());
                }
                Ok::<_, s3s::HttpError>(response)
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), filter.clone()));
            }
        });
        server
    }

    pub(super) fn root(&self) -> &Utf8Path {
        self.root.path().try_into().unwrap()
    }

    /// `more` overrides lines of the credentials.
    pub(super) fn store(&self, more: &str) -> Store {
        let keys = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret\nAWS_ALLOW_HTTP=true";
        let text = format!("{keys}\nAWS_ENDPOINT_URL=http://{}/bucket\n{more}", self.address);
        Store::new("s3://bucket/a/b/", Some(&Secret::new(text))).unwrap()
    }

    pub(super) fn inject(&self, fault: Fault) {
        let since = Instant::now();
        *self.fault.lock().unwrap() = (fault, since);
        if let Fault::DownFor(outage) = fault {
            tokio::spawn(async move {
                while since.elapsed() < outage {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    // A paused clock would jump to the timeout of each request.
                    tokio::time::pause();
                    tokio::time::advance(Duration::from_secs(1)).await;
                    tokio::time::resume();
                }
            });
        }
    }
}

fn refusal(fault: Fault, since: Instant, request: &Request<Incoming>) -> Option<(u16, &'static str)> {
    let (method, query) = (request.method(), request.uri().query().unwrap_or_default());
    let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap());
    match fault {
        Fault::NoDownloads if method == Method::GET && query.is_empty() => {
            Some((403, "download cap exceeded"))
        }
        Fault::NoDeletions if query.starts_with("delete") => Some((403, "AccessDenied")),
        Fault::OtherRegion if !header("authorization")?.contains("/garage/s3/") => {
            Some((400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>garage</Region></Error>"))
        }
        Fault::ObjectLock if method == Method::PUT && header("x-amz-checksum-sha256").is_none() => {
            Some((400, "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock parameters"))
        }
        Fault::DownFor(outage) if since.elapsed() < outage => Some((503, "")),
        _ => None,
    }
}
