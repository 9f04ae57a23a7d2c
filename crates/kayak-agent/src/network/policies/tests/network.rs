//! The test's network namespace as a node: a namespace for each of its pods, and one for all other hosts. A host is a number.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kayak_core::policy::Protocol;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, ipproto};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::PROTOCOLS;
use crate::testing::ip;

pub(super) const NODE: u8 = 1;
pub(super) const LOCAL: [u8; 4] = [2, 3, 4, 5];
pub(super) const REMOTE: [u8; 4] = [16, 17, 18, 19];
pub(super) const OUTSIDE: [u8; 2] = [64, 129];
/// Whether each is IPv4.
pub(super) const FAMILIES: [bool; 2] = [true, false];

pub(super) fn address(host: u8, is_ipv4: bool) -> IpAddr {
    if is_ipv4 {
        [10, 0, 0, host].into()
    } else {
        Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host.into()).into()
    }
}

pub(super) fn link(host: u8) -> String {
    format!("veth{host}")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) sender: u8,
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

pub(super) struct Network {
    /// By the first host of each.
    namespaces: BTreeMap<u8, File>,
    /// For each namespace, family and protocol, with whether it is IPv4.
    receivers: Vec<(OwnedFd, bool)>,
}

impl Network {
    pub(super) fn new() -> Self {
        let own = File::open("/proc/thread-self/ns/net").unwrap();
        let mut network = Self { namespaces: [(NODE, own)].into(), receivers: Vec::new() };
        configure_kernel();
        for hosts in LOCAL.map(|host| vec![host]).into_iter().chain([[&REMOTE[..], &OUTSIDE].concat()]) {
            network.attach(&hosts);
        }
        for &host in network.namespaces.keys() {
            for (is_ipv4, protocol) in
                FAMILIES.into_iter().flat_map(|family| PROTOCOLS.map(|it| (family, it)))
            {
                let socket = network.within(host, || raw_socket(is_ipv4, protocol));
                network.receivers.push((socket, is_ipv4));
            }
        }
        network
    }

    /// Links a new namespace as the plugin `ptp` does.
    fn attach(&mut self, hosts: &[u8]) {
        let mut process = Command::new("unshare");
        process.args(["--net", "sh", "-c", "echo && exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = process.spawn().unwrap();
        process.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let namespace = File::open(format!("/proc/{}/ns/net", process.id())).unwrap();
        process.wait().unwrap();
        let (link, path) =
            (link(hosts[0]), format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd()));
        self.namespaces.insert(hosts[0], namespace);
        self.within(hosts[0], configure_kernel);
        ip(&format!("link add {link} up type veth peer name eth0 netns {path}"));
        self.within(hosts[0], || ip("link set eth0 up"));
        for is_ipv4 in FAMILIES {
            let (gateway, own) = (address(NODE, is_ipv4), hosts.iter().map(|host| address(*host, is_ipv4)));
            ip(&format!("address add {gateway} dev {link}"));
            for address in own {
                ip(&format!("route add {address} dev {link}"));
                self.within(hosts[0], || ip(&format!("address add {address} dev eth0")));
            }
            self.within(hosts[0], || ip(&format!("route add default via {gateway} dev eth0 onlink")));
        }
    }

    /// Gives a host the IPv4 address of another one as well.
    pub(super) fn forge(&self, host: u8, of: u8) {
        self.within(host, || ip(&format!("address add {} dev lo", address(of, true))));
    }

    /// Sockets that `work` creates stay in the host's namespace.
    pub(super) fn within<T>(&self, host: u8, work: impl FnOnce() -> T) -> T {
        let enter = |host: u8| {
            let (_, namespace) = self.namespaces.range(..=host).next_back().unwrap();
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        };
        enter(host);
        let result = work();
        enter(NODE);
        result
    }

    /// Returns for each packet whether it has arrived. Waits until all others are counted as dropped.
    ///
    /// The packets have wrong checksums, so no host answers and no flow becomes established.
    pub(super) async fn send(&self, packets: &[Packet]) -> Vec<bool> {
        let (before, mut arrived, start) = (dropped().await, vec![false; packets.len()], Instant::now());
        for (index, packet) in packets.iter().enumerate() {
            let socket = self.within(packet.sender, || raw_socket(packet.from.is_ipv4(), packet.protocol));
            rustix::net::bind(&socket, &SocketAddr::new(packet.from, 0)).unwrap();
            let ports = [u16::try_from(index).unwrap(), packet.port].map(u16::to_be_bytes);
            let bytes = [ports.as_flattened(), &[0xff; 16]].concat();
            rustix::net::sendto(&socket, &bytes, SendFlags::empty(), &SocketAddr::new(packet.to, 0)).unwrap();
            if index % 24 == 0 {
                self.receive(&mut arrived);
            }
        }
        loop {
            self.receive(&mut arrived);
            let missing = arrived.iter().filter(|arrived| !**arrived).count() as u64;
            if dropped().await - before == missing {
                return arrived;
            }
            assert!(
                start.elapsed() < Duration::from_secs(30),
                "{missing} are missing, {} dropped",
                dropped().await - before
            );
        }
    }

    fn receive(&self, arrived: &mut [bool]) {
        let mut buffer = [0; 64];
        for (socket, is_ipv4) in &self.receivers {
            while rustix::net::recv(socket, &mut buffer[..], RecvFlags::DONTWAIT).is_ok() {
                let header = if *is_ipv4 { 20 } else { 0 };
                arrived[usize::from(u16::from_be_bytes([buffer[header], buffer[header + 1]]))] = true;
            }
        }
    }
}

pub(super) async fn dropped() -> u64 {
    super::dropped_packets().await.unwrap().iter().map(|(_, packets)| packets).sum()
}

/// Lets a host forward, and use IPv6 at once.
fn configure_kernel() {
    let settings = [
        ("ipv4/ip_forward", "1"),
        ("ipv4/conf/all/rp_filter", "0"),
        ("ipv4/conf/default/rp_filter", "0"),
        ("ipv6/conf/all/forwarding", "1"),
        ("ipv6/conf/default/accept_dad", "0"),
    ];
    for (name, value) in settings {
        std::fs::write(format!("/proc/sys/net/{name}"), value).unwrap();
    }
}

fn raw_socket(is_ipv4: bool, protocol: Protocol) -> OwnedFd {
    let family = if is_ipv4 { AddressFamily::INET } else { AddressFamily::INET6 };
    let protocol = match protocol {
        Protocol::Tcp => ipproto::TCP,
        Protocol::Udp => ipproto::UDP,
        Protocol::Sctp => ipproto::SCTP,
    };
    rustix::net::socket(family, SocketType::RAW, Some(protocol)).unwrap()
}
