//! Removes the kernel's memory of UDP flows that go elsewhere than the rules say.
//!
//! Address translation is decided at a flow's first packet. A sender that began before its rule existed keeps its flow alive, and
//! would never reach the Service. kube-proxy does the same in the node.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with};

use crate::netlink::{ACKNOWLEDGE, HEADER, REQUEST, attribute, message};

// linux/netlink.h, linux/netfilter/nfnetlink_conntrack.h.
const DUMP: u16 = 0x300;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const NESTED: u16 = 0x8000;
/// `nfgenmsg`, whose first byte is the address family.
const FAMILY_HEADER: usize = 4;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ZONE: u16 = 18;
const ADDRESSES: u16 = 1;
const PROTOCOL: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
/// The attributes of an end of a flow: IPv4 address, IPv6 address, port.
const SOURCE: [u16; 3] = [1, 3, 2];
const DESTINATION: [u16; 3] = [2, 4, 3];
const UDP: u8 = 17;

/// Removes the flows to each published address that do not lead to its target, in the network namespace of this thread.
pub(super) fn remove_stale(forwards: &[(SocketAddr, SocketAddr)]) -> io::Result<()> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(NETFILTER))?;
    let mut stale = Vec::new();
    request(&socket, &message(GET, REQUEST | DUMP, &[0; FAMILY_HEADER]), |flow| {
        stale.extend(deletion(flow, forwards));
    })?;
    for body in stale {
        match request(&socket, &message(DELETE, REQUEST | ACKNOWLEDGE, &body), |_| {}) {
            // It has expired meanwhile.
            Err(error) if error.raw_os_error() == Some(Errno::NOENT.raw_os_error()) => {}
            deleted => deleted?,
        }
    }
    Ok(())
}

/// Returns the body of the request that deletes a flow, if the flow is stale.
fn deletion(flow: &[u8], forwards: &[(SocketAddr, SocketAddr)]) -> Option<Vec<u8>> {
    let (header, attributes) = flow.split_at_checked(FAMILY_HEADER)?;
    let original = find(attributes, ORIGINAL)?;
    let published = udp_end(original, DESTINATION)?;
    let (_, target) = forwards.iter().find(|(from, _)| *from == published)?;
    if udp_end(find(attributes, REPLY)?, SOURCE)? == *target {
        return None;
    }
    let zone = find(attributes, ZONE).map(|zone| attribute(ZONE, zone)).unwrap_or_default();
    Some([header, &attribute(ORIGINAL | NESTED, original), &zone].concat())
}

fn udp_end(tuple: &[u8], [ipv4, ipv6, port]: [u16; 3]) -> Option<SocketAddr> {
    let (addresses, protocol) = (find(tuple, ADDRESSES)?, find(tuple, PROTOCOL)?);
    let address = match find(addresses, ipv4) {
        Some(octets) => IpAddr::from(<[u8; 4]>::try_from(octets).ok()?),
        None => IpAddr::from(<[u8; 16]>::try_from(find(addresses, ipv6)?).ok()?),
    };
    let port = u16::from_be_bytes(find(protocol, port)?.try_into().ok()?);
    (find(protocol, PROTOCOL_NUMBER)? == [UDP]).then_some(SocketAddr::new(address, port))
}

/// Returns the value of an attribute.
fn find(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let &[low, high, first, second] = attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([low, high]));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes([first, second]) & !NESTED == kind {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

/// Sends a request, and passes on the body of each answer until the last one.
fn request(socket: &OwnedFd, request: &[u8], mut answer: impl FnMut(&[u8])) -> io::Result<()> {
    let cut_off = || io::Error::other("the kernel's answer is cut off");
    sendto(socket, request, SendFlags::empty(), &SocketAddrNetlink::new(0, 0))?;
    let mut buffer = vec![0; 32 << 10];
    loop {
        let (length, _) = recv(socket, buffer.as_mut_slice(), RecvFlags::empty())?;
        let mut rest = &buffer[..length];
        while let Some(&[l0, l1, l2, l3, k0, k1]) = rest.first_chunk() {
            let length = u32::from_ne_bytes([l0, l1, l2, l3]) as usize;
            let body = rest.get(HEADER..length).ok_or_else(cut_off)?;
            if let ERROR | DONE = u16::from_ne_bytes([k0, k1]) {
                return match i32::from_ne_bytes(*body.first_chunk().ok_or_else(cut_off)?) {
                    0 => Ok(()),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            answer(body);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
