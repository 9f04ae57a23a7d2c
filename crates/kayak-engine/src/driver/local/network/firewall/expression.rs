//! Decodes the expressions of a rule. Numbers are those of linux/netfilter/nf_tables.h, and the structs of iptables' matches
//! those of linux/netfilter/xt_*.h.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kayak_core::health::firewall::{Comparison, Expression, Field, Match, Verdict};
use kayak_system::netlink::{attributes, text};

#[derive(Clone, Copy)]
pub(super) struct Attributes<'a>(pub(super) &'a [u8]);

impl<'a> Attributes<'a> {
    pub(super) fn get(self, kind: u16) -> Option<&'a [u8]> {
        attributes(self.0).find(|(it, _)| *it == kind).map(|(_, value)| value)
    }

    pub(super) fn nested(self, kind: u16) -> Option<Self> {
        self.get(kind).map(Self)
    }

    pub(super) fn text(self, kind: u16) -> Option<String> {
        self.get(kind).map(text)
    }

    pub(super) fn number(self, kind: u16) -> Option<u32> {
        Some(u32::from_be_bytes(self.get(kind)?.try_into().ok()?))
    }

    pub(super) fn size(self, kind: u16) -> Option<usize> {
        self.number(kind)?.try_into().ok()
    }

    fn value(self, kind: u16) -> Option<Vec<u8>> {
        Some(self.nested(kind)?.get(1)?.to_vec())
    }

    /// Returns the offset of a register: the first four have 16 bytes, and the others share their memory.
    fn register(self, kind: u16) -> Option<usize> {
        let number = self.size(kind)?;
        Some(if number <= 4 { number * 16 } else { (number - 4) * 4 })
    }
}

/// Returns nothing for an expression that does not affect the packet's way. `key_lengths` are those of the table's sets.
pub(super) fn decode(
    name: &str,
    data: Attributes<'_>,
    key_lengths: &BTreeMap<String, usize>,
) -> Vec<Expression> {
    let is_exceeded = || data.number(5).is_some_and(|flags| flags & 1 != 0);
    let decoded = match name {
        // A limit lets the first packets pass.
        "limit" if !is_exceeded() => Some(Vec::new()),
        "counter" | "objref" | "notrack" | "flow_offload" | "last" => Some(Vec::new()),
        // Statements that set a value have no destination register.
        "payload" | "meta" | "ct" if data.get(1).is_none() => Some(Vec::new()),
        "match" => xt_match(data),
        "target" => data.text(1).map(|target| match target.as_str() {
            "REJECT" => vec![Expression::Verdict(Verdict::Drop)],
            "LOG" | "NFLOG" => vec![Expression::Log],
            _ => Vec::new(),
        }),
        _ => native(name, data, key_lengths).map(|expression| vec![expression]),
    };
    decoded.unwrap_or_else(|| vec![Expression::Unknown])
}

fn native(name: &str, data: Attributes<'_>, key_lengths: &BTreeMap<String, usize>) -> Option<Expression> {
    let load = |field| Some(Expression::Load { field, to: data.register(1)? });
    match name {
        "payload" => {
            let (offset, length) = (data.size(3)?, data.size(4)?);
            load(match data.number(2)? {
                1 => Field::Network { offset, length },
                2 => Field::Transport { offset, length },
                _ => Field::Unknown,
            })
        }
        "meta" => load(meta(data.number(2)?)),
        "ct" => load(connection(data.number(2)?)),
        "fib" => load(route(data.number(2)?, data.number(3)?)),
        "exthdr" | "rt" | "socket" | "numgen" | "osf" | "xfrm" => load(Field::Unknown),
        "immediate" if data.number(1)? == 0 => verdict(data.nested(2)?).map(Expression::Verdict),
        "immediate" => load(Field::Constant(data.value(2)?)),
        "bitwise" => Some(Expression::Bitwise {
            from: data.register(1)?,
            to: data.register(2)?,
            mask: data.value(4)?,
            xor: data.value(5)?,
        }),
        "byteorder" => Some(Expression::Swap {
            from: data.register(1)?,
            to: data.register(2)?,
            length: data.size(4)?,
            size: data.size(5)?,
        }),
        "cmp" => {
            use Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
            let comparison =
                *[Equal, NotEqual, Less, LessOrEqual, Greater, GreaterOrEqual].get(data.size(2)?)?;
            Some(Expression::Compare { register: data.register(1)?, comparison, value: data.value(3)? })
        }
        "range" => Some(Expression::Range {
            register: data.register(1)?,
            range: data.value(3)?..=data.value(4)?,
            is_negated: data.number(2)? != 0,
        }),
        // A map of other values than verdicts has a destination register.
        "lookup" if data.number(3).unwrap_or(0) == 0 => Some(Expression::Lookup {
            register: data.register(2)?,
            length: *key_lengths.get(&data.text(1)?)?,
            set: data.text(1)?,
            is_negated: data.number(5).is_some_and(|flags| flags & 1 != 0),
        }),
        "log" => Some(Expression::Log),
        "reject" => Some(Expression::Verdict(Verdict::Drop)),
        _ => None,
    }
}

