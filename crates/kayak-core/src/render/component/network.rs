use std::collections::BTreeMap;

use ipnet::IpNet;

use super::spec::Component;
use crate::cluster::Cluster;
use crate::config::NetworkProvider;
use crate::object::Object;
use crate::pki::{KeyStore, MissingKey};

/// An implementation of the pod network.
pub struct PodNetwork {
    pub provider: NetworkProvider,
    /// Names the component, its workload and its service account.
    pub name: &'static str,
    /// The name of its process.
    pub program: &'static str,
    /// TCP, on loopback.
    pub health_port: u16,
    /// UDP. The kernel listens there on every address of the node.
    pub tunnel_port: u16,
    /// The links that it makes in the node's network.
    pub links: &'static [&'static str],
    /// The nftables tables that it makes there: family and name.
    pub tables: &'static [(&'static str, &'static str)],
    /// Bytes that tunnels between nodes take off the MTU.
    pub tunnel_overhead: fn(&Cluster) -> u32,
    /// Computes a node's end of the tunnels from its pod ranges.
    pub tunnel_endpoint: fn(&[IpNet]) -> TunnelEndpoint,
    pub component: fn(&Cluster, &KeyStore) -> Result<Component, MissingKey>,
    /// The objects beside the workload: service account, rights, admission policies.
    pub objects: fn() -> Vec<Object>,
}

/// A node's end of the tunnels to other nodes.
#[derive(Debug, PartialEq, Eq)]
pub struct TunnelEndpoint {
    /// The MAC address of [`PodNetwork::links`].
    pub mac: String,
    /// The Node's annotations that publish it to other nodes.
    pub annotations: BTreeMap<String, String>,
}
