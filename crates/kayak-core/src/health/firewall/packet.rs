//! A packet as the packet filter sees it. Numbers are those of the kernel's headers in `linux/netfilter`.

use std::net::{IpAddr, SocketAddr};

use super::{Field, Hook, Match};
use crate::node::sockets::Protocol;

/// `IFNAMSIZ`.
const NAME_LENGTH: usize = 16;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// `RTN_UNICAST` and `RTN_LOCAL`.
const UNICAST: u32 = 1;
const LOCAL: u32 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    pub hook: Hook,
    pub input: Link,
    pub output: Link,
    pub protocol: Protocol,
    pub source: SocketAddr,
    pub destination: SocketAddr,
    pub state: State,
    /// Whether the destination of its connection was translated.
    pub is_translated: bool,
}

/// The default is no link: the packet comes from this machine, or ends there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    pub index: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The first packet of a connection.
    New,
    Reply,
}

impl Packet {
    pub fn is_ipv4(&self) -> bool {
        self.source.is_ipv4()
    }

    /// Returns the bytes that nftables loads into a register.
    pub(super) fn load(&self, field: &Field) -> Option<Vec<u8>> {
        let part =
            |header: Vec<u8>, offset: usize, length| Some(header.get(offset..)?.get(..length)?.to_vec());
        let name = |link: &Link| link.name.bytes().chain([0; NAME_LENGTH]).take(NAME_LENGTH).collect();
        Some(match field {
            Field::Network { offset, length } => part(self.network_header(), *offset, *length)?,
            Field::Transport { offset, length } => part(self.transport_header(), *offset, *length)?,
            Field::EtherType => if self.is_ipv4() { [0x08, 0x00] } else { [0x86, 0xdd] }.into(),
            Field::Family => vec![if self.is_ipv4() { 2 } else { 10 }],
            Field::Protocol => vec![self.protocol.number()],
            Field::InputIndex => self.input.index.to_ne_bytes().into(),
            Field::OutputIndex => self.output.index.to_ne_bytes().into(),
            Field::InputName => name(&self.input),
            Field::OutputName => name(&self.output),
            Field::ConnectionState => u32::from(self.state_bit()).to_ne_bytes().into(),
            Field::ConnectionStatus => self.status_bits().to_ne_bytes().into(),
            Field::ConnectionDirection => vec![u8::from(self.state == State::Reply)],
            Field::DestinationType => self.destination_type().to_ne_bytes().into(),
            Field::Constant(bytes) => bytes.clone(),
            Field::Unknown => return None,
        })
    }

    pub(super) fn matches(&self, condition: &Match) -> bool {
        /// `XT_CONNTRACK_STATE_DNAT`.
        const TRANSLATED: u16 = 1 << 7;
        let is_named = |link: &Link, pattern: &str| match pattern.strip_suffix('+') {
            Some(prefix) => link.name.starts_with(prefix),
            None => link.name == pattern,
        };
        match condition {
            Match::Input(pattern) => is_named(&self.input, pattern),
            Match::Output(pattern) => is_named(&self.output, pattern),
            Match::Source(range) => range.contains(&self.source.ip()),
            Match::Destination(range) => range.contains(&self.destination.ip()),
            Match::Protocol(number) => *number == self.protocol.number(),
            Match::SourcePorts(ranges) => ranges.iter().any(|it| it.contains(&self.source.port())),
            Match::DestinationPorts(ranges) => ranges.iter().any(|it| it.contains(&self.destination.port())),
            Match::TcpFlags { mask, value } => self.tcp_flags() & mask == *value,
            Match::States(mask) => {
                mask & (self.state_bit() | (TRANSLATED * u16::from(self.is_translated))) != 0
            }
            Match::DestinationTypes(mask) => mask & (1 << self.destination_type()) != 0,
        }
    }

    fn network_header(&self) -> Vec<u8> {
        let (protocol, hops) = (self.protocol.number(), 64);
        let start = if self.is_ipv4() {
            vec![0x45, 0, 0, 60, 0, 1, 0x40, 0, hops, protocol, 0, 0]
        } else {
            vec![0x60, 0, 0, 0, 0, 40, protocol, hops]
        };
        let octets = |address: SocketAddr| match address.ip() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        [start, octets(self.source), octets(self.destination)].concat()
    }

    fn transport_header(&self) -> Vec<u8> {
        let mut header = [self.source, self.destination].map(|it| it.port().to_be_bytes()).concat();
        if self.protocol == Protocol::Tcp {
            header.extend([0, 0, 0, 1, 0, 0, 0, 0, 0x50, self.tcp_flags()]);
        }
        header
    }

    fn tcp_flags(&self) -> u8 {
        match self.state {
            State::New => SYN,
            State::Reply => SYN | ACK,
        }
    }

    /// `NF_CT_STATE_BIT`, which `xt_conntrack` uses too.
    fn state_bit(&self) -> u16 {
        match self.state {
            State::New => 1 << 3,
            State::Reply => 1 << 1,
        }
    }

    /// `IPS_SEEN_REPLY`, `IPS_CONFIRMED` and `IPS_DST_NAT`.
    fn status_bits(&self) -> u32 {
        let replied = if self.state == State::Reply { (1 << 1) | (1 << 3) } else { 0 };
        replied | (u32::from(self.is_translated) << 5)
    }

    fn destination_type(&self) -> u32 {
        if self.hook == Hook::Input { LOCAL } else { UNICAST }
    }
}
