//! Removes the kernel's memory of UDP flows whose destination differs from that of the rules.
//!
//! Address translation is decided at a flow's first packet. A sender that began before its rule existed keeps its flow alive, and
//! would never reach the Service. kube-proxy does the same in the node.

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

/// Removes the flows to each published address that do not lead to its target, in the network namespace of this thread.
pub(super) fn remove_stale(forwards: &[(SocketAddr, SocketAddr)]) -> io::Result<()> {
    let (kernel, mut stale) = (Netlink::open(Some(NETFILTER))?, Vec::new());
    kernel.for_each(GET, &[0; FAMILY_HEADER], |flow| stale.extend(deletion(flow, forwards)))?;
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
fn deletion(flow: &[u8], forwards: &[(SocketAddr, SocketAddr)]) -> Option<Vec<u8>> {
    let (header, attributes) = flow.split_at_checked(FAMILY_HEADER)?;
    let original = find(attributes, ORIGINAL)?;
    let published = udp_end(original, DESTINATION)?;
    let (_, target) = forwards.iter().find(|(from, _)| *from == published)?;
    if udp_end(find(attributes, REPLY)?, SOURCE)? == *target {
        return None;
    }
    let zone = find(attributes, ZONE).map(|zone| attribute(ZONE, zone)).unwrap_or_default();
    Some([header, &nested(ORIGINAL, original), &zone].concat())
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

fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find_map(|(found, value)| (found == kind).then_some(value))
}
