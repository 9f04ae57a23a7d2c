//! File operations whose errors name the path, and the ones that must survive a power cut.

use std::fs::{self, File};
use std::io;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_system::durable;
use rustix::fs::{CWD, RenameFlags};

/// Why a file operation failed.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("failed to read `{path}`")]
    Read { path: Utf8PathBuf, source: io::Error },
    #[error("failed to write `{path}`")]
    Write { path: Utf8PathBuf, source: io::Error },
    /// The error names the path.
    #[error(transparent)]
    Replace(io::Error),
    #[error("failed to create the directory `{path}`")]
    CreateDirectory { path: Utf8PathBuf, source: io::Error },
    #[error("failed to remove `{path}`")]
    Remove { path: Utf8PathBuf, source: io::Error },
    #[error("failed to put `{path}` in its place")]
    Commit { path: Utf8PathBuf, source: io::Error },
    #[error("failed to lock `{path}`")]
    Lock { path: Utf8PathBuf, source: io::Error },
}

pub(crate) fn read(path: &Utf8Path) -> Result<Vec<u8>, FileError> {
    fs::read(path).map_err(|source| FileError::Read { path: path.to_owned(), source })
}

pub(crate) fn open(path: &Utf8Path) -> Result<File, FileError> {
    File::open(path).map_err(|source| FileError::Read { path: path.to_owned(), source })
}

pub(crate) fn create(path: &Utf8Path) -> Result<File, FileError> {
    File::create(path).map_err(|source| FileError::Write { path: path.to_owned(), source })
}

pub(crate) fn create_directory(path: &Utf8Path) -> Result<(), FileError> {
    fs::create_dir_all(path).map_err(|source| FileError::CreateDirectory { path: path.to_owned(), source })
}

pub(crate) fn absolute(path: &Utf8Path) -> Result<Utf8PathBuf, FileError> {
    camino::absolute_utf8(path).map_err(|source| FileError::Read { path: path.to_owned(), source })
}

/// Returns the names in a directory.
pub(crate) fn list(path: &Utf8Path) -> Result<Vec<String>, FileError> {
    let named = |source| FileError::Read { path: path.to_owned(), source };
    path.read_dir_utf8()
        .map_err(named)?
        .map(|entry| Ok(entry.map_err(named)?.file_name().to_owned()))
        .collect()
}

/// Removes a file or a directory with all it holds; it is fine if there is none.
pub(crate) fn remove(path: &Utf8Path) -> Result<(), FileError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(FileError::Remove { path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

/// Creates an empty directory in place of an existing one.
pub(crate) fn create_empty_directory(path: &Utf8Path) -> Result<(), FileError> {
    remove(path)?;
    create_directory(path)
}

/// Replaces a file atomically: readers see the old content or the new one.
pub(crate) fn replace(path: &Utf8Path, content: &[u8]) -> Result<(), FileError> {
    durable::write(path.as_ref(), content, 0o644).map_err(FileError::Replace)
}

/// Moves a finished directory to its place. What it holds is on the disk before its name is: after
/// a power cut a directory of that name is never half empty.
pub(crate) fn commit_directory(finished: &Utf8Path, place: &Utf8Path) -> Result<(), FileError> {
    let commit = || {
        rustix::fs::syncfs(File::open(finished)?)?;
        match swap(finished, place) {
            // There was none yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(finished, place),
            Err(error) => Err(error),
            Ok(()) => fs::remove_dir_all(finished),
        }
    };
    commit().map_err(|source| FileError::Commit { path: place.to_owned(), source })
}

/// Exchanges two directories, or moves one to a place where there is none.
pub(crate) fn exchange(from: &Utf8Path, place: &Utf8Path) -> Result<(), FileError> {
    let exchanged = match swap(from, place) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, place),
        exchanged => exchanged,
    };
    exchanged.map_err(|source| FileError::Commit { path: place.to_owned(), source })
}

fn swap(one: &Utf8Path, other: &Utf8Path) -> io::Result<()> {
    Ok(rustix::fs::renameat_with(CWD, one.as_str(), CWD, other.as_str(), RenameFlags::EXCHANGE)?)
}

/// Keeps other processes out for as long as it is held.
#[derive(Debug)]
pub(crate) struct Lock {
    _directory: File,
}

impl Lock {
    /// Locks the directory that `path` lies in, which makes no lock file to leave behind. Calls
    /// `waiting` before it waits for another process.
    pub(crate) fn beside(path: &Utf8Path, waiting: impl FnOnce()) -> Result<Self, FileError> {
        let parent = parent(path);
        create_directory(parent)?;
        let directory = open(parent)?;
        let locked = match directory.try_lock() {
            Err(fs::TryLockError::WouldBlock) => {
                waiting();
                directory.lock()
            }
            Err(fs::TryLockError::Error(error)) => Err(error),
            Ok(()) => Ok(()),
        };
        match locked {
            Ok(()) => Ok(Self { _directory: directory }),
            Err(source) => Err(FileError::Lock { path: parent.to_owned(), source }),
        }
    }
}

/// Returns the directory that `path` lies in.
pub(crate) fn parent(path: &Utf8Path) -> &Utf8Path {
    match path.parent() {
        Some(parent) if parent != "" => parent,
        _ => Utf8Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_committed_directory_takes_the_place_of_the_old_one() {
        let scratch = tempfile::tempdir().unwrap();
        let scratch = Utf8Path::from_path(scratch.path()).unwrap();
        let (new, place) = (scratch.join("new"), scratch.join("place"));
        for content in ["one", "two"] {
            create_empty_directory(&new).unwrap();
            replace(&new.join("file"), content.as_bytes()).unwrap();
            commit_directory(&new, &place).unwrap();
            assert_eq!(read(&place.join("file")).unwrap(), content.as_bytes());
        }
        assert_eq!(list(scratch).unwrap(), ["place"]);
    }

    #[test]
    fn a_second_holder_waits() {
        let scratch = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(scratch.path()).unwrap().join("bundle");
        let held = Lock::beside(&path, || panic!("nobody holds it yet")).unwrap();
        std::thread::scope(|scope| {
            let (reported, waits) = std::sync::mpsc::channel();
            let second = scope.spawn({
                let path = &path;
                move || Lock::beside(path, || reported.send(()).unwrap()).is_ok()
            });
            waits.recv().unwrap();
            drop(held);
            assert!(second.join().unwrap());
        });
    }
}
