//! The connection to kayak on one machine: HTTP/2 over the pipes of a [`Login`], with one stream for each call.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kayak_core::base::chain::chain;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::engine::State as ContainerState;
use super::login::Login;
use super::protocol::{self, CONNECTION_WINDOW, Kind, PING, Request, SILENCE, STREAM_WINDOW};
use super::record::Summary;
use crate::driver::{Cause, Unreachable};

/// How long a failure to connect is the answer to all calls.
const RETRY: Duration = Duration::from_secs(10);

pub(super) type Stream = TokioIo<Upgraded>;

/// An engine that has nothing of the cluster. It counts as an empty machine.
#[derive(Debug, thiserror::Error)]
#[error("the cluster has no container there")]
pub(super) struct NoContainer;

#[derive(Clone)]
enum Link {
    Open(SendRequest<Empty<Bytes>>),
    NoContainer,
    Failed(String, Instant),
}

pub(super) struct Connection {
    pub(super) login: Login,
    link: Mutex<Option<Link>>,
    /// The lock ends with the connection, so a new one must not continue the work.
    has_lock: AtomicBool,
}

impl Connection {
    /// Returns this process's connection to a machine: a second login might ask the user again.
    pub(super) fn shared(login: Login) -> Arc<Self> {
        static ALL: std::sync::Mutex<BTreeMap<String, Arc<Connection>>> =
            std::sync::Mutex::new(BTreeMap::new());
        let key = format!("{} {} {:?}", login.cluster, login.machine, login.connect);
        let new = || Arc::new(Self { login, link: Mutex::new(None), has_lock: AtomicBool::new(false) });
        Arc::clone(ALL.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_insert_with(new))
    }

    pub(super) fn is_open(&self) -> bool {
        self.link
            .try_lock()
            .is_ok_and(|link| matches!(&*link, Some(Link::Open(sender)) if !sender.is_closed()))
    }

    /// Makes the next call connect again.
    pub(super) async fn reset(&self) {
        *self.link.lock().await = None;
        self.has_lock.store(false, Ordering::Relaxed);
    }

    pub(super) async fn lock(self: &Arc<Self>) -> Result<(), Cause> {
        self.ask::<()>(&Request::Lock).await?;
        self.has_lock.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn ask<T: DeserializeOwned>(self: &Arc<Self>, request: &Request) -> Result<T, Cause> {
        let mut stream = self.call(request).await?;
        protocol::reply(self.read(&mut stream).await?)
    }

    /// As [`Self::ask`], with the answer of an empty machine for an engine without a container.
    pub(super) async fn ask_or<T: DeserializeOwned>(
        self: &Arc<Self>,
        request: &Request,
        empty: T,
    ) -> Result<T, Cause> {
        self.ask(request)
            .await
            .or_else(|error| if error.is::<NoContainer>() { Ok(empty) } else { Err(error) })
    }

    /// Asks what the machine has of the cluster. One that does not answer must not hold up the work on the others.
    pub(super) async fn summary(self: &Arc<Self>) -> Result<Summary, Cause> {
        let mut stream = match self.call(&Request::Summary).await {
            Err(error) if error.is::<NoContainer>() => return Ok(Summary::Nothing),
            called => called?,
        };
        let answer = timeout(SILENCE, self.read(&mut stream)).await;
        protocol::reply(answer.map_err(|_| self.unreachable("it does not answer".into()))??)
    }

    /// Opens a stream, and sends a request.
    pub(super) async fn call(self: &Arc<Self>, request: &Request) -> Result<Stream, Cause> {
        let (connection, request) = (Arc::clone(self), serde_json::to_vec(request)?);
        // Callers with short timeouts must not cancel a login.
        let mut sender = match tokio::spawn(async move { connection.link().await }).await? {
            Link::Open(sender) => sender,
            Link::NoContainer => return Err(NoContainer.into()),
            Link::Failed(reason, _) => return Err(self.unreachable(reason)),
        };
        let open = async {
            let response =
                sender.send_request(http::Request::connect("machine:1").body(Empty::new())?).await?;
            let mut stream = TokioIo::new(hyper::upgrade::on(response).await?);
            protocol::write(&mut stream, Kind::Request, &request).await?;
            Ok(stream)
        };
        timeout(SILENCE, open)
            .await
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|error: Cause| self.unreachable(chain(&*error)))
    }

