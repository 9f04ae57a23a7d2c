//! What a torn-down cluster has left on the machine.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// `CGROUP: PID NAME`; only processes in kayak's control groups.
    Process,
    /// The mount point.
    Mount,
    Link,
    /// `ADDRESS dev LABEL`.
    Address,
    /// A network namespace of a process: `net:[INODE]`.
    Namespace,
    /// An nftables table: `FAMILY NAME`.
    Table,
    /// The directory of a control group.
    Group,
    /// `RANGE dev LINK metric METRIC`.
    Route,
    /// A kernel setting: `NAME VALUE`.
    Setting,
    File,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Thing {
    pub kind: Kind,
    pub name: String,
}

impl fmt::Display for Thing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Process => "process",
            Kind::Mount => "mount",
            Kind::Link => "interface",
            Kind::Address => "address",
            Kind::Namespace => "network namespace",
            Kind::Table => "nftables table",
            Kind::Group => "control group",
            Kind::Route => "route",
            Kind::Setting => "kernel setting",
            Kind::File => "file",
        };
        write!(f, "{kind} {}", self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    #[serde(flatten)]
    pub thing: Thing,
    /// The command that removes it.
    pub remedy: String,
}

/// The machine after a teardown, compared with the machine before the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// Created by the cluster, and still there.
    pub left: Vec<Leftover>,
    /// Created by others.
    pub appeared: Vec<Thing>,
    /// Removed by others.
    pub vanished: Vec<Thing>,
}
