//! Listening sockets of a node: the output of `kayak sockets`.

mod table;

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub use self::table::{Listener, listeners};

/// A listening TCP socket, or an unconnected UDP socket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SocketRow {
    pub protocol: Protocol,
    /// `[::]` may include all IPv4 addresses.
    pub address: SocketAddr,
    /// The node's processes that hold the socket. Empty for sockets of the kernel (VXLAN) and, with `mode: host`, of the
    /// machine's processes.
    pub processes: Vec<SocketProcess>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    /// The number in the IP header.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SocketProcess {
    /// In the node's PID namespace.
    pub pid: u32,
    pub program: String,
    pub owner: Owner,
}

/// The owner of a process.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Owner {
    /// The agent, or a unit that it supervises.
    Unit(String),
    Container {
        namespace: String,
        pod: String,
        container: String,
    },
    /// Unknown: the path of the process' cgroup.
    Cgroup(String),
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unit(name) => f.write_str(name),
            Self::Container { namespace, pod, container } => write!(f, "{namespace}/{pod}/{container}"),
            Self::Cgroup(path) => write!(f, "cgroup {path}"),
        }
    }
}
