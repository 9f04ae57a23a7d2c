//! The far end of a connection: the local driver, serving requests.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kayak_bundle::{Digest, Incoming};
use kayak_core::base::chain::chain;
use kayak_core::plan::ContainerState;
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::protocol::{self, CONNECTION_WINDOW, Kind, PING, Request, SILENCE, STREAM_WINDOW};
use super::record::{REPLICA, Record, Summary};
use super::upload::CHUNK;
use crate::driver::local::{Local, LocalError, disk};
use crate::driver::{Base64, Cause, Driver, ExecIo, FileContent, NodeId};
use crate::host::dirs::{Dirs, RECEIVED};

/// How long another machine may take to answer through a new tunnel.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a machine does for a cluster besides running nodes.
pub trait Host: Send + Sync + 'static {
    /// Locks the cluster until this process ends.
    fn lock(&self) -> Result<(), Cause>;
    /// Makes this kayak the one that starts the nodes at boot.
    fn install_program(&self) -> Result<(), Cause>;
    /// Installs the service that starts the nodes at boot. Returns the files that were written.
    fn enable(&self) -> Result<Vec<Utf8PathBuf>, Cause>;
    /// Returns the files that were removed.
    fn disable(&self) -> Result<Vec<Utf8PathBuf>, Cause>;
}

pub struct Server<H> {
    pub cluster: String,
    pub dirs: Dirs,
    pub driver: Local,
    pub host: H,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

fn json(value: impl Serialize) -> Result<Vec<u8>, Cause> {
    Ok(serde_json::to_vec(&value)?)
}

impl<H: Host> Server<H> {
    /// Serves requests until the connection ends. Calls that have not finished are cancelled.
    pub async fn serve(
        self,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<(), Cause> {
        let (server, calls) = (Arc::new(self), Arc::new(std::sync::Mutex::new(tokio::task::JoinSet::new())));
        let service = hyper::service::service_fn(|request| {
            let server = Arc::clone(&server);
            let mut calls = calls.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            while calls.try_join_next().is_some() {}
            calls.spawn(async move {
                let call = async { server.call(TokioIo::new(hyper::upgrade::on(request).await?)).await };
                // The client has given up on the call, and needs no error.
                call.await.unwrap_or_else(|error| tracing::debug!("{}", chain(&*error)));
            });
            std::future::ready(Ok::<_, Infallible>(http::Response::new(Empty::<Bytes>::new())))
        });
        let ended = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING)
            .keep_alive_timeout(SILENCE)
            .max_concurrent_streams(None)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .serve_connection(TokioIo::new(connection), service)
            .await;
        // A client just exits.
        ended.unwrap_or_else(|error| tracing::debug!("{}", chain(&error)));
        let mut calls = std::mem::take(&mut *calls.lock().unwrap_or_else(std::sync::PoisonError::into_inner));
        calls.shutdown().await;
        // Leaves nothing after `kayak plan` either.
        Ok(server.dirs.remove_unused_cache()?)
    }

    async fn call(&self, mut stream: impl Stream) -> Result<(), Cause> {
        let request = serde_json::from_slice(&protocol::read(&mut stream).await?.1)?;
        let mut connection = None;
        match self.answer(request, &mut stream, &mut connection).await {
            Ok(reply) => protocol::write(&mut stream, Kind::Reply, &reply).await?,
            Err(error) => protocol::write(&mut stream, Kind::Failure, chain(&*error).as_bytes()).await?,
        }
        if let Some(mut connection) = connection {
            tokio::io::copy_bidirectional(&mut stream, &mut connection).await?;
            return Ok(());
        }
        stream.shutdown().await?;
        // A stream that is dropped with unread input is reset, and the client might miss the reply.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        Ok(())
    }

    async fn answer(
        &self,
        request: Request,
        stream: &mut impl Stream,
        connection: &mut Option<TcpStream>,
    ) -> Result<Vec<u8>, Cause> {
        let Self { cluster, dirs, driver, host } = self;
        let replica = dirs.cluster(cluster).join(REPLICA);
        match request {
            Request::Facts => json(driver.facts().await?),
            Request::Preflight(cluster) => json(driver.preflight(&cluster).await?),
            Request::Disk(node, directory) => json(driver.disk(&node, directory.as_deref()).await?),
            Request::Images(node) => json(driver.images(&node).await?),
            Request::LoadImages(node) => json(driver.load_images(&node).await?),
            Request::Prepare(spec) => json(driver.prepare(&spec).await?),
            Request::Release => json(driver.release(cluster).await?),
            Request::Teardown => {
                host.disable()?;
                let compared = driver.teardown(cluster).await?;
                dirs.remove_unused_cache()?;
                json(compared)
            }
            Request::IsGuarded(spec) => json(driver.is_guarded(&spec).await?),
            Request::Network => json(driver.network(cluster).await?),
            Request::Nodes => json(driver.nodes(cluster).await?),
            Request::Create(spec) => {
                driver.prepare_images().await?;
                driver.create(&spec).await?;
                json(host.install_program()?)
            }
            Request::Update(spec) => {
                driver.update(&spec).await?;
                json(host.install_program()?)
            }
            Request::Start(node) => json(driver.start(&node).await?),
            Request::Stop(node) => json(driver.stop(&node).await?),
            Request::Remove(node) => json(driver.remove(&node).await?),
            Request::CutPower(nodes) => json(driver.cut_power(&nodes).await.map(drop)?),
            Request::Spec(node) => json(driver.spec(&node).await?),
            Request::State(node) => json(driver.state(&node).await?),
            Request::Exec(node, command) => json(self.exec(&node, &command, stream).await?),
            Request::Put(node, files) => {
                let put = driver.put(&node, &files).await;
                if files.iter().any(|file| matches!(file.content, FileContent::CopyOf(_))) {
                    disk::remove(&self.uploads())?;
                }
                json(put?)
            }
            Request::Get(node, path) => json(driver.get(&node, &path).await?.map(Base64)),
            Request::Written(node) => json(driver.written(&node).await?),
            Request::Mounts(node, paths) => json(driver.mounts(&node, &paths).await?),
            Request::Console(node) => json(driver.console(&node).await?),
            Request::Connect(node, address) => {
                json(self.connect(&node, address).await.map(|it| *connection = Some(it))?)
            }
            Request::Reaches(address) => json(reaches(address).await),
            Request::Lock => json(host.lock()?),
            Request::Enable => json(host.enable()?),
            Request::Disable => json(host.disable()?),
            Request::Summary => {
                json(Summary::of(Record::read(&replica)?, !driver.nodes(cluster).await?.is_empty()))
            }
            Request::ReadRecord => json(Record::read(&replica)?),
            Request::WriteRecord(record) => json(record.write(&replica)?),
            Request::Received(blobs) => {
                let incoming = self.incoming()?;
                json(blobs.iter().map(|blob| incoming.received(blob)).collect::<Vec<_>>())
            }
            Request::Upload(blob) => json(self.receive(blob, stream).await?),
            Request::CommitBundle { index, blobs } => {
                let incoming = self.incoming()?;
                json(tokio::task::spawn_blocking(move || incoming.commit(&index, &blobs)).await??)
            }
        }
    }

