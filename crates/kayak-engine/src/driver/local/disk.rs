//! Creates, replaces, links and removes files of this machine.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _};

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_system::durable;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags};
use rustix::mount::UnmountFlags;

use super::error::LocalError;

/// Creates a directory and its parents if they do not exist.
pub(crate) fn create_directory(path: &Utf8Path, mode: u32) -> Result<(), LocalError> {
    DirBuilder::new().recursive(true).mode(mode).create(path).map_err(LocalError::write(path))
}

/// Removes what exists at the path, and creates an empty directory.
pub(crate) fn empty_directory(path: &Utf8Path) -> Result<(), LocalError> {
    remove(path)?;
    create_directory(path, 0o755)
}

/// Writes a file atomically, even if the machine loses power.
pub(crate) fn write(path: &Utf8Path, content: &[u8]) -> Result<(), LocalError> {
    Ok(durable::write(path.as_ref(), content, 0o644)?)
}

pub(crate) fn read(path: &Utf8Path) -> Result<Option<Vec<u8>>, LocalError> {
    Ok(present(fs::read(path))?)
}

/// Returns the sorted names in a directory; none if it does not exist.
pub(crate) fn names(path: &Utf8Path) -> Result<Vec<String>, LocalError> {
    let Some(entries) = present(path.read_dir_utf8()).map_err(LocalError::read(path))? else {
        return Ok(Vec::new());
    };
    let names = entries.map(|entry| entry.map(|entry| entry.file_name().to_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>().map_err(LocalError::read(path))?;
    names.sort();
    Ok(names)
}

/// Removes a file or a directory tree if it exists.
pub(crate) fn remove(path: &Utf8Path) -> Result<(), LocalError> {
    let removed = match present(fs::symlink_metadata(path))? {
        Some(found) if found.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    };
    Ok(present(removed).map(drop)?)
}

/// Keeps the directory if it is a mount point.
pub(crate) fn remove_if_empty(path: &Utf8Path) -> Result<(), LocalError> {
    match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy) => {
            Ok(())
        }
        removed => Ok(present(removed).map(drop)?),
    }
}

/// Unmounts everything at or below a directory that is about to be removed. kayak mounts nothing there, but data of
/// users must not be deleted through their mounts.
pub(crate) fn unmount_below(path: &Utf8Path) -> Result<(), LocalError> {
    // A later mount may be on top of an earlier one.
    for point in mounted()?.into_iter().filter(|point| point.starts_with(path)).rev() {
        rustix::mount::unmount(point.as_std_path(), UnmountFlags::DETACH)
            .map_err(|error| LocalError::Unmount { path: point, source: error.into() })?;
    }
    Ok(())
}

/// Returns all mount points, the latest last.
pub(crate) fn mounted() -> Result<Vec<Utf8PathBuf>, LocalError> {
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    Ok(mounts(&table).map(|(point, ..)| point).collect())
}

/// Parses `/proc/self/mountinfo` (proc_pid_mountinfo(5)): mount point, type, and the options of mount and file system.
pub(crate) fn mounts(table: &str) -> impl Iterator<Item = (Utf8PathBuf, String, BTreeSet<String>)> {
    table.lines().filter_map(|line| {
        let (fields, rest) = line.split_once(" - ")?;
        let mut fields = fields.split(' ').skip(4);
        // The kernel escapes these four characters as octal numbers.
        let point = fields.next()?.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n");
        let mut rest = rest.split(' ');
        let (kind, options) = (rest.next()?, rest.nth(1).unwrap_or_default());
        let options = fields.next()?.split(',').chain(options.split(','));
        Some((point.replace("\\134", "\\").into(), kind.to_owned(), options.map(str::to_owned).collect()))
    })
}

/// Maps [`ErrorKind::NotFound`] to `None`.
pub(crate) fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Copies the directories of a tree, and hard-links all other files. From then on, the files of both trees may be replaced
/// but not written to.
pub(crate) fn link_tree(from: &Utf8Path, to: &Utf8Path) -> Result<(), LocalError> {
    let metadata = fs::symlink_metadata(from)?;
    fs::create_dir(to)?;
    for entry in from.read_dir_utf8().map_err(LocalError::read(from))? {
        let entry = entry.map_err(LocalError::read(from))?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type().map_err(LocalError::read(from))?.is_dir() {
            link_tree(from, &to)?;
        } else {
            link_or_copy(from, &to)?;
        }
    }
    // After the entries, which change the directory's times.
    copy_attributes(from, to, &metadata).map_err(LocalError::write(to))
}

