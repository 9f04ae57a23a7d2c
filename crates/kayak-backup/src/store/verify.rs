//! Reads backups back.
//!
//! A marker beside a backup holds its checksum until the backup was read back. A backup that cannot be read now therefore
//! stays, displaces no older one, and is verified later without another upload.

use std::io::{self, Cursor, Write};

use fs_err as fs;
use kayak_core::backup::LastBackup;
use kayak_core::base::chain::chain;
use rustix::fs::{Advice, fadvise};

use super::{Checksum, Store, names};
use crate::{BackupError, Name};

const MARKER: &str = ".unverified";
/// The name and the content of the file of a [`Trial`].
const TRIAL: &str = ".kayak-trial";

pub(super) fn marker(file: &str) -> String {
    format!("{file}{MARKER}")
}

/// Returns the backup that a marker belongs to.
pub(super) fn marked(marker: &str) -> Option<&str> {
    marker.strip_suffix(MARKER)
}

/// What a bucket did with a small file that it has stored and returned.
#[derive(Debug)]
pub struct Trial {
    pub keeps_versions: bool,
    pub deletion: Result<(), BackupError>,
}

impl Store {
    /// Makes every kind of request that a backup needs, without waiting for outages. Returns `None` for a directory.
    pub async fn try_bucket(self) -> Result<Option<Trial>, BackupError> {
        let Some(bucket) = self.bucket.map(crate::s3::Bucket::without_waiting) else { return Ok(None) };
        bucket.list().await?;
        let keeps_versions = bucket.upload(TRIAL, Cursor::new(TRIAL)).await?;
        let read = bucket.download(TRIAL, &mut io::sink()).await;
        let deletion = bucket.delete(TRIAL).await;
        read.map(|()| Some(Trial { keeps_versions, deletion }))
    }

    /// Reads back the newest backup of the [series](Name::series) that ends with `newest`, and returns it, unless that was
    /// done before.
    pub async fn verify_newest(&self, newest: &Name) -> Result<Option<LastBackup>, BackupError> {
        let files = self.files().await?;
        let series = newest.series(names(&files));
        let Some(name) = series.first().filter(|name| files.contains(&marker(&name.to_string()))) else {
            return Ok(None);
        };
        let (file, mut sha256) = (name.to_string(), Vec::new());
        self.read(&marker(&file), &mut sha256).await.map_err(|error| self.unverified(&file, error))?;
        let sha256 = String::from_utf8_lossy(&sha256).into_owned();
        // A marker that is damaged, or was emptied meanwhile, must not make the backup look damaged.
        if sha256.len() != Checksum::new().hex().len() {
            return Ok(None);
        }
        let bytes = self.verify(&file, &sha256).await?;
        Ok(Some(LastBackup { time: name.time, bytes, location: self.location(name), sha256 }))
    }

    pub(super) async fn mark_unverified(&self, file: &str, sha256: &str) -> Result<(), BackupError> {
        if let Some(bucket) = &self.bucket {
            return bucket.upload(&marker(file), Cursor::new(sha256)).await.map(drop);
        }
        let mut marker = fs::File::create(self.directory.join(marker(file)))?;
        marker.write_all(sha256.as_bytes())?;
        Ok(marker.sync_all()?)
    }

    /// Returns the size of the backup.
    pub(super) async fn verify(&self, file: &str, sha256: &str) -> Result<u64, BackupError> {
        let mut found = Checksum::new();
        self.read(file, &mut found).await.map_err(|error| self.unverified(file, error))?;
        let bytes = found.bytes;
        if found.hex() != sha256 {
            self.delete(file).await?;
            self.unmark(file).await?;
            return Err(BackupError::ReadBack(self.directory.join(file).into()));
        }
        self.unmark(file).await?;
        Ok(bytes)
    }

    async fn unmark(&self, file: &str) -> Result<(), BackupError> {
        match (self.delete(&marker(file)).await, &self.bucket) {
            // Keys that cannot delete protect backups from ransomware. Empty files are not listed.
            (Err(error), Some(bucket)) => {
                tracing::info!("emptying a marker that cannot be deleted: {}", chain(&error));
                bucket.upload(&marker(file), io::empty()).await.map(drop)
            }
            (result, _) => result,
        }
    }

    async fn read(&self, file: &str, output: &mut impl Write) -> Result<(), BackupError> {
        if let Some(bucket) = &self.bucket {
            return bucket.download(file, output).await;
        }
        let mut file = fs::File::open(self.directory.join(file))?;
        // Read the disk, not the cache.
        fadvise(file.file(), 0, None, Advice::DontNeed).map_err(io::Error::from)?;
        io::copy(&mut file, output)?;
        Ok(())
    }

    fn unverified(&self, file: &str, error: BackupError) -> BackupError {
        BackupError::Unverified { location: self.directory.join(file).into(), source: Box::new(error) }
    }
}