fn meta(key: u32) -> Field {
    match key {
        1 => Field::EtherType,
        // The mark, and the type of a packet for this host.
        3 | 19 => Field::Constant(vec![0; 4]),
        4 => Field::InputIndex,
        5 => Field::OutputIndex,
        6 => Field::InputName,
        7 => Field::OutputName,
        15 => Field::Family,
        16 => Field::Protocol,
        _ => Field::Unknown,
    }
}

fn connection(key: u32) -> Field {
    match key {
        0 => Field::ConnectionState,
        1 => Field::ConnectionDirection,
        2 => Field::ConnectionStatus,
        // The mark, and the name of the helper.
        3 | 6 => Field::Constant(vec![0; 16]),
        _ => Field::Unknown,
    }
}

fn route(result: u32, flags: u32) -> Field {
    const ADDRESS_TYPE: u32 = 3;
    const OF_DESTINATION: u32 = 2;
    if result == ADDRESS_TYPE && flags & OF_DESTINATION != 0 {
        Field::DestinationType
    } else {
        Field::Unknown
    }
}

/// Decodes data that may be a verdict.
pub(super) fn verdict(data: Attributes<'_>) -> Option<Verdict> {
    let verdict = data.nested(2)?;
    Some(match verdict.number(1)?.cast_signed() {
        0 => Verdict::Drop,
        1 => Verdict::Accept,
        -3 => Verdict::Jump(verdict.text(2)?),
        -4 => Verdict::Goto(verdict.text(2)?),
        -5 => Verdict::Return,
        _ => Verdict::Continue,
    })
}

pub(super) fn comment(name: &str, data: Attributes<'_>) -> Option<String> {
    data.text(3).filter(|_| name == "match" && data.text(1).as_deref() == Some("comment"))
}

fn xt_match(data: Attributes<'_>) -> Option<Vec<Expression>> {
    let (name, revision, info) = (data.text(1)?, data.number(2)?, data.get(3)?);
    let byte = |at: usize| info.get(at).copied();
    let short = |at: usize| Some(u16::from_ne_bytes([byte(at)?, byte(at + 1)?]));
    let ports = |at: usize| Some(vec![short(at)?..=short(at + 2)?]);
    let conditions = match (name.as_str(), revision) {
        ("comment" | "limit", _) => Vec::new(),
        ("udp", _) => {
            let negated = byte(8)?;
            vec![
                (Match::SourcePorts(ports(0)?), negated & 1),
                (Match::DestinationPorts(ports(4)?), negated & 2),
            ]
        }
        ("tcp", _) if byte(8)? == 0 => {
            let (flags, negated) = (Match::TcpFlags { mask: byte(9)?, value: byte(10)? }, byte(11)?);
            let (sources, destinations) = (Match::SourcePorts(ports(0)?), Match::DestinationPorts(ports(4)?));
            vec![(sources, negated & 1), (destinations, negated & 2), (flags, negated & 4)]
        }
        ("multiport", 1) if byte(0)? == 0 => vec![(Match::SourcePorts(port_list(info)?), byte(47)?)],
        ("multiport", 1) if byte(0)? == 1 => vec![(Match::DestinationPorts(port_list(info)?), byte(47)?)],
        // Only the state, without addresses or ports. Bit 13 says that it was written as `-m state`.
        ("conntrack", 2 | 3) if short(146)? & !(1 << 13) == 1 => {
            vec![(Match::States(short(150)?), u8::from(short(148)? & 1 != 0))]
        }
        // Only the type of the destination.
        ("addrtype", 1) if short(0)? == 0 => {
            vec![(Match::DestinationTypes(short(2)?), u8::from(short(4)? & 2 != 0))]
        }
        _ => return None,
    };
    let expression =
        |(condition, negated): (Match, u8)| Expression::Match { condition, is_negated: negated != 0 };
    Some(conditions.into_iter().map(expression).collect())
}

/// Reads `xt_multiport_v1`: flags, a count, 15 ports, and for each whether a range begins with it.
fn port_list(info: &[u8]) -> Option<Vec<RangeInclusive<u16>>> {
    let port = |index: usize| Some(u16::from_ne_bytes(info.get(2 + 2 * index..)?.first_chunk().copied()?));
    let (mut ranges, mut index) = (Vec::new(), 0);
    while index < usize::from(*info.get(1)?) {
        let last = index + usize::from(*info.get(32 + index)? != 0);
        ranges.push(port(index)?..=port(last)?);
        index = last + 1;
    }
    Some(ranges)
}
