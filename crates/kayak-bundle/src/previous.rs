//! The bundle before the last change of versions. With it, an upgrade is undone without a build or an import.

use std::fs;
use std::io;

use camino::{Utf8Path, Utf8PathBuf};

use crate::bundle::{Bundle, Image};
use crate::files::{self, FileError, Lock};
use crate::layout::{Descriptor, Layout, NAME};

pub(crate) fn place(bundle: &Utf8Path) -> Utf8PathBuf {
    format!("{bundle}.previous").into()
}

/// Keeps the bundle if it has other versions than the images that replace it. Its blobs are hard links, so that equal
/// images take space once.
pub(crate) fn keep(bundle: &Utf8Path, new: &[Descriptor]) -> Result<(), FileError> {
    let Ok(old) = Bundle::open(bundle) else { return Ok(()) };
    let stays = |image: &Image| {
        new.iter().any(|new| new.annotations.get(NAME).is_some_and(|name| name == image.reference()))
    };
    if old.images().iter().all(stays) {
        return Ok(());
    }
    let unfinished = Utf8PathBuf::from(format!("{}.unfinished", place(bundle)));
    files::create_empty_directory(&unfinished)?;
    let layout = Layout::at(&unfinished);
    layout.create()?;
    link(&old.layout.index_path(), &layout.index_path())?;
    for blob in old.blobs() {
        link(&old.layout.blob_path(&blob.digest), &layout.blob_path(&blob.digest))?;
    }
    files::commit_directory(&unfinished, &place(bundle))
}

/// Images may share blobs, and a damaged bundle lacks some.
pub(crate) fn link(from: &Utf8Path, to: &Utf8Path) -> Result<(), FileError> {
    match fs::hard_link(from, to) {
        Err(source) if !matches!(source.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound) => {
            Err(FileError::Write { path: to.to_owned(), source })
        }
        _ => Ok(()),
    }
}

impl Bundle {
    /// Returns the bundle in a directory if it has all these images. If only the one before it has them, exchanges both.
    pub fn complete(directory: &Utf8Path, references: &[String]) -> Result<Option<Self>, FileError> {
        let open = |place: &Utf8Path| Self::open(place).ok().filter(|it| it.lacks(references).is_empty());
        let previous = place(directory);
        if open(directory).is_none() && open(&previous).is_some() {
            let _lock = Lock::beside(directory, || ())?;
            // Another process may have been faster.
            if open(directory).is_none() && open(&previous).is_some() {
                files::exchange(&previous, directory)?;
            }
        }
        Ok(open(directory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Scratch, bundle};

    #[test]
    fn a_bundle_is_kept_when_its_versions_are_replaced_and_comes_back() {
        let scratch = Scratch::new();
        let directory = scratch.path("bundle");
        let old = bundle(&directory, "one");
        let same: Vec<_> = old.images().iter().map(|image| image.descriptor.clone()).collect();
        keep(&directory, &same).unwrap();
        assert!(!place(&directory).exists());
        keep(&directory, &[]).unwrap();
        files::remove(&directory).unwrap();
        let references: Vec<_> = old.images().iter().map(|image| image.reference().to_owned()).collect();
        let kept = Bundle::complete(&directory, &references).unwrap().unwrap();
        assert_eq!((kept.digest(), kept.verify().unwrap()), (old.digest(), Vec::new()));
        assert!(Bundle::complete(&directory, &["other:v1".into()]).unwrap().is_none());
    }
}