    pub(super) async fn read(&self, stream: &mut (impl AsyncRead + Unpin)) -> Result<(Kind, Vec<u8>), Cause> {
        protocol::read(stream)
            .await
            .map_err(|error| self.unreachable(format!("the connection broke: {error}")))
    }

    /// Sends [`Request::Exec`], and passes the program's streams on. Returns its exit code.
    pub(super) async fn exec(
        self: &Arc<Self>,
        request: &Request,
        stdin: &mut (dyn AsyncRead + Send + Unpin),
        [stdout, stderr]: [&mut (dyn AsyncWrite + Send + Unpin); 2],
    ) -> Result<i32, Cause> {
        let (mut from, to) = tokio::io::split(self.call(request).await?);
        let to = Mutex::new(to);
        let receive = async {
            loop {
                let (kind, bytes) = self.read(&mut from).await?;
                let output: &mut (dyn AsyncWrite + Send + Unpin) = match kind {
                    Kind::Data => &mut *stdout,
                    Kind::Errors => &mut *stderr,
                    Kind::Request | Kind::Reply | Kind::Failure => return protocol::reply((kind, bytes)),
                };
                output.write_all(&bytes).await?;
                output.flush().await?;
            }
        };
        tokio::select! {
            biased;
            code = receive => code,
            Err(error) = protocol::write_all(stdin, &to, Kind::Data) => Err(error.into()),
        }
    }

    pub(super) fn unreachable(&self, reason: String) -> Cause {
        Box::new(Unreachable { machine: self.login.machine.clone(), reason })
    }

    async fn link(&self) -> Link {
        let mut link = self.link.lock().await;
        match &*link {
            Some(open @ Link::Open(sender)) if !sender.is_closed() => open.clone(),
            Some(failed @ Link::Failed(_, at)) if at.elapsed() < RETRY => failed.clone(),
            Some(Link::NoContainer) => Link::NoContainer,
            _ if self.has_lock.load(Ordering::Relaxed) => {
                Link::Failed("the connection broke".into(), Instant::now())
            }
            _ => {
                let connected = self.connect().await;
                link.insert(connected.unwrap_or_else(|error| Link::Failed(chain(&*error), Instant::now())))
                    .clone()
            }
        }
    }

    async fn connect(&self) -> Result<Link, Cause> {
        let (mut child, pipes) = match self.login.start().await {
            Ok(started) => started,
            Err(error) => return self.explain(error).await,
        };
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING)
            .keep_alive_timeout(SILENCE)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(pipes))
            .await?;
        tokio::spawn(async move {
            tokio::select! {
                ended = connection => tracing::debug!("the connection to a machine ended: {ended:?}"),
                status = child.wait() => tracing::debug!("the login on a machine ended: {status:?}"),
            }
        });
        Ok(Link::Open(sender))
    }

    /// Distinguishes an engine without the cluster from one where the cluster's data cannot be reached.
    async fn explain(&self, error: Cause) -> Result<Link, Cause> {
        let Some(container) = self.login.container() else { return Err(error) };
        let Ok(Ok(state)) = timeout(PING, container.state()).await else { return Err(error) };
        match state {
            ContainerState::Absent if !container.has_volume().await? => Ok(Link::NoContainer),
            ContainerState::Absent | ContainerState::Stopped { .. } => {
                Err(format!("the container `{}` does not run; `kayak up` starts it", container.name()).into())
            }
            ContainerState::Running { .. } => Err(error),
        }
    }
}
