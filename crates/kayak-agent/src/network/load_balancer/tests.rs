//! The load balancer at work on loopback, with instances whose health the tests decide.

mod limits;
mod local;
mod measure;
mod memory;
mod remote;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::testing::{Authority, acceptor, authority};

const COMPONENT: &str = "kube-apiserver";
const NAME: &str = "api.test";
/// Not a status: the instance does not answer.
const SILENT: u16 = 0;
/// Not a status: the instance closes new connections, and those of health checks.
const HANGS_UP: u16 = 1;
/// The instance fails the check `shutdown`. Real API servers answer 500 to that.
const SHUTTING_DOWN: u16 = 503;

/// An instance. It answers health checks, which use TLS, with a given status; to other clients it sends its name, then
/// echoes.
struct Process {
    uid: String,
    address: SocketAddr,
    answer: Arc<AtomicU16>,
    stop_listening: Arc<Notify>,
    _task: JoinSet<()>,
}

impl Process {
    async fn start(uid: &str, port: u16, authority: &Authority, answer: u16) -> Self {
        let tls = acceptor(authority, NAME);
        let address = SocketAddr::from((kayak_core::node::instance::address(uid), port));
        let listener = TcpListener::bind(address).await.unwrap();
        let answer = Arc::new(AtomicU16::new(answer));
        let (name, status) = (uid.to_owned(), Arc::clone(&answer));
        let stop_listening = Arc::new(Notify::new());
        let stopped = Arc::clone(&stop_listening);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    () = stopped.notified() => break,
                };
                let Ok((stream, _)) = accepted else { break };
                let (tls, name, status) = (tls.clone(), name.clone(), Arc::clone(&status));
                connections.spawn(async move {
                    let mut first = [0];
                    stream.peek(&mut first).await.unwrap_or(0);
                    if first[0] == 0x16 {
                        answer_checks(stream, tls, status).await;
                    } else if status.load(Ordering::SeqCst) != HANGS_UP {
                        echo(stream, name).await;
                    }
                });
            }
            drop(listener);
            while connections.join_next().await.is_some() {}
        });
        let uid = uid.to_owned();
        Self { uid, address, answer, stop_listening, _task: task }
    }

    /// Refuses new connections and health checks, and serves established connections, as `http.Server.Shutdown` does.
    fn drain(&self) {
        self.answers(HANGS_UP);
        self.stop_listening.notify_one();
    }

    fn answers(&self, status: u16) {
        self.answer.store(status, Ordering::SeqCst);
    }

    fn discovered(&self) -> Instance {
        let uid = self.uid.clone();
        let pod = format!("pod-{uid}");
        // Age zero.
        Instance { uid, pod, created_at: i64::MAX }
    }
}

async fn answer_checks(stream: TcpStream, tls: TlsAcceptor, status: Arc<AtomicU16>) {
    let Ok(mut stream) = tls.accept(stream).await else {
        return;
    };
    let mut request = [0; 1024];
    while stream.read(&mut request).await.is_ok_and(|count| count > 0) {
        let status = status.load(Ordering::SeqCst);
        if status == SILENT {
            std::future::pending::<()>().await;
        }
        if status == HANGS_UP {
            return;
        }
        let check = if status == SHUTTING_DOWN { "[-]shutdown" } else { "[-]etcd bad" };
        let answer = format!("HTTP/1.1 {status} X\r\nContent-Length: 11\r\n\r\n{check}");
        let _gone = stream.write_all(answer.as_bytes()).await.is_err();
    }
}

/// A client that sends this first receives bytes without end.
const FLOOD: u8 = b'f';

