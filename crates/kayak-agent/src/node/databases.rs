//! Copies of containerd's databases. A power cut can damage them, and without them all images that users loaded are lost.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err as fs;
use kayak_core::base::names::CONTAINERD;
use kayak_core::base::paths::CONTAINERD_DATABASES;
use kayak_core::node::Status;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::status::StatusStore;
use crate::system::files;

/// containerd keeps the databases open, so nothing reports their changes.
const INTERVAL: Duration = Duration::from_secs(10);
const SUBJECT: &str = "containerd's databases";

#[derive(Clone)]
pub(crate) struct Databases {
    /// containerd's root.
    root: PathBuf,
    copies: PathBuf,
}

impl Databases {
    pub(crate) fn of_node() -> Self {
        Self { root: "/var/lib/containerd".into(), copies: "/var/lib/kayak/containerd".into() }
    }

    /// Copies the databases again and again if they changed.
    pub(crate) async fn keep_copies(self, status_store: StatusStore) {
        let is_ready = |status: &Status| status.units.get(CONTAINERD).is_some_and(|unit| unit.ready);
        loop {
            status_store.wait(is_ready).await;
            // With a damaged database, containerd may start and panic a moment later.
            if timeout(INTERVAL, status_store.wait(|status| !is_ready(status))).await.is_ok() {
                continue;
            }
            let databases = self.clone();
            // The load balancer uses this thread, and a slow disk takes seconds to sync.
            let copied = spawn_blocking(move || databases.copy()).await;
            match copied.map_err(io::Error::other).flatten() {
                Ok(()) => status_store.resolved(SUBJECT),
                Err(error) => {
                    let sentence = format!("A power cut may cost the images that you loaded: {error}.");
                    status_store.trouble(SUBJECT, &sentence);
                }
            }
        }
    }

    /// A transaction of bbolt writes to unused pages, and refers to them at its end. So what was read is consistent if it
    /// is the same when it is read again.
    fn copy(&self) -> io::Result<()> {
        let mut databases = read(&self.root)?;
        if read(&self.copies).is_ok_and(|copies| copies == databases) {
            return Ok(());
        }
        loop {
            let again = read(&self.root)?;
            if again == databases {
                return write(&self.copies, &databases);
            }
            databases = again;
        }
    }

    /// Replaces damaged databases by their copies. containerd must not run; `last_end` says how it ended.
    pub(crate) fn repair(&self, last_end: Option<&str>) -> io::Result<()> {
        let Ok(copies) = read(&self.copies) else { return Ok(()) };
        let databases = read(&self.root);
        let is_intact = databases.as_ref().is_ok_and(|all| all.iter().all(|database| is_readable(database)));
        let panicked =
            |end: &str| end.starts_with("it ended with exit status: 2") && end.contains("go.etcd.io/bbolt");
        // Equal copies were used before, and did not help.
        if is_intact && !last_end.is_some_and(panicked)
            || databases.is_ok_and(|databases| databases == copies)
        {
            return Ok(());
        }
        tracing::warn!(
            "containerd's databases are damaged; copies replace them, without the images of the last seconds"
        );
        for name in CONTAINERD_DATABASES {
            let damaged = self.root.join(name);
            if damaged.exists() {
                fs::rename(&damaged, damaged.with_extension("damaged"))?;
            }
        }
        write(&self.root, &copies)
    }
}

fn read(directory: &Path) -> io::Result<Vec<Vec<u8>>> {
    CONTAINERD_DATABASES.iter().map(|name| fs::read(directory.join(name))).collect()
}

fn write(directory: &Path, databases: &[Vec<u8>]) -> io::Result<()> {
    let mut named = CONTAINERD_DATABASES.iter().zip(databases);
    named.try_for_each(|(name, database)| files::write_private(&directory.join(name), database))
}

/// Checks the first two pages as bbolt does, which needs one of them. containerd hangs without both, and replaces an empty
/// database by a new one.
fn is_readable(database: &[u8]) -> bool {
    const PAGE_SIZES: [usize; 3] = [4 << 10, 16 << 10, 64 << 10];
    let mut pages = [0].into_iter().chain(PAGE_SIZES);
    pages.any(|page| {
        let meta = database.get(page + HEADER..page + HEADER + META + 8);
        meta.is_some_and(|meta| meta[META..] == checksum(&meta[..META]))
    })
}

/// The length of a page's header.
const HEADER: usize = 16;
/// The length of the fields before the checksum.
const META: usize = 56;

/// FNV-1a with 64 bits.
fn checksum(bytes: &[u8]) -> [u8; 8] {
    let hash = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, hash).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_databases_are_replaced_by_their_copies() {
        let scratch = tempfile::tempdir().unwrap();
        let databases =
            Databases { root: scratch.path().join("root"), copies: scratch.path().join("copies") };
        let database = |content: &str| {
            let meta = [1; META];
            [&[0; HEADER][..], &meta, &checksum(&meta), content.as_bytes()].concat()
        };
        let (old, new) = (vec![database("old"); 2], vec![database("new"); 2]);
        let panic =
            "it ended with exit status: 2; its log says:\npanic: x\n\ngoroutine 1:\ngo.etcd.io/bbolt.Open()";
        write(&databases.root, &old).unwrap();
        databases.repair(Some(panic)).unwrap();
        assert_eq!(read(&databases.root).unwrap(), old, "there is no copy");
        databases.copy().unwrap();

        write(&databases.root, &new).unwrap();
        for end in [None, Some("it ended with exit status: 1"), Some("it ended with signal: 9 (SIGKILL)")] {
            databases.repair(end).unwrap();
            assert_eq!(read(&databases.root).unwrap(), new, "{end:?}");
        }
        databases.repair(Some(panic)).unwrap();
        assert_eq!(read(&databases.root).unwrap(), old);

        for damage in [vec![], vec![0; 8192], vec![1; 8192]] {
            fs::write(databases.root.join(CONTAINERD_DATABASES[1]), damage).unwrap();
            databases.repair(None).unwrap();
            assert_eq!(read(&databases.root).unwrap(), old);
        }
    }
}
