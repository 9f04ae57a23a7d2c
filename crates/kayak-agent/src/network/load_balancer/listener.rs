//! Accepts connections on one frontend address, and connects each to a backend.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kayak_core::node::FRONTEND_HOLDS;
use kayak_system::pace;
use rustix::net::sockopt::{set_ip_freebind, set_ipv6_freebind, set_socket_linger};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::handover::Connection;
use super::pool::{Picked, Pool, TrafficPolicy};
use super::{Clients, relay};
use crate::status::{FRONTEND, StatusStore};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The standard library's backlog.
const BACKLOG: u32 = 1024;
const RETRY: Duration = Duration::from_millis(100);

pub(super) struct Listener {
    pub(super) address: SocketAddr,
    pub(super) policy: TrafficPolicy,
    pub(super) pool: Pool,
    pub(super) clients: Clients,
}

impl Listener {
    /// Listens while a backend is ready or may become ready. Otherwise the port is closed, so that clients are refused at
    /// once.
    pub(super) async fn run(self, status_store: StatusStore) {
        let handover = &self.clients.handover;
        let (mut inherited, connections) = handover.take(self.address);
        for connection in connections {
            self.admit(connection);
        }
        loop {
            let listener = if let Some(listener) = inherited.take() {
                listener
            } else {
                self.pool.wait(self.policy, true).await;
                bind(self.address, &status_store).await
            };
            let mut owner = handover.owner();
            tokio::select! {
                never = self.accept(&listener) => match never {},
                () = self.pool.wait(self.policy, false) => {}
                () = owner.asked() => return owner.give_listener(self.address, listener),
            }
        }
    }

    async fn accept(&self, listener: &TcpListener) -> Infallible {
        loop {
            match listener.accept().await {
                Ok((client, from)) => self.admit(Connection::new(client, from.ip(), self.address)),
                Err(error) => {
                    tracing::warn!("failed to accept on {}: {error}", self.address);
                    // Probably out of file descriptors: the next call would fail at once.
                    sleep(RETRY).await;
                }
            }
        }
    }

    fn admit(&self, mut connection: Connection) {
        let Some(permit) = self.clients.limits.admit(self.policy, self.address.ip(), connection.from) else {
            return reset(&connection.client);
        };
        let (policy, pool, mut owner) = (self.policy, self.pool.clone(), self.clients.handover.owner());
        tokio::spawn(async move {
            tokio::select! {
                served = serve(&mut connection, policy, &pool) => if let Err(error) = served {
                    // Clients and servers reset connections all the time.
                    tracing::debug!("a connection ended: {error}");
                },
                () = owner.asked() => owner.give_connection(connection),
            }
            drop(permit);
        });
    }
}

/// Makes the kernel reset the connection when it is closed, which every client takes for an error.
fn reset(client: &TcpStream) {
    if let Err(error) = set_socket_linger(client, Some(Duration::ZERO)) {
        tracing::debug!("failed to reset a connection above the limit: {error}");
    }
}

async fn bind(address: SocketAddr, status_store: &StatusStore) -> TcpListener {
    let subject = format!("{FRONTEND} {address}");
    loop {
        match listen(address) {
            Ok(listener) => {
                status_store.resolved(&subject);
                return listener;
            }
            Err(error) => {
                status_store.trouble(&subject, &format!("Listening on {address} fails: {error}."));
                sleep(RETRY).await;
            }
        }
    }
}

/// Listens even if no link has the address yet: a VPN's address may come late, and the virtual one comes and goes.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        let socket = TcpSocket::new_v4()?;
        set_ip_freebind(&socket, true)?;
        socket
    } else {
        let socket = TcpSocket::new_v6()?;
        set_ipv6_freebind(&socket, true)?;
        socket
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves a new connection, or one of the former agent. May be cancelled at any time: all state is in `connection`.
async fn serve(connection: &mut Connection, policy: TrafficPolicy, pool: &Pool) -> io::Result<()> {
    let Connection { client, server, unsent, .. } = connection;
    if let Some((backend, server)) = server {
        let picked =
            pool.pick_again(backend).await.ok_or_else(|| io::Error::other("its backend has ended"))?;
        return relay::run(client, server, picked, unsent).await;
    }
    relay::prepare(client)?;
    let connected = connect_to_answering(client, pool, policy, &mut unsent.request).await?;
    let (stream, picked) = connected.ok_or_else(|| io::Error::other("no backend became ready"))?;
    unsent.request = Vec::new();
    let (_, server) = server.insert((picked.id.clone(), stream));
    relay::run(client, server, picked, unsent).await
}

/// Connects to a ready backend, or to the next one if the first closes the connection without an answer: an API server that
/// ends does so with connections that it has not accepted yet.
async fn connect_to_answering(
    client: &TcpStream,
    pool: &Pool,
    policy: TrafficPolicy,
    hello: &mut Vec<u8>,
) -> io::Result<Option<(TcpStream, Picked)>> {
    hello.reserve_exact(relay::MAX_HELLO.saturating_sub(hello.len()));
    let mut tried = Vec::new();
    loop {
        let Some((server, picked)) = connect_to_ready(pool, policy).await else { return Ok(None) };
        relay::prepare(&server)?;
        if relay::greet(client, &server, &picked, hello).await || !tried.is_empty() {
            return Ok(Some((server, picked)));
        }
        // Still counted as a connection, so that the next choice is another backend.
        tried.push(picked);
    }
}

/// Connects to a ready backend, or to the next one if that fails. Waits while a backend may become ready.
async fn connect_to_ready(pool: &Pool, policy: TrafficPolicy) -> Option<(TcpStream, Picked)> {
    let deadline = Instant::now() + pace::scaled(FRONTEND_HOLDS);
    let mut changes = pool.subscribe();
    loop {
        // First, so that a change during the look below is not missed.
        changes.mark_unchanged();
        while let Some(picked) = pool.pick(policy) {
            match connect(picked.address).await {
                Ok(server) => return Some((server, picked)),
                // The next health check may set it ready again.
                Err(error) => pool.set_ready(&picked.id, Some(&format!("failed to connect: {error}"))),
            }
        }
        let until = deadline.min(pool.hold_until(policy));
        if until <= Instant::now() {
            return None;
        }
        let _change_or_timeout = timeout_at(until, changes.changed()).await;
    }
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?
}
