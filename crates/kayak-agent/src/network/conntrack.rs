//! Removes flows from the kernel's connection tracking.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use kayak_system::netlink::{Netlink, attribute, attributes, nested};
use rustix::io::Errno;
use rustix::net::netlink::NETFILTER;

// linux/netfilter/nfnetlink_conntrack.h.
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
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

/// Removes the UDP flows to each published address that do not lead to its target, in the network namespace of this thread.
///
/// Address translation is decided at a flow's first packet. A sender that began before its rule existed keeps its flow alive, and
/// would never reach the Service. kube-proxy does the same in the node.
pub(super) fn remove_stale(forwards: &[(SocketAddr, SocketAddr)]) -> io::Result<()> {
    remove(|original, reply| {
        let published = udp_end(original, DESTINATION)?;
        let (_, target) = forwards.iter().find(|(from, _)| *from == published)?;
        Some(udp_end(reply, SOURCE)? != *target)
    })
}

/// Removes the flows that begin or end at one of the addresses.
pub(super) fn remove_flows_of(addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
    remove(|original, reply| {
        Some(addresses.contains(&address(original, SOURCE)?) || addresses.contains(&address(reply, SOURCE)?))
    })
}

/// `is_stale` gets the tuples of both directions.
fn remove(is_stale: impl Fn(&[u8], &[u8]) -> Option<bool>) -> io::Result<()> {
    let (kernel, mut stale) = (Netlink::open(Some(NETFILTER))?, Vec::new());
    kernel.for_each(GET, &[0; FAMILY_HEADER], |flow| stale.extend(deletion(flow, &is_stale)))?;
    for body in stale {
        match kernel.send(DELETE, &body).map(drop) {
            // It has expired meanwhile.
            Err(error) if error.raw_os_error() == Some(Errno::NOENT.raw_os_error()) => {}
            deleted => deleted?,
        }
    }
    Ok(())
}

/// Returns the body of the request that deletes a flow, if the flow is stale.
fn deletion(flow: &[u8], is_stale: impl Fn(&[u8], &[u8]) -> Option<bool>) -> Option<Vec<u8>> {
    let (header, attributes) = flow.split_at_checked(FAMILY_HEADER)?;
    let original = find(attributes, ORIGINAL)?;
    if !is_stale(original, find(attributes, REPLY)?)? {
        return None;
    }
    let zone = find(attributes, ZONE).map(|zone| attribute(ZONE, zone)).unwrap_or_default();
    Some([header, &nested(ORIGINAL, original), &zone].concat())
}

fn address(tuple: &[u8], [ipv4, ipv6, _]: [u16; 3]) -> Option<IpAddr> {
    let addresses = find(tuple, ADDRESSES)?;
    Some(match find(addresses, ipv4) {
        Some(octets) => IpAddr::from(<[u8; 4]>::try_from(octets).ok()?),
        None => IpAddr::from(<[u8; 16]>::try_from(find(addresses, ipv6)?).ok()?),
    })
}

fn udp_end(tuple: &[u8], end: [u16; 3]) -> Option<SocketAddr> {
    let protocol = find(tuple, PROTOCOL)?;
    let port = u16::from_be_bytes(find(protocol, end[2])?.try_into().ok()?);
    (find(protocol, PROTOCOL_NUMBER)? == [UDP]).then_some(SocketAddr::new(address(tuple, end)?, port))
}

fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(found, value)| (found == kind).then_some(value))
}