/// Copies the file if link(2) fails: it refuses other mounts, even of the same file system, and inodes with too many links.
fn link_or_copy(from: &Utf8Path, to: &Utf8Path) -> Result<(), LocalError> {
    let Err(error) = fs::hard_link(from, to) else { return Ok(()) };
    match error.kind() {
        ErrorKind::CrossesDevices | ErrorKind::TooManyLinks | ErrorKind::PermissionDenied => {
            copy(from, to).map_err(LocalError::write(to))
        }
        _ => Err(error.into()),
    }
}

fn copy(from: &Utf8Path, to: &Utf8Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    let kind = metadata.file_type();
    if kind.is_symlink() {
        std::os::unix::fs::symlink(from.read_link_utf8()?, to)?;
    } else if kind.is_file() {
        fs::copy(from, to)?;
    } else if kind.is_char_device() || kind.is_fifo() {
        let kind = rustix::fs::FileType::from_raw_mode(metadata.mode());
        rustix::fs::mknodat(CWD, to.as_std_path(), kind, metadata.mode().into(), metadata.rdev())?;
    } else {
        return Err(io::Error::new(ErrorKind::Unsupported, "it is neither a file nor a link"));
    }
    copy_attributes(from, to, &metadata)
}

fn copy_attributes(from: &Utf8Path, to: &Utf8Path, metadata: &Metadata) -> io::Result<()> {
    std::os::unix::fs::lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    let mut names = vec![0; rustix::fs::llistxattr(from.as_std_path(), &mut [0u8; 0])?];
    let read = rustix::fs::llistxattr(from.as_std_path(), &mut names)?;
    for name in names[..read].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; rustix::fs::lgetxattr(from.as_std_path(), name, &mut [0u8; 0])?];
        let read = rustix::fs::lgetxattr(from.as_std_path(), name, &mut value)?;
        rustix::fs::lsetxattr(to.as_std_path(), name, &value[..read], XattrFlags::empty())?;
    }
    if !metadata.is_symlink() {
        // After `lchown`, which clears the set-user-ID bit.
        fs::set_permissions(to, Permissions::from_mode(metadata.mode() & 0o7777))?;
    }
    let time = |seconds, nanoseconds| Timespec { tv_sec: seconds, tv_nsec: nanoseconds };
    let times = Timestamps {
        last_access: time(metadata.atime(), metadata.atime_nsec()),
        last_modification: time(metadata.mtime(), metadata.mtime_nsec()),
    };
    Ok(rustix::fs::utimensat(CWD, to.as_std_path(), &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn linked_tree_shares_files_and_keeps_attributes() {
        let scratch = tempfile::tempdir().unwrap();
        let scratch = Utf8Path::from_path(scratch.path()).unwrap();
        let (from, to) = (scratch.join("from"), scratch.join("to"));
        create_directory(&from.join("a"), 0o755).unwrap();
        write(&from.join("a/file"), b"content").unwrap();
        symlink("/nowhere", from.join("a/link")).unwrap();
        fs::set_permissions(from.join("a"), Permissions::from_mode(0o2710)).unwrap();

        link_tree(&from, &to).unwrap();

        let of = |path: &str| {
            let found = [from.join(path), to.join(path)].map(|path| path.symlink_metadata().unwrap());
            found.map(|found| (found.ino(), found.mode(), found.mtime(), found.mtime_nsec()))
        };
        let [old, new] = of("a/file");
        assert_eq!(old, new);
        let [old, new] = of("a");
        assert_ne!(old.0, new.0);
        assert_eq!((old.1, old.2, old.3), (new.1, new.2, new.3));
        assert_eq!(to.join("a/link").read_link_utf8().unwrap(), "/nowhere");
    }

    #[test]
    fn copy_keeps_attributes() {
        let scratch = tempfile::tempdir().unwrap();
        let scratch = Utf8Path::from_path(scratch.path()).unwrap();
        let (from, to) = (scratch.join("from"), scratch.join("to"));
        write(&from, b"content").unwrap();
        fs::set_permissions(&from, Permissions::from_mode(0o4711)).unwrap();
        copy(&from, &to).unwrap();
        let [old, new] = [from, to].map(|path| path.symlink_metadata().unwrap());
        assert_ne!(old.ino(), new.ino());
        assert_eq!((old.mode(), old.mtime_nsec()), (new.mode(), new.mtime_nsec()));
    }

    #[test]
    fn mount_points_are_unescaped() {
        let table =
            "36 35 98:0 / /srv/a\\040b rw - ext4 /dev/x rw\n37 35 98:0 / /srv/c rw - ext4 /dev/x rw\n";
        assert_eq!(mounts(table).map(|(point, ..)| point).collect::<Vec<_>>(), ["/srv/a b", "/srv/c"]);
    }

    #[test]
    fn missing_files_are_no_errors() {
        let nowhere = Utf8Path::new("/nonexistent/kayak");
        assert!(remove(nowhere).is_ok());
        assert!(read(nowhere).unwrap().is_none());
        assert!(names(nowhere).unwrap().is_empty());
    }
}
