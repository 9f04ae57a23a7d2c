//! What a driver needs to know of a cluster.

use crate::driver::{ClusterNetwork, ClusterSpec, Tunnel};
use kayak_core::base::dns::is_relay;
use kayak_core::cluster::Cluster;
use kayak_core::config::NetworkMode;
use kayak_core::health::firewall::Exposure;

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
