//! Measures the disks that kayak uses, and finds out what a plan writes to them.

use camino::Utf8PathBuf;
use futures::future::join_all;
use kayak_core::base::chain::chain;
use kayak_core::cluster::{Cluster, Role};
use kayak_core::node::disk::{Disk, Level, MIB};
use kayak_core::plan::{Plan, Step};
use serde::Serialize;

use crate::cluster::ClusterHandle;
use crate::cluster::query::{TIMEOUT, within};
use crate::driver::{Driver, DriverError, NodeId};

/// A new member of etcd allocates two files for its write-ahead log.
pub const ETCD_LOGS: u64 = 128 * MIB;

/// A disk of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DiskReport {
    #[serde(flatten)]
    pub disk: Disk,
    pub level: Level,
    /// Whether etcd and the containers are on it, and not only volumes or backups.
    pub has_nodes: bool,
}

/// Returns the disks with nodes, volumes and backups, each once. Those that do not answer are left out.
pub async fn of_cluster(driver: &dyn Driver, cluster: &Cluster) -> Vec<DiskReport> {
    let config = &cluster.config;
    let mut places = Vec::new();
    for node in &cluster.nodes {
        let backups = config.backup.directory.as_deref().filter(|_| node.role == Role::Controller);
        let machine = cluster.machine_of(&node.name).map(|machine| &machine.name);
        for directory in [None, config.storage.path.as_deref(), backups] {
            if !places.iter().any(|(known, _)| *known == (machine, directory)) {
                places.push(((machine, directory), NodeId::new(cluster.name(), &node.name)));
            }
        }
    }
    let mut asked = Vec::new();
    for ((_, directory), node) in places {
        asked.push(async move {
            let disk = async { driver.disk(&node, directory).await.map_err(|error| chain(&error)) };
            let disk = within("the disk", TIMEOUT, disk).await;
            let disk = disk.known().inspect_err(|reason| tracing::info!("{reason}")).ok()?;
            Some(DiskReport { disk: disk.clone(), level: disk.level(), has_nodes: directory.is_none() })
        });
    }
    let mut disks: Vec<DiskReport> = Vec::new();
    for found in join_all(asked).await.into_iter().flatten() {
        if !disks.iter().any(|known| known.disk.is_same(&found.disk)) {
            disks.push(found);
        }
    }
    disks
}

/// Returns the bytes that the snapshot and the volumes of a plan take on each disk. The data that they replace stay.
pub(crate) async fn needs(cluster: &ClusterHandle, plan: &Plan) -> Result<Vec<(Disk, u64)>, DriverError> {
    let desired = &cluster.assets.cluster;
    // The step reports a file that cannot be read.
    let size = |file: &Utf8PathBuf| file.metadata().map_or(0, |file| file.len());
    // Other machines receive a file before they copy it into the node.
    let copies = if desired.machines.is_empty() { 1 } else { 2 };
    let mut writes = Vec::new();
    for step in plan.steps() {
        if let Step::GiveEtcdData { node, file } = step {
            writes.push((node, None, copies * size(file)));
            writes.extend(desired.controllers().map(|member| (&member.name, None, size(file) + ETCD_LOGS)));
        } else if let Step::GiveVolumes { node, file } = step {
            writes.push((node, None, copies * size(file)));
            writes.push((node, desired.config.storage.path.as_deref(), size(file)));
        }
    }
    let mut needs = Vec::new();
    for (node, directory, bytes) in writes {
        needs.push((cluster.driver.disk(&cluster.node_id(node), directory).await?, bytes));
    }
    Ok(needs)
}
