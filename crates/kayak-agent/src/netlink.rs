//! Adds addresses to links, and removes them.
//!
//! Hand-written, since it is only one kind of request. The crate `rtnetlink` is asynchronous, but the virtual address
//! is removed in a `Drop`.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};
use rustix::net::{bind, recv, sendto, socket_with};
use tokio::io::unix::AsyncFd;

use crate::descriptor;

// linux/netlink.h, linux/rtnetlink.h, linux/if_addr.h, linux/socket.h.
pub(crate) const HEADER: usize = 16;
pub(crate) const REQUEST: u16 = 0x1;
pub(crate) const ACKNOWLEDGE: u16 = 0x4;
const EXCLUSIVE: u16 = 0x200;
const CREATE: u16 = 0x400;
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
const INET: u8 = 2;
const INET6: u8 = 10;
/// `IFA_F_NODAD`: duplicate address detection takes a second. `IFA_F_NOPREFIXROUTE`: otherwise an IPv6 address comes
/// with a route.
const FLAGS_OF_IPV6: u32 = 0x02 | 0x200;
/// `ifa_cacheinfo`: preferred for 0 s, valid forever, and two timestamps that the kernel sets. The kernel does not use
/// such an address as the source of other connections, which would break when it moves.
const NEVER_PREFERRED: [u32; 4] = [0, u32::MAX, 0, 0];
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
const LABEL: u16 = 3;
const CACHE_INFO: u16 = 6;
const FLAGS: u16 = 8;
pub(crate) const SCOPE_GLOBAL: u8 = 0;
/// The kernel does not use such an address as the source of packets that leave the machine.
pub(crate) const SCOPE_HOST: u8 = 254;

/// An address of a link, with a prefix of full length: it needs no route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkAddress<'a> {
    pub(crate) address: IpAddr,
    /// The link's index.
    pub(crate) link: u32,
    /// Ignored for IPv6.
    pub(crate) scope: u8,
    /// Ignored for IPv6.
    pub(crate) label: Option<&'a str>,
}

/// Succeeds if the link has the address already.
pub(crate) fn add(address: &LinkAddress<'_>) -> io::Result<()> {
    ignore(Errno::EXIST, send(NEW_ADDRESS, CREATE | EXCLUSIVE, address)?)
}

/// Succeeds if the link does not have the address.
pub(crate) fn delete(address: &LinkAddress<'_>) -> io::Result<()> {
    ignore(Errno::ADDRNOTAVAIL, send(DELETE_ADDRESS, 0, address)?)
}

fn ignore(ignored: Errno, code: i32) -> io::Result<()> {
    if code == 0 || code == ignored.raw_os_error() {
        return Ok(());
    }
    Err(io::Error::from_raw_os_error(code))
}

/// Returns the error code of the kernel's answer, 0 for success.
fn send(kind: u16, flags: u16, address: &LinkAddress<'_>) -> io::Result<i32> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    sendto(&socket, &encode(kind, flags, address), SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let mut answer = [0; 1024];
    let (_, length) = recv(&socket, answer.as_mut_slice(), RecvFlags::empty())?;
    // The negative code follows the header.
    let code = answer[..length].get(HEADER..HEADER + 4).and_then(|code| code.try_into().ok());
    code.map(|code| -i32::from_ne_bytes(code))
        .ok_or_else(|| io::Error::other("the kernel's answer is cut off"))
}

fn encode(kind: u16, flags: u16, address: &LinkAddress<'_>) -> Vec<u8> {
    let (mut body, octets) = match address.address {
        IpAddr::V4(ip) => (vec![INET, 32, 0, address.scope], ip.octets().to_vec()),
        IpAddr::V6(ip) => (vec![INET6, 128, 0, SCOPE_GLOBAL], ip.octets().to_vec()),
    };
    body.extend(address.link.to_ne_bytes());
    body.extend(attribute(LOCAL, &octets));
    body.extend(attribute(ADDRESS, &octets));
    if address.address.is_ipv6() {
        body.extend(attribute(FLAGS, &FLAGS_OF_IPV6.to_ne_bytes()));
        body.extend(attribute(CACHE_INFO, &NEVER_PREFERRED.map(u32::to_ne_bytes).concat()));
    } else if let Some(label) = address.label {
        body.extend(attribute(LABEL, format!("{label}\0").as_bytes()));
    }
    message(kind, REQUEST | ACKNOWLEDGE | flags, &body)
}

pub(crate) fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let mut request = u32::try_from(HEADER + body.len()).unwrap_or(u32::MAX).to_ne_bytes().to_vec();
    request.extend(kind.to_ne_bytes());
    request.extend(flags.to_ne_bytes());
    // Sequence number and sender, which are not needed for a single request.
    request.extend([0; 8]);
    request.extend(body);
    request
}

pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = u16::try_from(4 + value.len()).unwrap_or(u16::MAX).to_ne_bytes().to_vec();
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// A socket that becomes readable when the kernel sends events.
pub(crate) type Events = AsyncFd<OwnedFd>;

/// Subscribes to multicast groups of the kernel, given as a bit mask. Without a protocol, they are those of routing.
pub(crate) fn subscribe(protocol: Option<Protocol>, groups: u32) -> io::Result<Events> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    descriptor::watch(socket)
}
