//! Facts about a machine. They exclude what belongs to the cluster that is checked.

use std::collections::{BTreeMap, BTreeSet};

use camino::Utf8PathBuf;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::cluster::InterfaceAddress;
use crate::config::Ranges;
use crate::health::firewall::Closed;
use crate::node::sockets::SocketRow;
use crate::plan::Fact;

#[derive(Debug, Clone)]
pub struct Machine {
    pub rights: Rights,
    pub security_modules: SecurityModules,
    /// Programs that kayak needs and that are not in `PATH`.
    pub missing_programs: Vec<String>,
    pub kernel: Kernel,
    pub cgroups: Fact<Cgroups>,
    pub memory: Fact<Memory>,
    pub limits: Limits,
    /// `KAYAK_STATE_DIR`.
    pub state: Fact<Directory>,
    /// `KAYAK_CACHE_DIR`.
    pub cache: Fact<Directory>,
    /// Whether each path of [`crate::config::Config::machine_paths`] exists.
    pub paths: BTreeMap<Utf8PathBuf, Fact<bool>>,
    pub network: Network,
    pub clock: Clock,
    /// Files and processes of other Kubernetes installations.
    pub kubernetes: Vec<String>,
}

/// Rights of this process.
#[derive(Debug, Clone)]
pub struct Rights {
    pub root: bool,
    /// Whether root is the machine's root, not that of a user namespace.
    pub initial_user_namespace: Fact<bool>,
    /// Effective capabilities, such as `CAP_CHOWN`.
    pub capabilities: Fact<BTreeSet<String>>,
    /// Filters of system calls: a seccomp filter, an AppArmor profile.
    pub confined_by: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub struct SecurityModules {
    /// The domain of this process, if SELinux is enforcing.
    pub selinux_domain: Option<String>,
    /// The profiles in enforce mode.
    pub apparmor_profiles: BTreeSet<String>,
}

#[derive(Debug, Clone)]
pub struct Kernel {
    pub version: Fact<(u32, u32)>,
    /// Whether the kernel has each of [`super::FEATURES`].
    pub features: BTreeMap<String, Fact<bool>>,
    /// Whether `/proc/sys` is writable.
    pub settings_writable: bool,
}

#[derive(Debug, Clone)]
pub struct Cgroups {
    /// Whether the controllers are mounted as cgroup v1.
    pub v1: bool,
    pub controllers: BTreeSet<String>,
    /// Mount points that are not writable.
    pub read_only: Vec<Utf8PathBuf>,
    /// Whether processes in the top cgroup keep its children from getting controllers. This is so in a container, not
    /// in the root cgroup of a machine.
    pub occupied: bool,
}

/// Memory in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Memory {
    /// The machine's memory, or the limit of the cgroup.
    pub total: u64,
    /// Available without swapping.
    pub available: u64,
    pub swap: u64,
}

#[derive(Debug, Clone)]
pub struct Limits {
    pub inotify_instances: Fact<u64>,
    pub inotify_watches: Fact<u64>,
    /// Open files per process.
    pub open_files: u64,
}

/// An existing or future directory.
#[derive(Debug, Clone)]
pub struct Directory {
    pub path: Utf8PathBuf,
    /// Device number of the file system.
    pub device: u64,
    /// Type of the file system, such as `ext4`.
    pub kind: String,
    /// Mount options, such as `noexec`.
    pub options: BTreeSet<String>,
    pub bytes: Capacity,
    /// The total is 0 on file systems that create inodes as needed.
    pub inodes: Capacity,
    /// The result of a trial mount of a writable overlay.
    pub overlay: Fact<Result<(), String>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Capacity {
    pub total: u64,
    pub free: u64,
}

impl Capacity {
    /// Whether less than this percentage is free.
    pub fn is_below(self, percent: u64) -> bool {
        self.free.saturating_mul(100) < self.total.saturating_mul(percent)
    }
}

#[derive(Debug, Clone)]
pub struct Network {
    pub interfaces: Fact<Vec<Interface>>,
    /// Routes of all tables except the local routes to the machine's own addresses.
    pub routes: Fact<Vec<Route>>,
    /// The other clusters of kayak.
    pub clusters: Vec<OtherCluster>,
    pub ipv4_forwarding: Fact<bool>,
    pub ipv6_forwarding: Fact<bool>,
    /// The ports that other machines need, and that the machine's firewall blocks.
    pub closed_ports: Fact<Vec<Closed>>,
    /// Sockets at ports that a cluster on the machine's network needs.
    pub listeners: Fact<Vec<SocketRow>>,
    /// Objects with the names that the cluster's network components would use, such as nftables tables, each with the
    /// command that removes it. Empty if they belong to this cluster.
    pub foreign: Fact<BTreeMap<String, String>>,
    /// Before a cluster that machines may join is created: an address at which a controller of an earlier one is alive.
    pub survivor: Fact<Option<std::net::IpAddr>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub index: u32,
    pub up: bool,
    /// In bytes.
    pub mtu: u32,
    pub addresses: Vec<InterfaceAddress>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub range: IpNet,
    /// `None` for routes that discard packets.
    pub interface: Option<String>,
    /// Whether the destination is on the link, without a gateway.
    pub direct: bool,
    pub metric: u32,
}

#[derive(Debug, Clone)]
pub struct OtherCluster {
    pub name: String,
    pub nodes: Ranges,
    pub pods: Ranges,
    pub services: Ranges,
}

/// Times in seconds since 1970.
#[derive(Debug, Clone)]
pub struct Clock {
    pub now: i64,
    /// Whether the NTP client has synchronised the clock.
    pub synchronised: Fact<bool>,
    /// The newest file of the cluster, with its time.
    pub newest: Fact<Option<(String, i64)>>,
}
