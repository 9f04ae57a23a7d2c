//! Passes listeners and connections to the next agent, so that clients do not notice when the agent is replaced.
//!
//! The agent sends the descriptors into a Unix socket, where the kernel keeps them open while it executes the next program.
//! The first one is a file that describes the others. Agents of different versions read it: see [`format`].

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Read as _, Seek as _, Write as _};
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kayak_core::base::format;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::relay::Unsent;

/// Descriptors in one message: `SCM_MAX_FD` in unix(7).
const PER_MESSAGE: usize = 253;

/// A client's connection. In the description its sockets are `()`.
#[derive(Serialize, Deserialize)]
pub(super) struct Connection<S = TcpStream> {
    frontend: SocketAddr,
    pub(super) from: IpAddr,
    pub(super) client: S,
    /// The backend's id and socket, once it has answered.
    pub(super) server: Option<(String, S)>,
    pub(super) unsent: Unsent,
}

impl<S> Connection<S> {
    pub(super) fn new(client: S, from: IpAddr, frontend: SocketAddr) -> Self {
        Self { frontend, from, client, server: None, unsent: Unsent::default() }
    }

    /// Converts the client's socket, then the server's.
    fn map<T>(self, mut convert: impl FnMut(S) -> io::Result<T>) -> io::Result<Connection<T>> {
        let Self { frontend, from, client, server, unsent } = self;
        let client = convert(client)?;
        let server = server.map(|(id, socket)| convert(socket).map(|socket| (id, socket))).transpose()?;
        Ok(Connection { frontend, from, client, server, unsent })
    }
}

/// The sockets, in the order of their descriptors.
#[derive(Default, Serialize, Deserialize)]
struct Description {
    listeners: Vec<SocketAddr>,
    connections: Vec<Connection<()>>,
}

/// Sockets that no task owns: those of the former agent, or those for the next one.
#[derive(Default)]
struct Sockets {
    listeners: BTreeMap<SocketAddr, TcpListener>,
    connections: Vec<Connection>,
}

#[derive(Clone, Default)]
pub(crate) struct Handover {
    /// Each [`Owner`] has a receiver.
    has_begun: watch::Sender<bool>,
    sockets: Arc<Mutex<Sockets>>,
}

/// A task with a socket. A handover waits until all owners are gone.
pub(super) struct Owner {
    has_begun: watch::Receiver<bool>,
    handover: Handover,
}

impl Owner {
    /// Waits until the handover begins.
    pub(super) async fn asked(&mut self) {
        // An error would mean that `self.handover` is gone.
        drop(self.has_begun.wait_for(|has_begun| *has_begun).await);
    }

    pub(super) fn give_listener(self, address: SocketAddr, listener: TcpListener) {
        self.handover.sockets().listeners.insert(address, listener);
    }

    pub(super) fn give_connection(self, connection: Connection) {
        self.handover.sockets().connections.push(connection);
    }
}

impl Handover {
    /// Stops the load balancer, and returns a socket for [`Self::receive`].
    pub(crate) async fn send(&self) -> io::Result<OwnedFd> {
        self.has_begun.send_replace(true);
        self.has_begun.closed().await;
        let Sockets { listeners, connections } = std::mem::take(&mut *self.sockets());
        let mut file = File::from(memfd_create("handover", MemfdFlags::CLOEXEC)?);
        let (mut description, mut descriptors) = (Description::default(), vec![file.try_clone()?.into()]);
        for (address, listener) in listeners {
            description.listeners.push(address);
            descriptors.push(listener.into_std()?.into());
        }
        for connection in connections {
            let take = |socket: TcpStream| socket.into_std().map(|socket| descriptors.push(socket.into()));
            description.connections.push(connection.map(take)?);
        }
        file.write_all(format::write(&description)?.as_bytes())?;
        file.rewind()?;
        send_descriptors(&descriptors)
    }

    /// Receives the sockets of the former agent. Returns `None` if `from` is no socket, or is empty.
    pub(crate) fn receive(from: impl AsFd) -> io::Result<Option<Self>> {
        let mut descriptors = receive_descriptors(from)?.into_iter();
        let Some(file) = descriptors.next() else { return Ok(None) };
        let mut json = Vec::new();
        File::from(file).read_to_end(&mut json)?;
        let description: Description = format::read(&json).map_err(io::Error::other)?;
        let mut next = || descriptors.next().ok_or_else(|| io::Error::other("a socket is missing"));
        let mut sockets = Sockets::default();
        for address in description.listeners {
            sockets.listeners.insert(address, TcpListener::from_std(next()?.into())?);
        }
        for connection in description.connections {
            sockets.connections.push(connection.map(|()| TcpStream::from_std(next()?.into()))?);
        }
        Ok(Some(Self { sockets: Arc::new(Mutex::new(sockets)), ..Self::default() }))
    }

    /// Takes the former agent's sockets of one frontend.
    pub(super) fn take(&self, frontend: SocketAddr) -> (Option<TcpListener>, Vec<Connection>) {
        let mut sockets = self.sockets();
        let connections = sockets.connections.extract_if(.., |it| it.frontend == frontend).collect();
        (sockets.listeners.remove(&frontend), connections)
    }

    /// Closes the former agent's sockets that no frontend has taken.
    pub(crate) fn close_rest(&self) {
        *self.sockets() = Sockets::default();
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { has_begun: self.has_begun.subscribe(), handover: self.clone() }
    }

    fn sockets(&self) -> MutexGuard<'_, Sockets> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the socket from which the descriptors can be received.
fn send_descriptors(descriptors: &[OwnedFd]) -> io::Result<OwnedFd> {
    let (sender, receiver) =
        socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    for chunk in descriptors.chunks(PER_MESSAGE) {
        let chunk: Vec<_> = chunk.iter().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PER_MESSAGE))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&chunk));
        sendmsg(&sender, &[IoSlice::new(&[0])], &mut control, SendFlags::DONTWAIT)?;
    }
    Ok(receiver)
}

fn receive_descriptors(from: impl AsFd) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = Vec::new();
    loop {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PER_MESSAGE))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
        match recvmsg(&from, &mut [IoSliceMut::new(&mut [0])], &mut control, flags) {
            Ok(message) if message.bytes > 0 => {}
            Ok(_) | Err(Errno::NOTSOCK | Errno::AGAIN) => return Ok(descriptors),
            Err(error) => return Err(error.into()),
        }
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = message {
                descriptors.extend(received);
            }
        }
    }
}
