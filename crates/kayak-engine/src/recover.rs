//! Finds out which controllers have etcd's data, without an API.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kayak_core::paths::{ETCD_JOINED_FILE, ETCD_REMOTE_MEMBERS_FILE};
use kayak_core::plan::{ContainerState, DataSeen};

use crate::cluster::ClusterHandle;
use crate::driver::DriverError;

/// Lists all controllers.
pub async fn controllers(cluster: &ClusterHandle) -> Result<Vec<DataSeen>, DriverError> {
    let mut found = Vec::new();
    for node in cluster.assets.cluster.controllers() {
        let id = cluster.node_id(&node.name);
        let exists = cluster.driver.state(&id).await? != ContainerState::Absent;
        let has_data = exists && cluster.driver.get(&id, ETCD_JOINED_FILE.into()).await?.is_some();
        found.push(DataSeen { node: node.name.clone(), is_remote: false, has_data });
    }
    let remote = |node| DataSeen { node, is_remote: true, has_data: true };
    found.extend(remote_controllers(cluster).await?.into_keys().map(remote));
    Ok(found)
}

/// Returns the controllers of other machines with their addresses, as this machine's nodes know them.
pub async fn remote_controllers(cluster: &ClusterHandle) -> Result<BTreeMap<String, IpAddr>, DriverError> {
    let mut others = BTreeMap::<String, IpAddr>::new();
    for node in cluster.assets.cluster.controllers() {
        if let Some(json) =
            cluster.driver.get(&cluster.node_id(&node.name), ETCD_REMOTE_MEMBERS_FILE.into()).await?
        {
            others.extend(serde_json::from_slice::<BTreeMap<_, _>>(&json).unwrap_or_default());
        }
    }
    others.retain(|name, _| !cluster.assets.cluster.nodes.iter().any(|own| own.name == *name));
    Ok(others)
}
