//! Keeps commands from filling a disk, and names a full one.

use std::time::Duration;

use camino::Utf8Path;
use kayak_core::base::paths::DISK_RESERVE;
use kayak_core::cluster::Cluster;
use kayak_core::node::disk::{self, Disk, Level};
use kayak_core::plan::ContainerState;
use kayak_engine::cluster::disks::of_cluster;
use kayak_engine::driver::{FileContent, NodeFile, NodeId};
use kayak_engine::host::measure_disk;
use kayak_engine::store::asset_dir;

use crate::context::{Context, block_on};
use crate::error::CommandError;

/// How often a disk is measured during a write of unknown size.
const INTERVAL: Duration = Duration::from_millis(20);

/// Refuses to write this many bytes to a directory of this machine. `purpose` completes "to …".
pub fn require(purpose: &str, directory: &Utf8Path, bytes: u64) -> Result<(), CommandError> {
    Ok(disk::require(purpose, &[(measure_disk(directory)?, bytes)])?)
}

/// Fails if a write of unknown size has used up the space that it may take.
pub fn require_more(purpose: &str, directory: &Utf8Path) -> Result<(), CommandError> {
    let disk = measure_disk(directory)?;
    if disk.fits(0) {
        return Ok(());
    }
    let message = format!("not enough disk space to {purpose}: `{}` was about to be full", disk.path);
    Err(CommandError::failed(message).hint("what was written is removed; free space on that disk"))
}

/// Runs work that writes at least `bytes` to a directory, and cancels it before the disk is full. The work must remove its
/// files when it is dropped.
pub async fn writing<T>(
    purpose: &str,
    directory: &Utf8Path,
    bytes: u64,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    require(purpose, directory, bytes)?;
    let mut work = Box::pin(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            () = tokio::time::sleep(INTERVAL) => require_more(purpose, directory)?,
        }
    }
}

/// Names each full disk of kayak's directories and of the chosen cluster.
pub fn full(cx: &Context) -> Vec<String> {
    let mut disks: Vec<_> =
        [&cx.dirs.state, &cx.dirs.cache].into_iter().flat_map(|it| measure_disk(it)).collect();
    let cluster =
        cx.cluster_name().ok().and_then(|name| asset_dir::read_cluster(&cx.dirs.assets(&name)).ok()?);
    // The driver is that of the cluster only if the command has chosen it.
    if let Some(cluster) = cluster.filter(|it| it.machines.is_empty() == cx.machines().is_none()) {
        let found = block_on(async { Ok(of_cluster(cx.driver().as_ref(), &cluster).await) });
        disks.extend(found.into_iter().flatten().map(|found| found.disk));
    }
    let is_first = |(at, disk): &(usize, &Disk)| !disks[..*at].iter().any(|earlier| earlier.is_same(disk));
    let full = disks.iter().enumerate().filter(is_first).filter(|(_, disk)| disk.level() == Level::Full);
    full.map(|(_, disk)| {
        format!("the disk is full: {disk}; delete files there, or claims that you do not need")
    })
    .collect()
}

/// Releases the reserve of this machine's stopped nodes on a full disk, so that they can start. Agents release that of running nodes.
pub fn release_reserves(cx: &Context, cluster: &Cluster) {
    if cx.machines().is_some() || !measure_disk(&cx.dirs.state).is_ok_and(|disk| disk.is_exhausted()) {
        return;
    }
    let release = async |node: NodeId| {
        let driver = cx.driver();
        if driver.state(&node).await? == ContainerState::Stopped {
            let empty = NodeFile { path: DISK_RESERVE.into(), content: FileContent::private("") };
            driver.put(&node, &[empty]).await?;
        }
        Ok(())
    };
    for node in &cluster.nodes {
        if let Err(error) = block_on(release(NodeId::new(cluster.name(), &node.name))) {
            tracing::warn!("failed to release the reserve of `{}`: {}", node.name, error.line());
        }
    }
}
