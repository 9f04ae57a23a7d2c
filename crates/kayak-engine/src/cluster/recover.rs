//! Finds out which controllers have etcd's data, without an API.

use kayak_core::base::paths::ETCD_JOINED_FILE;
use kayak_core::plan::{ContainerState, DataSeen};

use crate::cluster::{ClusterHandle, members};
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
    found.extend(members::joined(cluster).await?.into_keys().map(remote));
    Ok(found)
}
