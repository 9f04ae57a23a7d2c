//! A minimal netlink client for links, addresses, routes, nftables and connection tracking.
//!
//! Hand-written: the `netlink-packet-*` crates parse every attribute of a message and fail on those that newer kernels
//! changed (rust-netlink/netlink-packet-route#54, #151), and preflight has to read any link of any machine. This client
//! reads only the attributes it needs.

use std::io;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};
use rustix::net::{recv, sendto, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

// linux/netlink.h
const HEADER: usize = 16;
const REQUEST: u16 = 0x1;
const ACKNOWLEDGE: u16 = 0x4;
const INTERRUPTED: u16 = 0x10;
const DUMP: u16 = 0x300;
const EXCLUSIVE: u16 = 0x200;
const CREATE: u16 = 0x400;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const NESTED: u16 = 0x8000;
// linux/netfilter/nfnetlink.h
const BATCH_BEGIN: u16 = 16;
const NFTABLES_BATCH: [u8; 4] = [0, 0, 0, 10];

/// The message type, and the payload after the header.
pub type Message = (u16, Vec<u8>);

pub struct Netlink(OwnedFd, Option<Protocol>);

impl Netlink {
    /// `None` is `NETLINK_ROUTE`.
    pub fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        Ok(Self(
            socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?,
            protocol,
        ))
    }

    pub fn list(&self, kind: u16, body: &[u8]) -> io::Result<Vec<Message>> {
        let mut retries = 0..10;
        loop {
            // On another socket, which keeps the rest of an interrupted list.
            match Self::open(self.1)?.request(kind, REQUEST | DUMP, body) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted && retries.next().is_some() => {}
                listed => return listed,
            }
        }
    }

    /// Passes on the body of each entry of a list that may be too long to keep.
    pub fn for_each(&self, kind: u16, body: &[u8], mut entry: impl FnMut(&[u8])) -> io::Result<()> {
        self.transmit(&message(kind, REQUEST | DUMP, body)?)?;
        self.receive(&mut |_, body| entry(body))
    }

    pub fn create(&self, kind: u16, body: &[u8]) -> io::Result<Vec<Message>> {
        self.request(kind, REQUEST | ACKNOWLEDGE | CREATE | EXCLUSIVE, body)
    }

    /// Sends a request that reads or deletes one object.
    pub fn send(&self, kind: u16, body: &[u8]) -> io::Result<Vec<Message>> {
        self.request(kind, REQUEST | ACKNOWLEDGE, body)
    }

    /// Sends a transaction of nftables without its end, so that the kernel checks it and discards it. Returns the first error.
    pub fn rehearse(&self, changes: &[Message]) -> io::Result<()> {
        let mut batch = message(BATCH_BEGIN, REQUEST, &NFTABLES_BATCH)?;
        for (kind, body) in changes {
            batch.extend(message(*kind, REQUEST | ACKNOWLEDGE | CREATE, body)?);
        }
        self.transmit(&batch)?;
        changes.iter().try_for_each(|_| self.receive(&mut |_, _| {}))
    }

    fn request(&self, kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<Message>> {
        self.transmit(&message(kind, flags, body)?)?;
        let mut messages = Vec::new();
        self.receive(&mut |kind, body| messages.push((kind, body.to_vec())))?;
        Ok(messages)
    }

    fn transmit(&self, bytes: &[u8]) -> io::Result<()> {
        Ok(sendto(&self.0, bytes, SendFlags::empty(), &SocketAddrNetlink::new(0, 0)).map(drop)?)
    }

    fn receive(&self, each: &mut dyn FnMut(u16, &[u8])) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let (length, _) = recv(&self.0, buffer.as_mut_slice(), RecvFlags::empty())?;
            if parse(&buffer[..length], each)? {
                return Ok(());
            }
        }
    }
}

