//! Copies a bundle to another machine blob by blob, so that a transfer can skip and continue.

use std::collections::BTreeSet;
use std::fs;
use std::io;

use camino::{Utf8Path, Utf8PathBuf};

use crate::bundle::{Bundle, Image, OpenError};
use crate::digest::{Digest, Hashing};
use crate::files::{self, FileError, Lock};
use crate::layout::{Index, Layout};

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("failed to parse the bundle's index")]
    Index(#[from] serde_json::Error),
    #[error("the blob `{0}` arrived damaged, and was deleted")]
    Damaged(Digest),
}

impl Bundle {
    /// Returns the text of its `index.json`.
    pub fn index(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string(&Index::new(
            self.images().iter().map(|image| image.descriptor.clone()).collect(),
        ))
    }

    /// Returns its blobs with their sizes in bytes, each once.
    pub fn blob_sizes(&self) -> Vec<(Digest, u64)> {
        let blobs: BTreeSet<_> = self.blobs().map(|blob| (blob.digest.clone(), blob.size)).collect();
        blobs.into_iter().collect()
    }

    pub fn blob_path(&self, blob: &Digest) -> Utf8PathBuf {
        self.layout.blob_path(blob)
    }

    /// Returns the tar archive of an image's files.
    pub fn layer_path(&self, image: &Image) -> Utf8PathBuf {
        self.blob_path(&image.layer.digest)
    }
}

/// A bundle that arrives in a directory. The one that is there stays usable until the new one is complete.
#[derive(Debug)]
pub struct Incoming {
    directory: Utf8PathBuf,
    layout: Layout,
}

impl Incoming {
    pub fn at(directory: &Utf8Path) -> Result<Self, FileError> {
        let layout = Layout::at(directory);
        if !layout.index_path().exists() {
            layout.create()?;
        }
        Ok(Self { directory: directory.to_owned(), layout })
    }

    /// Returns the file to which the bytes of a blob are appended.
    pub fn partial_path(&self, blob: &Digest) -> Utf8PathBuf {
        self.layout.blob_path(blob).with_extension("partial")
    }

    /// Returns how many bytes of a blob have arrived.
    pub fn received(&self, blob: &Digest) -> u64 {
        let found = self.layout.blob_path(blob).metadata().or_else(|_| self.partial_path(blob).metadata());
        found.map_or(0, |file| file.len())
    }

    /// Verifies the blobs that have arrived, makes `index` the bundle's, and deletes all other blobs.
    pub fn commit(&self, index: &str, blobs: &[Digest]) -> Result<(), TransferError> {
        let _lock = Lock::beside(&self.directory, || ())?;
        for blob in blobs.iter().filter(|blob| !self.layout.blob_path(blob).exists()) {
            let (partial, path) = (self.partial_path(blob), self.layout.blob_path(blob));
            let file = files::open(&partial)?;
            let mut content = Hashing::new(&file);
            // After a power cut, a file with the blob's name must have its content.
            let read = io::copy(&mut content, &mut io::sink()).and_then(|_| file.sync_all());
            read.map_err(|source| FileError::Read { path: partial.clone(), source })?;
            if content.finish().0 != *blob {
                files::remove(&partial)?;
                return Err(TransferError::Damaged(blob.clone()));
            }
            fs::rename(&partial, &path).map_err(|source| FileError::Commit { path, source })?;
        }
        if Bundle::open(&self.directory).is_ok_and(|bundle| bundle.index().is_ok_and(|own| own == index)) {
            return Ok(());
        }
        self.layout.commit(&serde_json::from_str(index)?)?;
        Bundle::open(&self.directory)?;
        Ok(self.layout.remove_blobs_except(&blobs.iter().cloned().collect())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Scratch, bundle};

    #[test]
    fn only_intact_blobs_are_committed_and_they_are_not_needed_again() {
        let scratch = Scratch::new();
        let (sent, directory) = (bundle(&scratch.path("sent"), "one"), scratch.path("received"));
        let (blobs, sizes): (Vec<_>, Vec<_>) = sent.blob_sizes().into_iter().unzip();
        let (incoming, index) = (Incoming::at(&directory).unwrap(), sent.index().unwrap());
        let transfer = |blob| fs::copy(sent.blob_path(blob), incoming.partial_path(blob)).unwrap();
        assert_eq!(blobs.iter().map(transfer).collect::<Vec<_>>(), sizes);
        fs::write(incoming.partial_path(&blobs[1]), "damaged").unwrap();
        assert!(matches!(incoming.commit(&index, &blobs), Err(TransferError::Damaged(_))));
        assert!(Bundle::open(&directory).is_err());

        assert_eq!([0, 1, 2].map(|at| incoming.received(&blobs[at])), [sizes[0], 0, sizes[2]]);
        transfer(&blobs[1]);
        incoming.commit(&index, &blobs).unwrap();
        let received = Bundle::open(&directory).unwrap();
        assert_eq!((received.digest(), received.verify().unwrap()), (sent.digest(), Vec::new()));
    }
}
