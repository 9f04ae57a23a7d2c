//! The state of a node from inside: the output of `kayak look`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::node::pods::PodRow;
use crate::node::{MemberStatus, Status};
use crate::plan::Fact;

/// The answers of a node's agent, runtime and kubelet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    pub agent: Fact<Status>,
    pub pods: Fact<Vec<PodRow>>,
    /// The version of the kubelet.
    pub kubelet: Fact<String>,
    /// The version of containerd.
    pub containerd: Fact<String>,
    /// The etcd members of other machines by node, if this node is a controller. `None` from agents of format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote_members: Option<Fact<BTreeMap<String, MemberStatus>>>,
    /// Whether the cluster's DNS resolves the API's name. `None` from agents of format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Fact<()>>,
    /// `None` from agents that do not probe the network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Probes>,
    /// `None` from agents of format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Fact<Storage>>,
}

/// The failures of a node's probes, each with the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probes {
    /// Set if none of the name servers answers the node.
    pub nameservers: Option<String>,
    /// Set if the cluster's DNS gets no answer from them.
    pub forwarding: Option<String>,
    /// By Service, a published port that accepts no connections.
    pub published: BTreeMap<String, String>,
}

/// The file system with a node's volumes. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    pub volumes: usize,
    pub capacity: u64,
    /// Also by other files.
    pub used: u64,
    pub available: u64,
}
