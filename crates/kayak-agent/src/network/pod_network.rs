//! Sets up this node's part of the pod network when the API has assigned the node's pod ranges: the configuration of the
//! CNI plugins, and the node's end of the tunnels to other nodes.

pub(crate) mod conflist;
pub(crate) mod link;
mod tunnel;

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ipnet::{AddrParseError, IpNet};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::CNI_CONFIG_DIR;
use kayak_core::node::{NodeConfig, PodNetworkConfig};
use serde_json::json;

use crate::client::cluster::{self, ClusterError};
use crate::client::mirror::{self, Mirror};
use crate::runner::retry;
use crate::status::StatusStore;
use crate::system::files;
use conflist::Conflist;
use kayak_core::object::list;
use serde_json::Value;

const FILE: &str = "10-kayak.conflist";
const SUBJECT: &str = "pod network";

#[derive(Debug, thiserror::Error)]
enum PodNetworkError {
    #[error("`{0}` in the node's `spec.podCIDRs` is not a range")]
    Range(String, #[source] AddrParseError),
    #[error("failed to determine the MTU")]
    Link(#[source] link::LinkError),
    #[error(transparent)]
    Write(io::Error),
    #[error("failed to publish the MAC address of this node's tunnels")]
    Annotate(#[source] ClusterError),
    #[error("failed to change the MAC address of this node's tunnels")]
    Tunnel(#[source] tunnel::TunnelError),
}

/// Keeps the pod network up to date, or removes kayak's configuration where the owner installs a network.
pub(crate) async fn keep(config: NodeConfig, status_store: StatusStore) {
    if let Some(network) = &config.pod_network {
        return run(&config, network, &status_store).await;
    }
    match files::remove(&Path::new(CNI_CONFIG_DIR).join(FILE)) {
        Ok(()) => {
            status_store.resolved(SUBJECT);
            status_store.pod_cidrs(&[]);
        }
        Err(error) => {
            let reason = chain(&error);
            let sentence =
                format!("kayak's CNI configuration may take precedence over the owner's: {reason}.");
            status_store.trouble(SUBJECT, &sentence);
        }
    }
}

/// Until the API answers, the configuration of an earlier run stays, so that pods can start.
async fn run(config: &NodeConfig, network: &PodNetworkConfig, status_store: &StatusStore) {
    if let Some(ranges) = conflist::ranges_on_disk(&Path::new(CNI_CONFIG_DIR).join(FILE)) {
        status_store.pod_cidrs(&ranges);
    }
    let node = mirror::own_node(&config.name, status_store);
    let consequence = "The pod network of this node is not up to date";
    retry::keep(status_store, SUBJECT, consequence, || follow(config, network, node.clone(), status_store))
        .await;
}

async fn follow(
    config: &NodeConfig,
    network: &PodNetworkConfig,
    mut node: Mirror<Value>,
    status_store: &StatusStore,
) -> Result<Infallible, PodNetworkError> {
    loop {
        let node = node.next().await.pop().unwrap_or_default();
        let ranges = pod_ranges(&node)?;
        if !ranges.is_empty() {
            configure_plugins(config, network, &ranges)?;
            status_store.pod_cidrs(&ranges);
            configure_tunnel(&config.name, &node, network, &ranges).await?;
        }
        status_store.resolved(SUBJECT);
    }
}

fn pod_ranges(node: &Value) -> Result<Vec<IpNet>, PodNetworkError> {
    let parse = |range: &str| range.parse().map_err(|source| PodNetworkError::Range(range.into(), source));
    list(&node["spec"]["podCIDRs"]).filter_map(Value::as_str).map(parse).collect()
}

fn configure_plugins(
    config: &NodeConfig,
    network: &PodNetworkConfig,
    ranges: &[IpNet],
) -> Result<(), PodNetworkError> {
    // A VPN's link may have an address that no route covers.
    let mtu = match &config.interface {
        Some(link) => link::mtu_of(link),
        None => link::mtu(config.address),
    };
    let mtu = mtu.map_err(PodNetworkError::Link)?.saturating_sub(network.overhead);
    let text = Conflist { ranges, mtu, has_policies: network.policies }.render();
    let path = Path::new(CNI_CONFIG_DIR).join(FILE);
    // The Node's status changes often, and the runtime reads the file after every write. In format 1, all users may
    // read it.
    let is_private = std::fs::metadata(&path).is_ok_and(|file| file.permissions().mode() & 0o777 == 0o600);
    if is_private && std::fs::read(&path).is_ok_and(|current| current == text.as_bytes()) {
        return Ok(());
    }
    files::write_private(&path, text.as_bytes()).map_err(PodNetworkError::Write)
}

/// Other nodes learn the address first: they need longer to use it than this node to change it.
async fn configure_tunnel(
    name: &str,
    node: &Value,
    network: &PodNetworkConfig,
    ranges: &[IpNet],
) -> Result<(), PodNetworkError> {
    let Some(network) = network.implementation() else { return Ok(()) };
    let endpoint = (network.tunnel_endpoint)(ranges);
    if endpoint.annotations.iter().any(|(name, value)| node["metadata"]["annotations"][name] != *value) {
        cluster::annotate_node(name, json!(endpoint.annotations)).await.map_err(PodNetworkError::Annotate)?;
    }
    tunnel::keep_mac(network, &endpoint.mac).await.map_err(PodNetworkError::Tunnel)
}
