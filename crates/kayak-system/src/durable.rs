//! Replaces files so that readers, also after a power loss, find the old content or the new content.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use tempfile::{Builder, NamedTempFile};

const SUFFIX: &str = ".unfinished";

/// Replaces a file or a link at `path` by a file with exactly this mode. The directory must exist.
pub fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    replace(path, mode, |file| file.write_all(content))
}

/// Replaces a file by one that `fill` writes. After an error the old file is still there.
pub fn replace(path: &Path, mode: u32, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    put(path, |builder, directory| {
        let mut new = builder.tempfile_in(directory)?;
        // Only keeps `remove_abandoned` of other processes away, so a file system without locks is fine.
        let _ = new.as_file().try_lock();
        unless_unsupported(new.as_file().set_permissions(Permissions::from_mode(mode)))?;
        fill(new.as_file_mut())?;
        new.as_file().sync_all().map(|()| new)
    })
}

/// Replaces a file or a link at `path` by a symbolic link.
pub fn link(path: &Path, target: &Path) -> io::Result<()> {
    put(path, |builder, directory| builder.make_in(directory, |new| symlink(target, new)))
}

fn put<F>(
    path: &Path,
    create: impl FnOnce(&Builder<'_, '_>, &Path) -> io::Result<NamedTempFile<F>>,
) -> io::Result<()> {
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    // Readers of directories, such as the kubelet, skip hidden files.
    let prefix = format!(".{:.50}.", path.file_name().unwrap_or_default().to_string_lossy());
    let put = || {
        create(Builder::new().prefix(&prefix).suffix(SUFFIX), directory)?.persist(path)?;
        remove_abandoned(directory, &prefix);
        sync_directory(directory)
    };
    put().map_err(|error| {
        io::Error::new(error.kind(), format!("failed to write `{}`: {error}", path.display()))
    })
}

/// Makes new, renamed and removed entries of the directory survive a power loss.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    unless_unsupported(fs_err::File::open(directory).and_then(|directory| directory.sync_all()))
}

/// Users write to FAT, to network shares and to directories that they may not read. Those lack modes, or cannot be synced.
fn unless_unsupported(result: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    result.or_else(|error| {
        if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// Removes what killed writers of the same file have left. Such a file only takes space, so failures do not matter.
fn remove_abandoned(directory: &Path, prefix: &str) {
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        let is_unfinished =
            entry.file_name().to_str().is_some_and(|name| name.starts_with(prefix) && name.ends_with(SUFFIX));
        let is_file = || entry.file_type().is_ok_and(|kind| kind.is_file());
        if is_unfinished && is_file() && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn failed_write_keeps_the_file_and_a_good_one_removes_abandoned_files() {
        let root = tempfile::tempdir().unwrap();
        let [path, abandoned, in_use] =
            ["file", ".file.a.unfinished", ".file.b.unfinished"].map(|name| root.path().join(name));
        fs::write(&abandoned, "ha").unwrap();
        let other_writer = File::create(&in_use).unwrap();
        other_writer.lock().unwrap();

        write(&path, b"old", 0o666).unwrap();
        let error =
            replace(&path, 0o600, |file| file.write_all(b"ne").and(Err(io::ErrorKind::StorageFull.into())));
        let error = error.unwrap_err();
        assert!(
            error.kind() == io::ErrorKind::StorageFull && error.to_string().contains("/file`"),
            "{error}"
        );
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o666);
        assert_eq!((root.path().read_dir().unwrap().count(), in_use.exists()), (2, true));
    }
}