    fn incoming(&self) -> Result<Incoming, Cause> {
        Ok(Incoming::at(&self.dirs.cache.join("bundle"))?)
    }

    /// The directory of files on their way into a node.
    fn uploads(&self) -> Utf8PathBuf {
        self.dirs.cluster(&self.cluster).join("uploads")
    }

    async fn receive(&self, blob: Option<Digest>, stream: &mut impl Stream) -> Result<Utf8PathBuf, Cause> {
        let path = if let Some(blob) = blob {
            self.incoming()?.partial_path(&blob)
        } else {
            disk::create_directory(&self.uploads(), 0o700)?;
            tempfile::NamedTempFile::new_in(self.uploads())?.keep()?.1.try_into()?
        };
        append(&path, stream).await?;
        Ok(path)
    }

    /// Refuses nodes that do not run: without the bridge, the connection would leave by the default route.
    async fn connect(&self, node: &NodeId, address: SocketAddr) -> Result<TcpStream, Cause> {
        if self.driver.state(node).await? != ContainerState::Running {
            return Err(format!("node `{}` does not run", node.name).into());
        }
        let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        connection.set_nodelay(true)?;
        Ok(connection)
    }

    /// Ends the program when the client drops the stream.
    async fn exec(&self, node: &NodeId, command: &[String], stream: &mut impl Stream) -> Result<i32, Cause> {
        let pipe = || tokio::io::duplex(256 << 10);
        let ((input, mut stdin), (mut stdout, mut output), (mut stderr, mut errors)) =
            (pipe(), pipe(), pipe());
        let (mut from, to) = tokio::io::split(stream);
        let to = Mutex::new(to);
        let run = async move {
            let io = ExecIo::Streams { stdin: &mut stdin, stdout: &mut stdout, stderr: &mut stderr };
            Ok(self.driver.exec(node, command, io).await)
        };
        let sent = async {
            tokio::try_join!(
                run,
                protocol::write_all(&mut output, &to, Kind::Data),
                protocol::write_all(&mut errors, &to, Kind::Errors)
            )
        };
        tokio::select! {
            sent = sent => Ok(sent?.0?),
            Err(error) = feed(&mut from, input) => Err(error.into()),
        }
    }
}

/// Passes frames on to a program, and then waits until the stream ends.
async fn feed(from: &mut (impl AsyncRead + Unpin), input: tokio::io::DuplexStream) -> io::Result<Infallible> {
    let mut input = Some(input);
    loop {
        let (_, bytes) = protocol::read(from).await?;
        // A program need not read all of its input.
        if let Some(open) = &mut input
            && (bytes.is_empty() || open.write_all(&bytes).await.is_err())
        {
            input = None;
        }
    }
}

async fn append(path: &Utf8Path, stream: &mut impl Stream) -> io::Result<()> {
    let mut file = fs_err::tokio::OpenOptions::new().create(true).append(true).open(path).await?;
    loop {
        let (_, bytes) = protocol::read(stream).await?;
        if bytes.is_empty() {
            return file.flush().await;
        }
        file.write_all(&zstd::bulk::decompress(&bytes, CHUNK)?).await?;
    }
}

/// The other machine's firewall refuses the connection, which proves that packets pass in both directions.
async fn reaches(address: SocketAddr) -> bool {
    let deadline = Instant::now() + TUNNEL_TIMEOUT;
    while Instant::now() < deadline {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return true,
            // There is no event for a neighbour that starts to answer.
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
    false
}

impl Dirs {
    /// Removes the programs and the bundle that this machine has received, if it has no cluster.
    pub fn remove_unused_cache(&self) -> Result<(), LocalError> {
        if self.clusters().is_empty() && self.state.join(RECEIVED).exists() {
            disk::remove(&self.state.join(RECEIVED))?;
            disk::remove_if_empty(&self.state)?;
        }
        Ok(())
    }
}
