//! Inspects the file systems of the state and cache directories: free space, mount options, overlay support.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::health::preflight::{Capacity, Directory};
use kayak_core::plan::Fact;
use rustix::fs::{Mode, mkdirat, statvfs};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string,
    fsmount, fsopen,
};

use super::{fact, mount_of};
use crate::host::is_root;

/// If the directory does not exist yet, inspects its nearest parent.
pub(super) fn look(path: &Utf8Path, mounts: &io::Result<String>) -> Fact<Directory> {
    let mounts = mounts.as_ref().map_err(|error| io::Error::other(error.to_string()));
    fact(mounts.and_then(|mounts| directory(path, mounts)))
}

fn directory(path: &Utf8Path, mounts: &str) -> io::Result<Directory> {
    let path = camino::absolute_utf8(path)?;
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(&path).canonicalize_utf8()?;
    let space = statvfs(existing.as_std_path())?;
    let (kind, options) = mount_of(mounts, &existing).unwrap_or_default();
    Ok(Directory {
        device: existing.metadata()?.dev(),
        kind,
        options,
        bytes: Capacity { total: space.f_blocks * space.f_frsize, free: space.f_bavail * space.f_frsize },
        inodes: Capacity { total: space.f_files, free: space.f_favail },
        overlay: overlay(&existing),
        path,
    })
}

/// Writes to a temporary overlay. The mount is detached: the kernel removes it when its descriptor is closed.
fn overlay(directory: &Utf8Path) -> Fact<Result<(), String>> {
    if !is_root() {
        return Fact::Unknown("only root may mount".into());
    }
    let scratch = tempfile::Builder::new().prefix(".kayak-preflight-").tempdir_in(directory);
    let scratch = match scratch.as_ref().map(|scratch| Utf8Path::from_path(scratch.path())) {
        Ok(Some(path)) => path,
        Ok(None) => return Fact::Unknown("its path is not UTF-8".into()),
        Err(error) => return Fact::Unknown(format!("it is not writable: {error}")),
    };
    let directories = ["lower", "upper", "work"].map(|name| scratch.join(name));
    if let Some(error) = directories.iter().find_map(|path| fs::create_dir(path).err()) {
        return Fact::Unknown(error.to_string());
    }
    match fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC) {
        Ok(overlay) => Fact::Known(write_to(&overlay, &directories)),
        Err(Errno::NOSYS) => Fact::Unknown("the kernel is too old for `fsopen`".into()),
        Err(Errno::NODEV) => Fact::Known(Err("the kernel has no overlay file system".into())),
        Err(error) => Fact::Known(Err(error.to_string())),
    }
}

fn write_to(overlay: &OwnedFd, directories: &[Utf8PathBuf; 3]) -> Result<(), String> {
    let mount = || {
        for (option, path) in ["lowerdir", "upperdir", "workdir"].iter().zip(directories) {
            fsconfig_set_string(overlay, *option, path.as_str())?;
        }
        // Avoids a sync of the whole file system. Older kernels do not support the option, and sync.
        let _ = fsconfig_set_flag(overlay, "volatile");
        fsconfig_create(overlay)?;
        let root = fsmount(overlay, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        // The kernel mounts an overlay read-only if the upper directory lacks extended attributes.
        mkdirat(&root, "written", Mode::RWXU)
    };
    mount().map_err(|error: Errno| mount_message(overlay).unwrap_or_else(|| error.to_string()))
}

/// Returns the kernel's message about a failed mount, which says more than the error code.
fn mount_message(overlay: &OwnedFd) -> Option<String> {
    let mut buffer = [0; 512];
    let length = rustix::io::read(overlay, &mut buffer).ok()?;
    // The first letter is the severity.
    let text = String::from_utf8_lossy(&buffer[..length]);
    text.strip_prefix("e ").map(|text| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlay_test_leaves_nothing() {
        let scratch = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(scratch.path()).unwrap();
        let before = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let tried = overlay(path);
        assert_eq!(matches!(tried, Fact::Known(_)), is_root(), "{tried:?}");
        assert_eq!(fs::read_dir(path).unwrap().count(), 0);
        assert_eq!(fs::read_to_string("/proc/self/mountinfo").unwrap(), before);
    }

    #[test]
    fn missing_directory_is_inspected_by_its_parent() {
        let scratch = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(scratch.path()).unwrap().join("state/below");
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let found = directory(&path, &mounts).unwrap();
        assert_eq!((found.path, found.device), (path, scratch.path().metadata().unwrap().dev()));
        assert!(found.bytes.total > 0 && !found.kind.is_empty());
    }
}
