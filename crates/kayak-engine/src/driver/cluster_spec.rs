//! What a driver needs to know of a cluster.

use crate::agents::{Agents, Reported};
use crate::api::{self, ApiError};
use crate::driver::{ClusterNetwork, ClusterSpec, Driver, Mount, NodeId, NodeNetwork, NodeSpec, Tunnel};
use crate::programs::OWN_DIGEST;
use crate::{failure, members};
use camino::Utf8PathBuf;
use futures::Stream;
use ipnet::IpNet;
use kayak_core::assets::{Assets, AssetsError};
use kayak_core::chain::chain;
use kayak_core::cluster::{Cluster, NODE_CA_BUNDLE, Node, Role};
use kayak_core::config::{NetworkMode, NodeSettings};
use kayak_core::dns::is_relay;
use kayak_core::firewall::Exposure;
use kayak_core::names::ETCD;
use kayak_core::node::FRONTEND_HOLDS;
use kayak_core::object::Object;
use kayak_core::paths::{BACKUP_DIR, BINARY, LOG_DIR};
use kayak_core::plan::Check;
use kayak_core::pods::{PodRow, State};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub fn cluster_spec(cluster: &Cluster) -> ClusterSpec {
    let network = &cluster.config.network;
    ClusterSpec {
        name: cluster.name().into(),
        image: cluster.images.node.clone(),
        network: cluster.host_network().map_or_else(|| bridge(cluster), ClusterNetwork::Host),
        pod_ranges: network.pods.all().collect(),
        service_ranges: network.services.all().collect(),
        api_address: Some(cluster.api_node_ip()),
        egress: network.egress,
        publish: network.publish.clone(),
        // The driver fills in each machine's part.
        tunnel: (!cluster.machines.is_empty() && network.mode == NetworkMode::Bridge).then(|| Tunnel {
            port: network.machines_port(),
            address: None,
            peers: Vec::new(),
        }),
        exposure: Exposure::of(cluster),
        dns_relay: cluster
            .nameservers
            .iter()
            .copied()
            .any(is_relay)
            .then(|| network.nameservers.clone().unwrap_or_default()),
    }
}

fn bridge(cluster: &Cluster) -> ClusterNetwork {
    let ((range, gateway), second) = cluster.gateways(None);
    ClusterNetwork::Bridge { range, gateway, second }
}
