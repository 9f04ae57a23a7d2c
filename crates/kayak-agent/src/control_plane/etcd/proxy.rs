//! Forwards the clients of a member that restarts to the other members, and hands them back without a lost request.
//!
//! etcd's client does not repeat a write whose connection ends, and encrypted traffic does not show whether one is under way.
//! So the proxy terminates TLS, and sends HTTP/2's GOAWAY: the client opens a new connection for new requests, and finishes
//! the others on the old one. Everything else passes unchanged. Clients with HTTP/1 have to wait for their own member.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use kayak_core::base::chain::chain;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
};
use tokio::io::{BufReader, copy, split};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::Credentials;
use super::client::connect;
use crate::client::tls::{Identity, TlsError, server_config};

/// An API server opens about a hundred connections at once.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many milliseconds without an acknowledgement, the other member's machine counts as dead.
const DEAD_AFTER: u32 = 2000;
/// etcd ends a write after 5 s and two election timeouts: 9 s with the profile `home`. Only watches last longer, and their
/// clients resume them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

// Frames of HTTP/2, from RFC 9113. A header has the length in 3 bytes, the type, the flags, and the stream in 4 bytes.
const HEADER_LENGTH: usize = 9;
const HEADERS: u8 = 0x1;
const GOAWAY: u8 = 0x7;
const CONTINUATION: u8 = 0x9;
const END_HEADERS: u8 = 0x4;
/// With the highest stream number and no error, it lets all requests finish that the client has begun (section 6.8).
const GRACEFUL_GOAWAY: [u8; 17] = [0, 0, 8, GOAWAY, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0];

/// Shares the port with the member.
pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

/// Forwards connections to `members`, of which there must be at least one. Dropping the future drains the connections.
pub(super) async fn serve(
    listener: TcpListener,
    members: &[SocketAddr],
    credentials: &Credentials,
) -> io::Result<Infallible> {
    let serving = watch::Sender::new(());
    loop {
        let (client, _) = listener.accept().await?;
        let forwarded = forward(client, members.to_vec(), credentials.clone(), serving.subscribe());
        tokio::spawn(async {
            if let Err(error) = forwarded.await {
                tracing::info!("failed to connect a client to another etcd member: {}", chain(&*error));
            }
        });
    }
}

/// Has the member's certificate, and accepts the same clients: the other members only see the agent's certificate.
fn acceptor(credentials: &Credentials) -> Result<TlsAcceptor, TlsError> {
    let file = |name| credentials.ca.with_file_name(name);
    let identity = Identity { cert: file("server.crt"), key: file("server.key") };
    let mut config = server_config(&identity, Some(&credentials.ca))?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

/// Relays a connection to the first member that accepts it.
async fn forward(
    client: TcpStream,
    members: Vec<SocketAddr>,
    credentials: Credentials,
    mut serving: watch::Receiver<()>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    client.set_nodelay(true)?;
    let client = timeout(HANDSHAKE_TIMEOUT, acceptor(&credentials)?.accept(client)).await??;
    // Every member's certificate has this name. Addresses may have changed since it was issued.
    let attempts = members.into_iter().map(|member| {
        Box::pin(connect(
            member,
            "localhost".into(),
            credentials.ca.clone(),
            Some(credentials.identity.clone()),
        ))
    });
    let server = timeout(HANDSHAKE_TIMEOUT, select_ok(attempts)).await??.0.into_inner();
    rustix::net::sockopt::set_tcp_user_timeout(server.get_ref().0, DEAD_AFTER)?;
    if let Err(error) = relay(client, server, async { while serving.changed().await.is_ok() {} }).await {
        tracing::debug!("a connection to etcd ended: {error}");
    }
    Ok(())
}

/// Copies in both directions until one side closes, or until the connection is drained after `shutdown`.
async fn relay(
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let ((mut from_client, mut to_client), (from_server, mut to_server)) = (split(client), split(server));
    let responses = async {
        let mut from_server = BufReader::new(from_server);
        copy_until_goaway(&mut from_server, &mut to_client, shutdown).await?;
        timeout(DRAIN_TIMEOUT, copy(&mut from_server, &mut to_client)).await?
    };
    tokio::select! {
        copied = copy(&mut from_client, &mut to_server) => copied.map(drop),
        copied = responses => copied.map(drop),
    }
}

/// Copies frames up to the server's GOAWAY, or adds one at `shutdown`. Never both: gRPC closes the connection if a second
/// GOAWAY has a higher stream number.
async fn copy_until_goaway(
    server: &mut (impl AsyncBufRead + Unpin),
    client: &mut (impl AsyncWrite + Unpin),
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let mut shutdown = std::pin::pin!(shutdown);
    // The server's SETTINGS must come first, and nothing may come between the frames of one block of headers.
    let mut may_insert = false;
    loop {
        let is_shutdown = tokio::select! {
            biased;
            () = &mut shutdown, if may_insert => true,
            // Unlike reading a frame, this can be cancelled.
            filled = server.fill_buf() => filled.map(|_| false)?,
        };
        let frame = if is_shutdown { GRACEFUL_GOAWAY.to_vec() } else { read_frame(server).await? };
        client.write_all(&frame).await?;
        client.flush().await?;
        let (kind, flags) = (frame[3], frame[4]);
        if kind == GOAWAY {
            return Ok(());
        }
        may_insert = !matches!(kind, HEADERS | CONTINUATION) || flags & END_HEADERS != 0;
    }
}

async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; HEADER_LENGTH];
    from.read_exact(&mut frame).await?;
    let length = frame[..3].iter().fold(0, |length, &byte| (length << 8) | usize::from(byte));
    frame.resize(HEADER_LENGTH + length, 0);
    from.read_exact(&mut frame[HEADER_LENGTH..]).await?;
    Ok(frame)
}
