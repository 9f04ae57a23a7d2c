//! Lets another process keep a unit stopped. The hold is a file lock, so it ends with that process at the latest.

use std::fs::TryLockError;
use std::io;
use std::path::Path;
use std::time::Duration;

use fs_err::{File, OpenOptions};

/// A blocking wait for the lock could not be cancelled when the agent stops.
pub(super) const POLL: Duration = Duration::from_millis(100);

/// While it exists, the unit does not start.
pub(crate) struct Hold {
    _locked: File,
}

impl Hold {
    pub(super) fn take(directory: &Path, unit: &str) -> io::Result<Self> {
        let file = open(directory, unit)?;
        file.file().lock_shared()?;
        Ok(Self { _locked: file })
    }
}

pub(super) fn is_held(directory: &Path, unit: &str) -> io::Result<bool> {
    match open(directory, unit)?.file().try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// In a subdirectory, since all files of `directory` count as pid files.
fn open(directory: &Path, unit: &str) -> io::Result<File> {
    let holds = directory.join("holds");
    fs_err::create_dir_all(&holds)?;
    OpenOptions::new().create(true).append(true).open(holds.join(unit))
}
