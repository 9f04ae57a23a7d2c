//! The filter chains of a table, as the kernel runs them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ipnet::IpNet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    pub backend: Backend,
    pub family: Family,
    pub name: String,
    /// Whether the kernel lets only the process that created the table change it.
    pub has_owner: bool,
    pub chains: BTreeMap<String, Chain>,
}

/// The kernel's packet filter that has a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backend {
    /// Also with the tables of `iptables-nft`.
    Nftables,
    IptablesLegacy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Family {
    Ip,
    Ip6,
    Inet,
}

impl Family {
    pub fn filters(self, is_ipv4: bool) -> bool {
        self == Self::Inet || (self == Self::Ip) == is_ipv4
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chain {
    /// `None` for a chain that other chains jump to.
    pub hook: Option<Hook>,
    pub drops_by_policy: bool,
    pub rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    Input,
    Forward,
    Output,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    /// With iptables-legacy, the rule's number in its chain.
    pub handle: u64,
    pub comment: Option<String>,
    pub expressions: Vec<Expression>,
}

/// A step of a rule. Registers are offsets in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    Load {
        field: Field,
        to: usize,
    },
    /// `(register & mask) ^ xor`.
    Bitwise {
        from: usize,
        to: usize,
        mask: Vec<u8>,
        xor: Vec<u8>,
    },
    /// Converts numbers of `size` bytes between the byte orders of host and network.
    Swap {
        from: usize,
        to: usize,
        length: usize,
        size: usize,
    },
    Compare {
        register: usize,
        comparison: Comparison,
        value: Vec<u8>,
    },
    Range {
        register: usize,
        range: RangeInclusive<Vec<u8>>,
        is_negated: bool,
    },
    /// With a map, the element's verdict becomes the rule's.
    Lookup {
        register: usize,
        length: usize,
        set: String,
        is_negated: bool,
    },
    /// A match of iptables.
    Match {
        condition: Match,
        is_negated: bool,
    },
    Log,
    Verdict(Verdict),
    /// A condition that may hold or not, such as the time of day.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Field {
    Network {
        offset: usize,
        length: usize,
    },
    Transport {
        offset: usize,
        length: usize,
    },
    EtherType,
    Family,
    Protocol,
    InputIndex,
    OutputIndex,
    InputName,
    OutputName,
    ConnectionState,
    ConnectionStatus,
    ConnectionDirection,
    DestinationType,
    /// The same for all of a cluster's packets, such as a mark of zero.
    Constant(Vec<u8>),
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Match {
    /// A name, or a prefix that ends with `+`.
    Input(String),
    Output(String),
    Source(IpNet),
    Destination(IpNet),
    Protocol(u8),
    SourcePorts(Vec<RangeInclusive<u16>>),
    DestinationPorts(Vec<RangeInclusive<u16>>),
    /// `flags & mask == value`.
    TcpFlags {
        mask: u8,
        value: u8,
    },
    /// A mask of the states of `xt_conntrack`.
    States(u16),
    /// A mask with a bit for each type of route.
    DestinationTypes(u16),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    /// Also for `reject`.
    Drop,
    Continue,
    Return,
    Jump(String),
    Goto(String),
}
