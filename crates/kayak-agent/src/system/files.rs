//! Files of the node. Errors name the path.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fs_err as fs;
use kayak_system::durable;
use serde::de::DeserializeOwned;

/// Returns `None` if there is no such file.
pub(crate) fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        content => content.map(Some),
    }
}

/// Returns `None` if there is no such file.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let Some(text) = read_if_exists(path)? else { return Ok(None) };
    serde_json::from_slice(&text).map(Some).map_err(|error| {
        io::Error::new(ErrorKind::InvalidData, format!("failed to parse `{}`: {error}", path.display()))
    })
}

/// Replaces the file atomically: after a power loss it has the old content or the new one. Creates the directory if
/// necessary.
pub(crate) fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    write_with_mode(path, content, 0o644)
}

/// Replaces the file atomically; only root may read it.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    write_with_mode(path, content, 0o600)
}

fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    durable::write(path, content, mode)
}

/// Writes into the existing file, unless it has the content already.
///
/// Docker mounts `/etc/hosts` and similar files from outside, so they cannot be replaced by a rename.
pub(crate) fn write_in_place(path: &Path, content: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|current| current == content) { Ok(()) } else { fs::write(path, content) }
}

/// Creates or replaces the symbolic link at `path`.
pub(crate) fn link(path: &Path, target: &Path) -> io::Result<()> {
    durable::link(path, target)
}

/// Removes the file, the link or the directory with its content, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotADirectory => fs::remove_file(path),
        removed => removed,
    }
}

/// Returns a hidden name in the same directory, which readers of the directory ignore.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".new");
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn file_is_replaced_and_no_temporary_file_stays() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        assert_eq!(read_if_exists(&path).unwrap(), None);
        write(&path, b"one").unwrap();
        write_private(&path, b"two").unwrap();
        assert_eq!(read_if_exists(&path).unwrap().unwrap(), b"two");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }

    #[test]
    fn files_links_and_directories_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("entry");
        let create: [&dyn Fn(); 4] = [
            &|| fs::write(&path, "").unwrap(),
            &|| link(&path, root.path()).unwrap(),
            &|| fs::create_dir_all(path.join("a/b")).unwrap(),
            &|| {},
        ];
        for create in create {
            create();
            remove(&path).unwrap();
            assert!(!path.is_symlink() && !path.exists() && root.path().exists());
        }
    }
}
