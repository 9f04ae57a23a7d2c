//! Keeps the control plane working when the node's disk is full, so that users can still delete something.
//!
//! Two things are allocated while there is space: blocks into which etcd's database grows, and a reserve that the agent
//! gives back in parts. etcd allocates its write-ahead log in advance by itself.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use fs_err as fs;
use kayak_core::base::paths::{DISK_RESERVE, ETCD_DATA_DIR};
use kayak_core::node::disk::{Disk, MIB};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::node::pods;
use crate::status::StatusStore;

const INTERVAL: Duration = Duration::from_secs(2);
/// One part of the reserve: enough for a new log file of etcd, or for the pod that deletes a volume.
const PART: u64 = 64 * MIB;
/// What etcd's database can grow by on a full disk. It grows in steps of 16 MiB.
const GROWTH: u64 = 32 * MIB;
/// The time before each release. A pod that fills the disk would take a part at once, so the kubelet gets time to evict it.
const PAUSE_WITH_PODS: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_secs(5);

/// Measures the file system of a directory.
pub(crate) fn measure(directory: &Path) -> io::Result<Disk> {
    let (device, space) = (fs::metadata(directory)?.dev(), statvfs(directory)?);
    Ok(Disk {
        machine: None,
        path: directory.display().to_string(),
        device,
        capacity: space.f_blocks * space.f_frsize,
        available: space.f_bavail * space.f_frsize,
        available_inodes: (space.f_files > 0).then_some(space.f_favail),
    })
}

pub(crate) async fn keep_reserve(is_controller: bool, status_store: StatusStore) {
    let size = if is_controller { 4 * PART } else { PART };
    let (mut had_space_at, mut last_error) = (Instant::now(), None);
    loop {
        // The load balancer uses this thread, and a busy disk takes seconds.
        let mut result = spawn_blocking(move || allocate(size)).await.map_err(io::Error::other).flatten();
        let is_etcd_down = status_store.status().etcd.is_some_and(|member| !member.healthy);
        if !measure("/var".as_ref()).is_ok_and(|disk| needs_release(&disk, is_etcd_down)) {
            had_space_at = Instant::now();
        } else if had_space_at.elapsed() >= pause().await {
            result = release(DISK_RESERVE.as_ref());
            had_space_at = Instant::now();
        }
        // Some file systems cannot allocate in advance.
        let error = result.err().map(|error| error.to_string());
        if let Some(new) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!("failed to keep a reserve of disk space: {new}");
        }
        last_error = error;
        sleep(INTERVAL).await;
    }
}

/// A starting etcd allocates a log file, and its container needs some space as well.
fn needs_release(disk: &Disk, is_etcd_down: bool) -> bool {
    disk.is_exhausted() || (is_etcd_down && disk.capacity > 0 && disk.available < 2 * PART)
}

async fn pause() -> Duration {
    let pods = timeout(INTERVAL, Box::pin(pods::list(0))).await;
    let mut pods = pods.into_iter().flatten().flatten();
    if pods.any(|pod| pod.running && pod.namespace != "kube-system") { PAUSE_WITH_PODS } else { PAUSE }
}

fn allocate(size: u64) -> io::Result<()> {
    let disk = measure("/var".as_ref())?;
    allocate_growth(&Path::new(ETCD_DATA_DIR).join("member/snap/db"), &disk)?;
    refill(DISK_RESERVE.as_ref(), size, &disk)
}

/// The database is a sparse file, and etcd exits when a write to a hole fails. A defragmentation replaces the file. The margin
/// that operations leave free is meant for this, so it may be used.
fn allocate_growth(database: &Path, disk: &Disk) -> io::Result<()> {
    let found = match fs::metadata(database) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let missing = (found.len() + GROWTH).saturating_sub(found.blocks() * 512);
    if missing == 0 || missing > disk.available {
        return Ok(());
    }
    let file = fs::OpenOptions::new().write(true).open(database)?;
    Ok(fallocate(file.file(), FallocateFlags::KEEP_SIZE, 0, found.len() + GROWTH)?)
}

/// Fills the reserve, unless that would make the disk short of space.
fn refill(reserve: &Path, size: u64, disk: &Disk) -> io::Result<()> {
    let held = reserve.metadata().map_or(0, |file| file.len());
    if held >= size || !disk.fits(size - held) {
        return Ok(());
    }
    fs::create_dir_all(reserve.parent().unwrap_or(reserve))?;
    let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(reserve)?;
    Ok(fallocate(file.file(), FallocateFlags::empty(), 0, size)?)
}

/// Gives one part of the reserve back to the file system.
fn release(reserve: &Path) -> io::Result<()> {
    let held = reserve.metadata().map_or(0, |file| file.len());
    if held == 0 {
        return Ok(());
    }
    fs::OpenOptions::new().write(true).open(reserve)?.set_len(held.saturating_sub(PART))?;
    tracing::warn!("the disk is full; released {} MiB of the reserve", PART.min(held) / MIB);
    Ok(())
}

#[cfg(test)]
mod tests {
    use kayak_core::node::disk::GIB;

    use super::*;

    fn disk(available: u64) -> Disk {
        Disk { capacity: 10 * GIB, available, ..Disk::default() }
    }

    fn allocated(path: &Path) -> u64 {
        path.metadata().unwrap().blocks() * 512 / MIB * MIB
    }

    #[test]
    fn reserve_is_released_in_parts_and_refilled_when_there_is_space() {
        let root = tempfile::tempdir().unwrap();
        let reserve = root.path().join("kayak/reserve");
        refill(&reserve, 2 * PART, &disk(GIB)).unwrap();
        for left in [2 * PART, PART, 0, 0] {
            assert_eq!(allocated(&reserve), left);
            release(&reserve).unwrap();
            refill(&reserve, 2 * PART, &disk(2 * PART)).unwrap();
        }
        refill(&reserve, 2 * PART, &disk(GIB)).unwrap();
        assert_eq!(allocated(&reserve), 2 * PART);
    }

    #[test]
    fn reserve_is_released_for_an_etcd_that_lacks_space_to_start() {
        let rows = [(MIB, false), (PART, false), (PART, true), (2 * PART, true)];
        assert_eq!(
            rows.map(|(available, is_down)| needs_release(&disk(available), is_down)),
            [true, false, true, false]
        );
    }

    #[test]
    fn database_gets_blocks_to_grow_into_and_keeps_its_content() {
        let root = tempfile::tempdir().unwrap();
        let database = root.path().join("db");
        allocate_growth(&database, &disk(GIB)).unwrap();
        fs::write(&database, "pages").unwrap();
        allocate_growth(&database, &disk(0)).unwrap();
        assert_eq!(allocated(&database), 0);
        allocate_growth(&database, &disk(2 * GROWTH)).unwrap();
        assert_eq!((allocated(&database), fs::read(&database).unwrap()), (GROWTH, b"pages".into()));
    }
}
