//! Decides whether a disk is full, and whether an operation has space on it.

use std::fmt;

use serde::{Deserialize, Serialize};

pub const MIB: u64 = 1 << 20;
pub const GIB: u64 = 1 << 30;
/// The kubelet evicts pods if less than this percentage of a disk is free.
pub(crate) const EVICTION_BYTES: u64 = 3;
/// The same for inodes.
pub(crate) const EVICTION_INODES: u64 = 2;
/// With fewer free bytes, the next writes fail.
const EXHAUSTED: u64 = 16 * MIB;
/// A disk with fewer free inodes counts as full.
const LEAST_INODES: u64 = 100;

/// The file system of a directory. Sizes are in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// `None` for this machine.
    pub machine: Option<String>,
    pub path: String,
    pub device: u64,
    /// Zero if the file system does not report its size.
    pub capacity: u64,
    pub available: u64,
    /// `None` if the file system has no fixed number of inodes.
    pub available_inodes: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Fine,
    /// Less than a tenth is free.
    Low,
    Full,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "not enough disk space to {purpose}: {disk}; {} are needed, and {} must stay free",
    size(*.needed),
    size(*.margin)
)]
pub struct NoSpace {
    purpose: String,
    disk: String,
    needed: u64,
    margin: u64,
}

impl Disk {
    pub fn level(&self) -> Level {
        if self.lacks_inodes() || self.available < (self.capacity / 100 * EVICTION_BYTES).min(GIB / 2) {
            Level::Full
        } else if self.available < self.capacity / 10 {
            Level::Low
        } else {
            Level::Fine
        }
    }

    /// Whether writes fail already, or are about to.
    pub fn is_exhausted(&self) -> bool {
        self.capacity > 0 && self.available < EXHAUSTED
    }

    pub fn is_same(&self, other: &Self) -> bool {
        (&self.machine, self.device) == (&other.machine, other.device)
    }

    /// Whether this many bytes can be written, with the margin left.
    pub fn fits(&self, bytes: u64) -> bool {
        self.capacity == 0 || bytes.saturating_add(self.margin()) <= self.available
    }

    /// What operations leave free for etcd, logs and applications.
    fn margin(&self) -> u64 {
        (self.capacity / 20).min(GIB)
    }

    fn lacks_inodes(&self) -> bool {
        self.available_inodes.is_some_and(|inodes| inodes < LEAST_INODES)
    }

    fn place(&self) -> String {
        let machine = self.machine.as_ref().map(|name| format!(" on `{name}`")).unwrap_or_default();
        format!("`{}`{machine}", self.path)
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.lacks_inodes() {
            return write!(f, "{} has no inodes left", self.place());
        }
        write!(f, "{} has {} of {} free", self.place(), size(self.available), size(self.capacity))
    }
}

/// Refuses an operation unless each disk has space for the sum of the bytes that it gets. `purpose` completes "to …".
pub fn require(purpose: &str, needs: &[(Disk, u64)]) -> Result<(), NoSpace> {
    for (disk, _) in needs {
        let on_disk = needs.iter().filter(|(other, _)| other.is_same(disk));
        let needed = on_disk.fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
        if !disk.fits(needed) {
            return Err(NoSpace {
                purpose: purpose.into(),
                disk: disk.to_string(),
                needed: needed.max(MIB),
                margin: disk.margin(),
            });
        }
    }
    Ok(())
}

/// Formats bytes, such as `210 MB` or `5.2 GB`.
pub fn size(bytes: u64) -> String {
    match bytes / 1_000_000 {
        megabytes @ ..1000 => format!("{megabytes} MB"),
        megabytes => format!("{}.{} GB", megabytes / 1000, megabytes / 100 % 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn disk(capacity: u64, available: u64) -> Disk {
        Disk { path: "/data".into(), capacity: capacity * MB, available: available * MB, ..Disk::default() }
    }

    #[test]
    fn disk_is_low_before_it_is_full() {
        for (capacity, available, level) in [
            (5000, 500, Level::Fine),
            (5000, 499, Level::Low),
            (5000, 149, Level::Full),
            (8_000_000, 100_000, Level::Low),
            (8_000_000, 500, Level::Full),
            (0, 0, Level::Fine),
        ] {
            assert_eq!(disk(capacity, available).level(), level, "{available} of {capacity} MB");
        }
        let without_inodes = Disk { available_inodes: Some(0), ..disk(5000, 4000) };
        assert_eq!(without_inodes.level(), Level::Full);
        assert_eq!(without_inodes.to_string(), "`/data` has no inodes left");
    }

    #[test]
    fn needs_on_one_disk_add_up_and_leave_a_margin() {
        let one = || (disk(400, 190), 100 * MB);
        assert_eq!(require("restore", &[one()]), Ok(()));
        assert_eq!(
            require("restore", &[one(), one()]).unwrap_err().to_string(),
            "not enough disk space to restore: `/data` has 190 MB of 400 MB free; 200 MB are needed, and 20 MB must stay free"
        );
        let remote = Disk { machine: Some("shed".into()), ..one().0 };
        let other = Disk { device: 1, ..one().0 };
        assert_eq!(require("restore", &[one(), (remote, 100 * MB), (other, 170 * MB)]), Ok(()));
        assert!(require("restore", &[(disk(400, 190), 171 * MB)]).is_err());
        assert_eq!(require("restore", &[(disk(0, 0), GIB)]), Ok(()), "its size is unknown");
    }
}
