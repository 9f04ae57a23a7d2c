//! A small HTTP/1 client for health checks and downloads, with and without TLS.
//!
//! Connections are visible to the caller, unlike in a client with a pool: the load balancer must know whether an answer
//! came over an old connection or over a new one.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::TokioIo;
use kayak_system::pace::timeout;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::client::tls::{TlsClient, TlsError, unverified};

/// etcd's metrics have about 200 kB.
const BODY_LIMIT: usize = 1 << 20;
/// A download fails if nothing arrives for this time.
const STALLED: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("failed to connect to `{address}`")]
    Connect {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Tls(TlsError),
    #[error("failed to agree on TLS with `{address}`")]
    Handshake {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("failed to use `{path}` as the path of a request")]
    Path {
        path: String,
        #[source]
        source: hyper::http::Error,
    },
    #[error("failed to send a request")]
    Send(#[source] hyper::Error),
    #[error("failed to read the response")]
    Read(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the server answers {0}")]
    Status(StatusCode),
    #[error("failed to save the response")]
    Save(#[source] io::Error),
    #[error("`{address}` does not answer within {limit:?}")]
    Timeout { address: SocketAddr, limit: Duration },
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    pub(crate) body: String,
}

/// A connection that takes one request after another.
pub(crate) struct Connection {
    host: String,
    sender: SendRequest<Empty<Bytes>>,
}

impl Connection {
    /// Connects with TLS, or without where `tls` is `None`.
    pub(crate) async fn open(address: SocketAddr, tls: Option<&TlsClient>) -> Result<Self, HttpError> {
        let stream =
            TcpStream::connect(address).await.map_err(|source| HttpError::Connect { address, source })?;
        let Some(tls) = tls else { return Self::start(stream, address.to_string()).await };
        let connector = tls.connector().map_err(HttpError::Tls)?;
        let stream = connector.connect(tls.server_name.clone(), stream).await;
        let stream = stream.map_err(|source| HttpError::Handshake { address, source })?;
        Self::start(stream, tls.server_name.to_str().into_owned()).await
    }

    /// Connects with TLS, and accepts any certificate.
    pub(crate) async fn open_unverified(address: SocketAddr) -> Result<Self, HttpError> {
        let stream =
            TcpStream::connect(address).await.map_err(|source| HttpError::Connect { address, source })?;
        let stream =
            unverified::connector().map_err(HttpError::Tls)?.connect(address.ip().into(), stream).await;
        Self::start(stream.map_err(|source| HttpError::Handshake { address, source })?, address.to_string())
            .await
    }

    async fn start(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        host: String,
    ) -> Result<Self, HttpError> {
        let mut builder = http1::Builder::new();
        builder.max_buf_size(16 << 10);
        let (sender, driver) = builder.handshake(TokioIo::new(stream)).await.map_err(HttpError::Send)?;
        // The next request fails if the connection did.
        tokio::spawn(async move { drop(driver.await) });
        Ok(Self { host, sender })
    }

    pub(crate) async fn send(
        &mut self,
        path: &str,
        headers: HeaderMap,
    ) -> Result<hyper::Response<Incoming>, HttpError> {
        let mut request = Request::get(path)
            .header("Host", &self.host)
            .body(Empty::new())
            .map_err(|source| HttpError::Path { path: path.to_owned(), source })?;
        request.headers_mut().extend(headers);
        self.sender.ready().await.map_err(HttpError::Send)?;
        self.sender.send_request(request).await.map_err(HttpError::Send)
    }

    pub(crate) async fn get(&mut self, path: &str) -> Result<Response, HttpError> {
        let response = self.send(path, HeaderMap::new()).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), BODY_LIMIT).collect().await.map_err(HttpError::Read)?;
        Ok(Response { status, body: String::from_utf8_lossy(&body.to_bytes()).into_owned() })
    }
}

/// Sends one GET request over a new connection. `limit` is for everything together.
pub(crate) async fn get(
    address: SocketAddr,
    tls: Option<&TlsClient>,
    path: &str,
    limit: Duration,
) -> Result<Response, HttpError> {
    let request = async { Connection::open(address, tls).await?.get(path).await };
    timeout(limit, request).await.unwrap_or(Err(HttpError::Timeout { address, limit }))
}

/// Writes a body of any size to `to`.
pub(crate) async fn download(
    address: SocketAddr,
    tls: &TlsClient,
    path: &str,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<(), HttpError> {
    let stalled = |_| HttpError::Timeout { address, limit: STALLED };
    let mut connection = timeout(STALLED, Connection::open(address, Some(tls))).await.map_err(stalled)??;
    let mut response = timeout(STALLED, connection.send(path, HeaderMap::new())).await.map_err(stalled)??;
    if response.status() != StatusCode::OK {
        return Err(HttpError::Status(response.status()));
    }
    while let Some(frame) = timeout(STALLED, response.frame()).await.map_err(stalled)? {
        if let Some(bytes) = frame.map_err(|error| HttpError::Read(error.into()))?.data_ref() {
            to.write_all(bytes).await.map_err(HttpError::Save)?;
        }
    }
    to.flush().await.map_err(HttpError::Save)
}
