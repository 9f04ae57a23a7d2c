//! Recovery of a member's data after a quorum is lost for good: carries out a [`kayak_core::render::component::etcd::Order`].
//!
//! Each step may be interrupted and repeated. Old data are renamed, not removed.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use fs_err as fs;
use kayak_core::render::component::etcd::{Order, peer_url};
use kayak_system::durable::sync_directory;
use serde_json::Value;

use super::MemberFiles;
use crate::system::files;

/// Restored data continue at a revision that follows the clock, faster than etcd can write. So it is higher than any that
/// clients saw, even after an earlier restore.
const REVISIONS_PER_SECOND: u64 = 100_000;
/// Added if the clock is behind: a week of 1500 writes a second, as etcd's documentation advises.
const FALLBACK_BUMP: u64 = 1_000_000_000;
/// The sectors of a database. A snapshot has its SHA-256 digest behind the last one; a copied database has none.
const SECTOR_SIZE: u64 = 512;
const DIGEST_SIZE: u64 = 32;

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("failed to run `etcdutl`")]
    Run(#[source] io::Error),
    #[error("`etcdutl` cannot restore the snapshot: {0}")]
    Snapshot(String),
}

/// Returns the output of `etcdutl`.
fn run(command: &mut Command) -> Result<Vec<u8>, RecoveryError> {
    let output = command.output().map_err(RecoveryError::Run)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(RecoveryError::Snapshot(stderr.lines().last().unwrap_or_default().to_owned()))
}

impl MemberFiles {
    /// Returns the pending order. An unknown one is an error: etcd must not start against the user's will.
    pub(crate) fn order(&self) -> io::Result<Option<Order>> {
        let Some(text) = files::read_if_exists(&self.order)? else { return Ok(None) };
        let order = String::from_utf8_lossy(&text).trim().parse().ok();
        let unknown = || {
            let message = format!("`{}` has no known order", self.order.display());
            io::Error::new(ErrorKind::InvalidData, message)
        };
        order.map(Some).ok_or_else(unknown)
    }

    /// Removes the order, unless another one came meanwhile.
    pub(crate) fn finish(&self, order: Order) -> io::Result<()> {
        if self.order()? == Some(order) { files::remove(&self.order) } else { Ok(()) }
    }

    /// Renames the data to `before`, and older ones to `before-TIME`: a repeated recovery must not remove the original data.
    fn back_up_data(&self) -> io::Result<()> {
        let (member, before) = (self.member(), self.data_dir.join("before"));
        if !fs::exists(&member)? {
            return Ok(());
        }
        if fs::exists(&before)? {
            let time = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
            fs::rename(&before, self.data_dir.join(format!("before-{time}")))?;
        }
        fs::rename(&member, &before)
    }

    /// Makes the node join like a new one.
    pub(crate) fn discard(&self) -> io::Result<()> {
        self.back_up_data()?;
        files::remove(&self.joined)?;
        self.finish(Order::Discard)
    }

    /// Replaces the data by those of the snapshot, for a cluster with this member only.
    pub(crate) fn restore(&self, name: &str, etcd: &str) -> Result<(), RecoveryError> {
        let restored = self.data_dir.join("restored");
        files::remove(&restored)?;
        let size = fs::metadata(&self.snapshot)?.len();
        let url = peer_url(name);
        let etcdutl = || Command::new(Path::new(etcd).with_file_name("etcdutl"));
        let status = run(etcdutl().args(["snapshot", "status", "--write-out=json"]).arg(&self.snapshot))?;
        let revision =
            serde_json::from_slice::<Value>(&status).map_err(io::Error::from)?["revision"].as_u64();
        let by_clock = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * REVISIONS_PER_SECOND;
        let bump = revision
            .filter(|revision| *revision < by_clock)
            .map_or(FALLBACK_BUMP, |revision| by_clock - revision);
        let mut command = etcdutl();
        command.args(["snapshot", "restore"]).arg(&self.snapshot).arg("--data-dir").arg(&restored);
        command.args([
            format!("--name={name}"),
            format!("--initial-cluster={name}={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            format!("--bump-revision={bump}"),
            "--mark-compacted".into(),
        ]);
        if size % SECTOR_SIZE != DIGEST_SIZE {
            command.arg("--skip-hash-check");
        }
        if let Err(error) = run(&mut command) {
            // The next attempt needs the space.
            files::remove(&restored)?;
            return Err(error);
        }
        self.back_up_data()?;
        fs::rename(restored.join("member"), self.member())?;
        sync_directory(&self.data_dir)?;
        self.finish(Order::Restore)?;
        files::remove(&self.snapshot)?;
        Ok(files::remove(&restored)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_data(root: &Path) -> MemberFiles {
        let files = MemberFiles::below(root);
        fs::create_dir_all(files.member().join("wal")).unwrap();
        fs::write(files.member().join("wal/0-0.wal"), "data").unwrap();
        files.set_joined().unwrap();
        files
    }

    #[test]
    fn discarded_data_stay_as_a_backup_even_if_the_order_is_repeated() {
        let root = tempfile::tempdir().unwrap();
        let files = with_data(root.path());
        for _ in 0..2 {
            // The second time, as if it had been interrupted before it removed the order.
            fs::write(&files.order, Order::Discard.word()).unwrap();
            assert_eq!(files.order().unwrap(), Some(Order::Discard));
            files.discard().unwrap();
            assert_eq!(files.order().unwrap(), None);
            assert!(!files.member().exists() && !files.joined.exists());
            assert_eq!(fs::read_to_string(files.data_dir.join("before/wal/0-0.wal")).unwrap(), "data");
        }
    }

    #[test]
    fn only_the_finished_order_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let files = with_data(root.path());
        for (order, left) in [
            (Order::Alone, None),
            (Order::Discard, Some(Order::Discard)),
            (Order::Restore, Some(Order::Restore)),
        ] {
            fs::write(&files.order, order.word()).unwrap();
            files.finish(Order::Alone).unwrap();
            assert_eq!(files.order().unwrap(), left);
        }
        fs::write(&files.order, "unknown").unwrap();
        assert!(files.order().is_err());
    }

    #[test]
    fn failed_restore_leaves_data_and_order() {
        let root = tempfile::tempdir().unwrap();
        let files = with_data(root.path());
        fs::write(&files.order, Order::Restore.word()).unwrap();
        fs::write(&files.snapshot, "no snapshot").unwrap();
        for etcd in ["/nonexistent/etcd", "/bin/etcd"] {
            assert!(files.restore("a", etcd).is_err());
            assert!(files.member().join("wal/0-0.wal").exists());
            assert_eq!(files.order().unwrap(), Some(Order::Restore));
        }
    }
}
