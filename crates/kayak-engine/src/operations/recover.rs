//! Decides which data a recovery continues with, and refuses one that would lose or split the cluster.

use std::time::Duration;

use camino::Utf8Path;
use futures::future::join_all;
use kayak_core::base::ports::ETCD_PEER_PORT;
use kayak_core::plan::{ContainerState, DataSeen, EtcdData, NotLost, Recover, survivor};
use kayak_core::render::assets::{CLUSTER_FILE, Content};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::OperationError;
use crate::cluster::recover::controllers;
use crate::cluster::{ClusterHandle, members};
use crate::store::asset_dir;

/// The database in a member's data directory. etcd writes it in transactions, so a copy after a crash works too.
const DATABASE: &str = "member/snap/db";

/// Continues with a snapshot, or with a member's data directory.
pub async fn from_file(cluster: &ClusterHandle, path: &Utf8Path) -> Result<Recover, OperationError> {
    let file = if path.is_dir() { path.join(DATABASE) } else { path.into() };
    if !file.is_file() {
        return Err(OperationError::NoEtcdData(file));
    }
    let remote: Vec<_> = members::joined(cluster).await?.into_keys().collect();
    if !remote.is_empty() {
        return Err(NotLost::OthersHaveData(remote).into());
    }
    Ok(Recover { etcd: Some(EtcdData::File(file)), ..Recover::default() })
}

/// Continues with the data of the only controller that is not `lost`. Lost controllers of the configuration are created again,
/// and others are removed. `given_up` are the nodes of lost `machines` that have left the configuration.
pub async fn without(
    cluster: &ClusterHandle,
    lost: &[String],
    given_up: Vec<String>,
) -> Result<Recover, OperationError> {
    let mut controllers = controllers(cluster).await?;
    let former = given_up.iter().filter(|node| lost.contains(node));
    controllers.extend(former.map(|node| DataSeen { node: node.clone(), is_remote: false, has_data: true }));
    let survivor = survivor(&controllers, lost)?;
    // After an interruption, etcd may already run without them.
    let have_left = join_all(lost.iter().map(|node| members::has_left(cluster, node))).await;
    let etcd = have_left.contains(&false).then_some(EtcdData::Member(survivor));
    if cluster.assets.cluster.config.join {
        require_silent(cluster, lost).await?;
    }
    let joined = controllers.into_iter().filter(|it| it.is_remote && !given_up.contains(&it.node));
    let joined = joined.map(|it| it.node).filter(|node| lost.contains(node));
    let former_nodes = given_up.iter().cloned().chain(joined).collect();
    Ok(Recover { etcd, former_nodes, given_up, ..Recover::default() })
}

/// Refuses to give up controllers of other machines whose etcd runs: there would be two clusters. The plan's rules cannot see
/// that while this machine's nodes are stopped.
async fn require_silent(cluster: &ClusterHandle, lost: &[String]) -> Result<(), OperationError> {
    for (node, address) in members::joined(cluster).await?.into_iter().filter(|it| lost.contains(&it.0)) {
        if let Ok(Ok(_)) =
            timeout(Duration::from_secs(2), TcpStream::connect((address, ETCD_PEER_PORT))).await
        {
            return Err(OperationError::Answers { node, address });
        }
    }
    Ok(())
}

/// Refuses the assets of another cluster, read from `directory`: with other keys, the data could not be decrypted.
pub async fn require_same_cluster(
    cluster: &ClusterHandle,
    directory: &Utf8Path,
    kept: &Utf8Path,
) -> Result<(), OperationError> {
    let refused = |difference| Err(OperationError::OtherCluster { directory: directory.into(), difference });
    if directory == kept {
        return Ok(());
    }
    if kept.join(CLUSTER_FILE).exists()
        && let Some(root) = asset_dir::read_keys(kept)?.differing_root(&asset_dir::read_keys(directory)?)
    {
        return refused(format!("`{root}` differs from the one in `{kept}/tls`"));
    }
    for node in &cluster.assets.cluster.nodes {
        let id = cluster.node_id(&node.name);
        if cluster.driver.state(&id).await? == ContainerState::Absent {
            continue;
        }
        for (path, desired) in cluster.assets.node_files(&node.name) {
            let found =
                if path.ends_with("/ca.crt") { cluster.driver.get(&id, path.as_ref()).await? } else { None };
            if found.is_some_and(|found| matches!(desired, Content::File(desired) if *desired != found)) {
                return refused(format!("`{path}` of node `{}` differs", node.name));
            }
        }
    }
    Ok(())
}
