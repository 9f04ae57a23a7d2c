//! The limits of a backup. Anyone who has the public key can write one, so they hold after decryption too.

use std::io;

const MIB: u64 = 1 << 20;

/// For the file, and for all that it contains. S3 stores at most 5 TiB in one object.
pub(crate) const FILE: Limit = Limit { most: 4 << 40, text: "4 TiB" };
/// For keys and configuration, which are read into memory.
pub(crate) const KEYS: Limit = Limit { most: 64 * MIB, text: "64 MiB of keys and configuration" };
pub(crate) const FILES: Limit = Limit { most: 10_000, text: "10,000 files besides those in volumes" };
/// The time that `age` needs for a header grows with the square of its lines.
pub(crate) const RECIPIENTS: Limit = Limit { most: 64, text: "64 recipients" };

pub(crate) struct Limit {
    pub(crate) most: u64,
    text: &'static str,
}

#[derive(Debug, thiserror::Error)]
#[error("a backup has at most {0}")]
pub struct TooLarge(&'static str);

impl Limit {
    pub(crate) fn check(&self, found: u64) -> Result<(), TooLarge> {
        if found > self.most { Err(TooLarge(self.text)) } else { Ok(()) }
    }
}

impl From<TooLarge> for io::Error {
    fn from(error: TooLarge) -> Self {
        Self::other(error)
    }
}
