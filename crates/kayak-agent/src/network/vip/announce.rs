//! Announces the virtual address to the neighbours on the link, so that they replace the last holder's hardware
//! address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::process::Stdio;
use std::time::Duration;

use rustix::net::sockopt::set_ipv6_multicast_hops;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, bind, ipproto, sendto, socket_with};
use tokio::process::Command;
use tokio::time::sleep;

/// How many announcements are sent, one a second, since packets may be lost.
const COUNT: u32 = 5;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Receivers ignore neighbour discovery with a lower hop limit: it came through a router.
const HOP_LIMIT: u32 = 255;

/// A neighbour that misses the announcements keeps the old hardware address for some time.
pub(super) async fn run(address: IpAddr, link: String, index: u32) {
    let announced = match address {
        IpAddr::V4(address) => send_arp(address, &link).await,
        IpAddr::V6(address) => send_advertisements(address, &link, index).await,
    };
    if let Err(error) = announced {
        tracing::warn!("failed to announce {address}: {error}");
    }
}

/// Runs a program of the node's image: binding a packet socket would need unsafe code.
async fn send_arp(address: Ipv4Addr, link: &str) -> io::Result<()> {
    let mut command = Command::new("busybox");
    command.args(["arping", "-U", "-c", &COUNT.to_string(), "-I", link, &address.to_string()]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    command.status().await.map(drop)
}

async fn send_advertisements(address: Ipv6Addr, link: &str, index: u32) -> io::Result<()> {
    let hardware = fs_err::read_to_string(format!("/sys/class/net/{link}/address"))?;
    // Tunnels have no hardware address.
    let Some(hardware) = parse_hardware_address(&hardware) else { return Ok(()) };
    let socket =
        socket_with(AddressFamily::INET6, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMPV6))?;
    set_ipv6_multicast_hops(&socket, HOP_LIMIT)?;
    bind(&socket, &SocketAddrV6::new(address, 0, 0, 0))?;
    let message = advertisement(address, hardware);
    for _ in 0..COUNT {
        sendto(&socket, &message, SendFlags::empty(), &SocketAddrV6::new(ALL_NODES, 0, 0, index))?;
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

fn parse_hardware_address(text: &str) -> Option<[u8; 6]> {
    let bytes: Option<Vec<_>> =
        text.trim().split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    bytes?.try_into().ok()
}

/// Encodes an unsolicited neighbour advertisement (RFC 4861, 4.4 and 7.2.6). The kernel adds the checksum.
fn advertisement(address: Ipv6Addr, hardware: [u8; 6]) -> Vec<u8> {
    const KIND: u8 = 136;
    /// Replaces the known hardware address.
    const OVERRIDE: u8 = 0x20;
    /// The kind of the option that follows, and its length in units of 8 bytes.
    const HARDWARE_ADDRESS: [u8; 2] = [2, 1];
    let head = [KIND, 0, 0, 0, OVERRIDE, 0, 0, 0];
    [&head[..], &address.octets(), &HARDWARE_ADDRESS, &hardware].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertisement_has_address_and_hardware_address() {
        let hardware = parse_hardware_address("02:00:5e:10:00:01\n").unwrap();
        let message = advertisement("fd00::9".parse().unwrap(), hardware);
        assert_eq!(message.len(), 32);
        assert_eq!(message[..8], [136, 0, 0, 0, 0x20, 0, 0, 0]);
        assert_eq!(message[8..24], "fd00::9".parse::<Ipv6Addr>().unwrap().octets());
        assert_eq!(message[24..], [2, 1, 0x02, 0x00, 0x5e, 0x10, 0x00, 0x01]);
        assert_eq!(parse_hardware_address("\n"), None, "a tunnel");
    }
}