async fn echo(mut stream: TcpStream, name: String) {
    let (mut read, mut write) = stream.split();
    let mut hello = [0];
    if read.read_exact(&mut hello).await.is_ok() {
        let _gone = write.write_all(format!("{name}\n").as_bytes()).await.is_err();
        if hello[0] == FLOOD {
            let bytes = vec![0; 256 << 10];
            while write.write_all(&bytes).await.is_ok() {}
        }
        // `tokio::io::copy` has buffers that would spoil the memory test.
        let mut buffer = [0; 512];
        while let Ok(count @ 1..) = read.read(&mut buffer).await {
            if write.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    }
}

/// The load balancer of one node. The test takes the place of containerd and the API.
struct LoadBalancer {
    authority: Arc<Authority>,
    /// The frontend for this node's instances.
    local: SocketAddr,
    /// The frontend for the instances of all controllers.
    cluster: SocketAddr,
    port: u16,
    pool: Pool,
    limits: Limits,
    handover: Handover,
    instances: watch::Sender<Instances>,
    peers: watch::Sender<Peers>,
    ca: PathBuf,
    tasks: JoinSet<()>,
    _files: tempfile::TempDir,
}

impl LoadBalancer {
    /// Each test needs another port, since all share the loopback addresses.
    async fn new(port: u16) -> Self {
        Self::with(Arc::new(authority()), [127, 0, 0, 1], port).await
    }

    async fn with(authority: Arc<Authority>, address: [u8; 4], port: u16) -> Self {
        let files = tempfile::tempdir().unwrap();
        let ca = files.path().join("ca.crt");
        std::fs::write(&ca, authority.pem()).unwrap();
        let mut load_balancer = Self {
            authority,
            local: SocketAddr::from((address, port)),
            cluster: SocketAddr::from((address, port + 1000)),
            port,
            pool: Pool::new(),
            handover: Handover::default(),
            limits: Limits::new(24_000, &StatusStore::new()),
            instances: watch::Sender::new(Instances::new()),
            peers: watch::Sender::new(Peers::new()),
            ca,
            tasks: JoinSet::new(),
            _files: files,
        };
        load_balancer.start_frontends();
        load_balancer.listens(true).await;
        load_balancer
    }

    fn start_frontends(&mut self) {
        let frontend = Frontend {
            component: COMPONENT.into(),
            own: vec![self.local],
            shared: vec![self.cluster],
            peers: BTreeMap::new(),
            port: self.port,
            ready_path: "/readyz".into(),
            server_name: NAME.into(),
            ca_file: self.ca.to_str().unwrap().into(),
        };
        let (pool, instances, peers) =
            (self.pool.clone(), self.instances.subscribe(), self.peers.subscribe());
        let status_store = StatusStore::new();
        let clients = Clients { limits: self.limits.clone(), handover: self.handover.clone() };
        serve(&frontend, pool, instances, peers, &clients, &status_store, &mut self.tasks).unwrap();
    }

    async fn start(&self, uid: &str, answer: u16) -> Process {
        Process::start(uid, self.port, &self.authority, answer).await
    }

    fn running(&self, instances: &[&Process]) {
        let instances = instances.iter().map(|instance| instance.discovered()).collect();
        self.instances.send_replace([(COMPONENT.to_owned(), instances)].into());
    }

    /// Sets the frontends of other controllers.
    fn peers(&self, addresses: &[SocketAddr]) {
        let peers = addresses.iter().map(|address| (*address, format!("node-{address}")));
        self.peers.send_replace(peers.collect());
    }

    /// Waits until exactly these backends are ready.
    async fn ready(&self, ids: &[&str]) {
        let mut changes = self.pool.subscribe();
        let are_ready = changes.wait_for(|state| {
            let status = state.listed().unwrap_or_default().iter().map(Backend::status);
            let ready: Vec<_> = status.filter(|s| s.ready).map(|s| s.uid).collect();
            ready == ids
        });
        let are_ready = timeout(Duration::from_secs(5), are_ready).await;
        drop(are_ready.unwrap_or_else(|_| panic!("{ids:?} are not ready in time")).unwrap());
    }

    fn status(&self, id: &str) -> InstanceStatus {
        let state = self.pool.subscribe();
        let state = state.borrow();
        let mut all = state.listed().unwrap().iter().map(Backend::status);
        all.find(|status| status.uid == id).unwrap()
    }

    /// Waits until both frontends accept connections, or refuse them.
    async fn listens(&self, wanted: bool) {
        for address in [self.local, self.cluster] {
            listens(address, wanted).await;
        }
    }

    /// Opens a connection, and returns the name of the instance at its end; empty if the connection was closed.
    async fn connect(&self) -> (String, Lines<BufReader<TcpStream>>) {
        connect(self.cluster).await
    }
}

async fn listens(address: SocketAddr, wanted: bool) {
    let changed = async {
        while TcpStream::connect(address).await.is_ok() != wanted {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(5), changed).await.expect("the port does not open or close in time");
}

async fn connect(address: SocketAddr) -> (String, Lines<BufReader<TcpStream>>) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    let name = lines.next_line().await.ok().flatten().unwrap_or_default();
    (name, lines)
}

async fn echoes(lines: &mut Lines<BufReader<TcpStream>>) -> bool {
    if lines.get_mut().get_mut().write_all(b"hello\n").await.is_err() {
        return false;
    }
    matches!(lines.next_line().await, Ok(Some(line)) if line == "hello")
}

/// Waits until a connection ends, and returns how long that took.
async fn ends(lines: &mut Lines<BufReader<TcpStream>>) -> Duration {
    let begin = Instant::now();
    let ended = timeout(Duration::from_secs(5), lines.next_line()).await;
    assert!(!matches!(ended.expect("it does not end in time"), Ok(Some(_))));
    begin.elapsed()
}