fn message(kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(HEADER + body.len()).map_err(io::Error::other)?;
    // Sequence number and sender: requests are sequential, and the kernel fills in the sender.
    Ok([&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat())
}

/// Notifications of the kernel, without their content: read the state again after each.
pub struct Events(AsyncFd<OwnedFd>);

impl Events {
    /// `groups` is a bit mask of the kernel's multicast groups.
    pub fn subscribe(protocol: Option<Protocol>, groups: u32) -> io::Result<Self> {
        let Netlink(socket, _) = Netlink::open(protocol)?;
        rustix::net::bind(&socket, &SocketAddrNetlink::new(0, groups))?;
        Ok(Self(crate::descriptor::watch(socket)?))
    }

    pub async fn next(&self) -> io::Result<()> {
        self.0.async_io(Interest::READABLE | Interest::ERROR, |_| self.take_one()).await
    }

    /// Waits for a notification of this type. If the kernel dropped notifications, it may be among them.
    pub async fn next_of_kind(&self, kind: u16) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let read = |socket: &OwnedFd| Ok(recv(socket, buffer.as_mut_slice(), RecvFlags::DONTWAIT)?.0);
            let length = match self.0.async_io(Interest::READABLE | Interest::ERROR, read).await {
                Err(error) if Errno::from_io_error(&error) == Some(Errno::NOBUFS) => return Ok(()),
                length => length?,
            };
            let mut kinds = Vec::new();
            parse(&buffer[..length], &mut |kind, _| kinds.push(kind))?;
            if kinds.contains(&kind) {
                return Ok(());
            }
        }
    }

    pub fn discard(&self) -> io::Result<()> {
        loop {
            match self.take_one() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                taken => taken?,
            }
        }
    }

    /// A notification that the kernel had no room for counts as well.
    fn take_one(&self) -> io::Result<()> {
        match recv(&self.0, &mut [0; 1][..], RecvFlags::DONTWAIT) {
            Ok(_) | Err(Errno::NOBUFS) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Passes on the messages of a datagram. Returns whether it was the last one.
fn parse(mut datagram: &[u8], each: &mut dyn FnMut(u16, &[u8])) -> io::Result<bool> {
    while let Some(length) = number(datagram, 0).and_then(|length| usize::try_from(length).ok()) {
        let message = datagram.get(..length).filter(|message| message.len() >= HEADER);
        let message = message.ok_or_else(|| io::Error::other("the kernel's answer is truncated"))?;
        let (kind, flags) = (short(message, 4).unwrap_or(0), short(message, 6).unwrap_or(0));
        if flags & INTERRUPTED != 0 {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the list changed while it was read"));
        }
        match kind {
            DONE | ERROR => {
                let code = number(message, HEADER).map_or(0, u32::cast_signed);
                return if code == 0 { Ok(true) } else { Err(Errno::from_raw_os_error(-code).into()) };
            }
            _ => each(kind, &message[HEADER..]),
        }
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

/// Yields types and values.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(short(bytes, 0)?);
        let (kind, value) = (short(bytes, 2)? & 0x3fff, bytes.get(4..length)?);
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    let mut bytes = length.to_ne_bytes().to_vec();
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

pub fn nested(kind: u16, attributes: &[u8]) -> Vec<u8> {
    attribute(kind | NESTED, attributes)
}

/// Reads a string that ends with a zero byte.
pub fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}

/// Reads a number in native byte order.
pub fn number(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn short(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u16, body: &[u8]) -> Vec<u8> {
        let mut bytes = super::message(kind, 0, body).unwrap();
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    }

    fn parse(datagram: &[u8], messages: &mut Vec<Message>) -> io::Result<bool> {
        super::parse(datagram, &mut |kind, body| messages.push((kind, body.to_vec())))
    }

    #[test]
    fn messages_are_read_until_done() {
        let mut messages = Vec::new();
        let first = [message(16, b"one"), message(16, b"two")].concat();
        assert!(!parse(&first, &mut messages).unwrap());
        assert!(parse(&message(DONE, &[0; 4]), &mut messages).unwrap());
        assert_eq!(messages, [(16, b"one".to_vec()), (16, b"two".to_vec())]);
    }

    #[test]
    fn refused_requests_and_truncated_answers_are_errors() {
        let refusal = message(ERROR, &(-1_i32).to_ne_bytes());
        let error = parse(&refusal, &mut Vec::new()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert!(parse(&message(16, b"eight by")[..20], &mut Vec::new()).is_err());
        assert!(parse(&message(ERROR, &[0; 4]), &mut Vec::new()).unwrap());
    }

    #[test]
    fn attributes_round_trip() {
        let bytes = [attribute(3, b"eth0\0"), nested(18, &attribute(1, b"veth"))].concat();
        let read: Vec<_> = attributes(&bytes).collect();
        assert_eq!(read[0], (3, b"eth0\0".as_slice()));
        assert_eq!(attributes(read[1].1).next(), Some((1, b"veth".as_slice())));
        assert_eq!(read.len(), 2);
    }
}
