//! Copies bytes between a client and a backend.
//!
//! A node has hundreds of watches that are nearly always silent, so a connection owns no buffer. All connections of the
//! thread share one, and only bytes that the receiver does not take at once are copied out of it.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::time::Duration;

use rustix::net::{Shutdown, shutdown, sockopt};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::pool::Picked;

const BUFFER: usize = 64 << 10;
/// A ClientHello has up to 2 KiB.
pub(super) const MAX_HELLO: usize = 4 << 10;
/// How long the last bytes may take after one side has ended.
const DRAIN: Duration = Duration::from_secs(2);
/// A client whose machine vanished is noticed after this time and nine more probes of the kernel.
const KEEPALIVE: Duration = Duration::from_secs(30);

thread_local! {
    /// Used between a read and a write without an await in between.
    static SHARED: RefCell<Vec<u8>> = RefCell::new(vec![0; BUFFER]);
}

pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    // The sender has put its bytes together already.
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    Ok(())
}

/// Sends the client's first bytes, and waits for the server's. Returns `false` if another server may get the same bytes in
/// `hello`: this one has closed the connection without an answer, and before that a TLS client sends only its ClientHello.
pub(super) async fn greet(
    client: &TcpStream,
    server: &TcpStream,
    picked: &Picked,
    hello: &mut Vec<u8>,
) -> bool {
    let (mut close, mut sent, mut first) = (picked.close.clone(), 0, [0]);
    loop {
        if flush(server, &mut hello[sent..].to_vec()).await.is_err() {
            return false;
        }
        sent = hello.len();
        if sent == hello.capacity() {
            return true;
        }
        tokio::select! {
            answer = server.peek(&mut first) => return sent == 0 || matches!(answer, Ok(1)),
            _changed = close.changed() => return sent == 0,
            read = read(client, hello) => if !matches!(read, Ok(1..)) {
                return true;
            },
        }
    }
}

async fn read(from: &TcpStream, to: &mut Vec<u8>) -> io::Result<usize> {
    loop {
        from.readable().await?;
        match from.try_read_buf(to) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            read => return read,
        }
    }
}

/// Bytes that were read from one side, and that the other has not taken yet. They are kept outside the futures, so that a
/// relay can be cancelled at any time and continued by the next agent.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Unsent {
    pub(super) request: Vec<u8>,
    response: Vec<u8>,
}

/// Relays until both sides have ended, one fails, or the backend's connections are closed.
pub(super) async fn run(
    client: &TcpStream,
    server: &TcpStream,
    picked: Picked,
    unsent: &mut Unsent,
) -> io::Result<()> {
    let both = both(client, server, unsent);
    tokio::pin!(both);
    let mut close = picked.close.clone();
    tokio::select! {
        result = &mut both => result,
        change = close.changed() => match change {
            Ok(()) => Err(io::Error::new(ErrorKind::ConnectionAborted, "the backend's connections are closed")),
            // The instance has ended and the kernel closed its sockets, but its last bytes may still be on the way.
            Err(_) => timeout(DRAIN, both).await?,
        },
    }
}

async fn both(client: &TcpStream, server: &TcpStream, unsent: &mut Unsent) -> io::Result<()> {
    let (request, response) =
        (copy(client, server, &mut unsent.request), copy(server, client, &mut unsent.response));
    tokio::pin!(request, response);
    tokio::select! {
        // A client that has sent its whole request waits for the response, however long that takes.
        sent = &mut request => {
            sent?;
            response.await
        }
        // A server that has sent everything has hung up, also on clients that never send anything (`ReadHeaderTimeout`
        // in the API server's secure_serving.go). Those would never end.
        sent = &mut response => {
            sent?;
            timeout(DRAIN, request).await?
        }
    }
}

/// Copies until `from` has ended, then shuts down `to` for writing.
async fn copy(from: &TcpStream, to: &TcpStream, unsent: &mut Vec<u8>) -> io::Result<()> {
    loop {
        flush(to, unsent).await?;
        from.readable().await?;
        match copy_once(from, to) {
            // Lets other connections have a turn.
            Ok(Copied::All) => tokio::task::consume_budget().await,
            Ok(Copied::AllBut(rest)) => *unsent = rest,
            Ok(Copied::End) => return Ok(shutdown(to, Shutdown::Write)?),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

enum Copied {
    All,
    /// The receiver has not taken these bytes yet.
    AllBut(Vec<u8>),
    /// There is nothing more to read.
    End,
}

fn copy_once(from: &TcpStream, to: &TcpStream) -> io::Result<Copied> {
    SHARED.with_borrow_mut(|buffer| {
        let count = from.try_read(buffer)?;
        if count == 0 {
            return Ok(Copied::End);
        }
        let written = match to.try_write(&buffer[..count]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result?,
        };
        Ok(match &buffer[written..count] {
            [] => Copied::All,
            rest => Copied::AllBut(rest.to_vec()),
        })
    })
}

/// Sends `bytes`, and removes those that were sent.
async fn flush(to: &TcpStream, bytes: &mut Vec<u8>) -> io::Result<()> {
    while !bytes.is_empty() {
        to.ready(Interest::WRITABLE).await?;
        match to.try_write(bytes) {
            Ok(count) => *bytes = bytes[count..].to_vec(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
