//! The places that store backups: directories and S3.

mod verify;

pub use verify::Trial;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Seek as _, Write};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::backup::LastBackup;
use kayak_core::config::S3_SCHEME;
use kayak_core::join::CLOCK_SKEW;
use kayak_core::object::hex;
use kayak_core::pki::Secret;
use tempfile::{NamedTempFile, TempPath};
use time::OffsetDateTime;

use self::verify::marker;
use crate::name::EXTENSION;
use crate::s3::Bucket;
use crate::{BackupError, Name, limits};

/// The prefix of files that are being written.
const PARTIAL: &str = ".kayak-partial-";
/// A partial file without a write for this time was left by a killed process.
const ABANDONED: Duration = Duration::from_hours(1);

pub struct Store {
    /// A path, or the URL of the bucket.
    directory: Utf8PathBuf,
    bucket: Option<Bucket>,
    /// Set if the user named one file.
    file: Option<String>,
}

/// A backup that is being written. Dropping it removes it.
pub struct Draft {
    file: File,
    /// A draft for S3 has no name.
    path: Option<TempPath>,
    written: Checksum,
}

impl Store {
    /// `location` is a path or `s3://BUCKET/PREFIX`. It names one backup if it ends with `.age` or is an existing file.
    /// `credentials` for S3 are lines such as `AWS_REGION=…`, by default from the environment.
    pub fn new(location: &str, credentials: Option<&Secret>) -> Result<Self, BackupError> {
        let path = match location.split_once("://") {
            None => camino::absolute_utf8(location)?,
            Some((_, rest)) if location.starts_with(S3_SCHEME) && !rest.is_empty() => {
                location.trim_end_matches('/').into()
            }
            Some(_) => return Err(BackupError::Location(location.into())),
        };
        let (directory, file) =
            match path.parent().filter(|_| location.ends_with(EXTENSION) || path.is_file()) {
                Some(parent) => (parent.to_owned(), path.file_name().map(str::to_owned)),
                None => (path, None),
            };
        let bucket = directory
            .as_str()
            .strip_prefix(S3_SCHEME)
            .map(|bucket| Bucket::new(bucket, credentials))
            .transpose()?;
        Ok(Self { directory, bucket, file })
    }

    pub fn is_one_file(&self) -> bool {
        self.file.is_some()
    }

    /// Lists the backups that kayak has named, the oldest first.
    pub async fn list(&self) -> Result<Vec<Name>, BackupError> {
        Ok(names(&self.files().await?))
    }

    /// Returns the path or URL of a backup.
    pub fn location(&self, name: &Name) -> String {
        self.directory.join(self.file_name(name)).into()
    }

    fn file_name(&self, name: &Name) -> String {
        self.file.clone().unwrap_or_else(|| name.to_string())
    }

    async fn files(&self) -> Result<Vec<String>, BackupError> {
        if let Some(bucket) = &self.bucket {
            return bucket.list().await;
        }
        fs::read_dir(&self.directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect()
    }

    /// Begins a backup, unless it would replace a file. One for S3 is written to `scratch` first, so that a slow upload
    /// does not keep a transaction of etcd open.
    pub async fn begin(&self, name: &Name, scratch: &Utf8Path) -> Result<Draft, BackupError> {
        let files = self.files().await?;
        if files.contains(&self.file_name(name)) {
            return Err(BackupError::Exists(self.location(name)));
        }
        if self.bucket.is_some() {
            return Ok(Draft { file: tempfile::tempfile_in(scratch)?, path: None, written: Checksum::new() });
        }
        for file in files.iter().filter(|file| file.starts_with(PARTIAL)) {
            let modified = self.directory.join(file).metadata().and_then(|file| file.modified());
            if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED)) {
                self.delete(file).await?;
            }
        }
        let (file, path) = NamedTempFile::with_prefix_in(PARTIAL, &self.directory)?.into_parts();
        Ok(Draft { file, path: Some(path), written: Checksum::new() })
    }

    /// Stores a backup, and reads it back. One that differs is removed, and one that cannot be read is kept.
    pub async fn commit(&self, draft: Draft, name: &Name) -> Result<LastBackup, BackupError> {
        let (file, sha256) = (self.file_name(name), draft.written.hex());
        if let Some(bucket) = &self.bucket {
            self.mark_unverified(&file, &sha256).await?;
            bucket.upload(&file, &draft.file).await?;
        } else if let Some(path) = draft.path {
            draft.file.sync_all()?;
            self.mark_unverified(&file, &sha256).await?;
            path.persist(self.location(name)).map_err(io::Error::from)?;
            fs::File::open(&self.directory)?.sync_all()?;
        }
        let bytes = self.verify(&file, &sha256).await?;
        Ok(LastBackup { time: name.time, bytes, location: self.location(name), sha256 })
    }

    /// Deletes what is older than `keep` verified backups of the [series](Name::series) that ends with `newest`.
    pub async fn prune(&self, newest: &Name, keep: u32) -> Result<(), BackupError> {
        let files = self.files().await?;
        // A failed upload leaves a marker without a backup.
        let marked: Vec<_> =
            files.iter().filter_map(|file| verify::marked(file)).map(str::to_owned).collect();
        let mut kept = 0;
        for name in newest.series([names(&files), names(&marked)].concat()).iter().map(Name::to_string) {
            if kept < keep {
                kept += u32::from(!marked.contains(&name));
                continue;
            }
            for file in [marker(&name), name].iter().rev().filter(|file| files.contains(file)) {
                self.delete(file).await?;
            }
        }
        Ok(())
    }

    async fn delete(&self, file: &str) -> Result<(), BackupError> {
        if let Some(bucket) = &self.bucket {
            return bucket.delete(file).await;
        }
        match fs::remove_file(self.directory.join(file)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Opens the named backup, or the newest one, and returns its location too. One in S3 is downloaded to `scratch`.
    pub async fn open(&self, scratch: &Utf8Path) -> Result<(String, File), BackupError> {
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.newest().await?.to_string(),
        };
        let location = self.directory.join(&file).into_string();
        let Some(bucket) = &self.bucket else {
            let file = fs::File::open(&location)?;
            limits::FILE.check(file.metadata()?.len())?;
            return Ok((location, file.into()));
        };
        let mut copy = tempfile::tempfile_in(scratch)?;
        bucket.download(&file, &mut copy).await?;
        copy.rewind()?;
        Ok((location, copy))
    }

    async fn newest(&self) -> Result<Name, BackupError> {
        let mut newest: BTreeMap<_, _> =
            self.list().await?.into_iter().map(|name| (name.cluster.clone(), name)).collect();
        if newest.len() > 1 {
            return Err(BackupError::SeveralClusters(
                newest.values().map(|name| self.location(name)).collect(),
            ));
        }
        match newest.pop_first() {
            None => Err(BackupError::Empty(self.directory.to_string())),
            Some((_, name)) if name.time > OffsetDateTime::now_utc().unix_timestamp() + CLOCK_SKEW => {
                Err(BackupError::Future(self.location(&name)))
            }
            Some((_, name)) => Ok(name),
        }
    }
}

fn names(files: &[String]) -> Vec<Name> {
    let mut names: Vec<_> = files.iter().filter_map(|file| Name::parse(file)).collect();
    names.sort();
    names
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.written.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

struct Checksum {
    digest: Context,
    bytes: u64,
}

impl Checksum {
    fn new() -> Self {
        Self { digest: Context::new(&SHA256), bytes: 0 }
    }

    fn hex(self) -> String {
        hex(self.digest.finish().as_ref())
    }
}

impl Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
