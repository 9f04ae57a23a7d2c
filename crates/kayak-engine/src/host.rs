//! This machine, below any driver.

pub mod dirs;

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use camino::Utf8Path;
use fs_err as fs;
use kayak_core::node::disk::Disk;

pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Measures the file system of a directory of this machine. If it does not exist yet, that of its nearest parent.
pub fn measure_disk(directory: &Utf8Path) -> io::Result<Disk> {
    let path = camino::absolute_utf8(directory)?;
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(&path);
    let (device, space) = (fs::metadata(existing)?.dev(), rustix::fs::statvfs(existing.as_std_path())?);
    Ok(Disk {
        machine: None,
        path: path.into(),
        device,
        capacity: space.f_blocks * space.f_frsize,
        available: space.f_bavail * space.f_frsize,
        available_inodes: (space.f_files > 0).then_some(space.f_favail),
    })
}

/// Returns the bytes that a directory takes on its disk. Files may vanish meanwhile.
pub fn size_on_disk(directory: &Utf8Path) -> io::Result<u64> {
    let (mut paths, mut bytes) = (vec![PathBuf::from(directory)], 0);
    while let Some(path) = paths.pop() {
        let counted = fs::symlink_metadata(&path).and_then(|file| {
            bytes += file.blocks() * 512;
            if file.is_dir() {
                for entry in fs::read_dir(&path)? {
                    paths.push(entry?.path());
                }
            }
            Ok(())
        });
        counted.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(bytes)
}
