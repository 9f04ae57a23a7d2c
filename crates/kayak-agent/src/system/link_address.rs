//! Adds addresses to links, and removes them.

use std::io;
use std::net::IpAddr;

use kayak_system::netlink::{Message, Netlink, attribute};
use rustix::io::Errno;

// linux/rtnetlink.h, linux/if_addr.h, linux/socket.h.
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
    ignore(Errno::EXIST, Netlink::open(None)?.create(NEW_ADDRESS, &encode(address)))
}

/// Succeeds if the link does not have the address.
pub(crate) fn delete(address: &LinkAddress<'_>) -> io::Result<()> {
    ignore(Errno::ADDRNOTAVAIL, Netlink::open(None)?.send(DELETE_ADDRESS, &encode(address)))
}

fn ignore(ignored: Errno, answer: io::Result<Vec<Message>>) -> io::Result<()> {
    match answer {
        Err(error) if Errno::from_io_error(&error) == Some(ignored) => Ok(()),
        answer => answer.map(drop),
    }
}

fn encode(address: &LinkAddress<'_>) -> Vec<u8> {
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
    body
}
