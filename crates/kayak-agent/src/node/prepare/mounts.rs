//! Prepares mount propagation, writable kernel file systems, and the usual devices.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use fs_err as fs;
use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
use rustix::mount::{MountFlags, MountPropagationFlags, mount_change, mount_remount};

use super::failed_to;

pub(super) fn prepare() -> io::Result<()> {
    // Mounts of pods with Bidirectional propagation must reach the node and its other pods.
    let shared = MountPropagationFlags::SHARED | MountPropagationFlags::REC;
    mount_change("/", shared).map_err(failed_to("make the mounts shared"))?;
    for mount in fs::read_to_string("/proc/self/mountinfo")?.lines().filter_map(Mount::parse) {
        if mount.must_become_writable() {
            // Changes only this container's mount: the file system may be shared with others.
            let flags = MountFlags::BIND | mount.flags;
            let action = format!("make `{}` writable", mount.point.display());
            mount_remount(&mount.point, flags, "").map_err(failed_to(action))?;
        }
    }
    DEVICES.into_iter().try_for_each(create_device)
}

/// Path, numbers and permissions of the devices that every machine has. The kubelet does not start without the kernel's log.
/// Opening one of the others loads its module.
const DEVICES: [(&str, [u32; 2], u32); 3] =
    [("/dev/kmsg", [1, 11], 0o600), ("/dev/net/tun", [10, 200], 0o666), ("/dev/fuse", [10, 229], 0o666)];

fn create_device((path, [major, minor], mode): (&str, [u32; 2], u32)) -> io::Result<()> {
    let path = Path::new(path);
    if path.exists() {
        return Ok(());
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let created = mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), makedev(major, minor));
    created.map_err(failed_to(format!("create `{}`", path.display())))?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// A line of `/proc/self/mountinfo`.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    point: PathBuf,
    read_only: bool,
    /// A remount removes flags that it does not repeat.
    flags: MountFlags,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ').skip(4);
        let point = PathBuf::from(fields.next()?);
        let mut mount = Self { point, read_only: false, flags: MountFlags::empty() };
        for option in fields.next()?.split(',') {
            match option {
                "ro" => mount.read_only = true,
                "nosuid" => mount.flags |= MountFlags::NOSUID,
                "nodev" => mount.flags |= MountFlags::NODEV,
                "noexec" => mount.flags |= MountFlags::NOEXEC,
                "noatime" => mount.flags |= MountFlags::NOATIME,
                "relatime" => mount.flags |= MountFlags::RELATIME,
                _ => {}
            }
        }
        Some(mount)
    }

    /// The kubelet creates cgroups in `/sys/fs/cgroup`, and privileged pods configure devices in `/sys`. Docker and Podman
    /// mount both read-only.
    fn must_become_writable(&self) -> bool {
        self.read_only && (self.point == Path::new("/sys") || self.point.starts_with("/sys/fs/cgroup"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_only_sys_and_cgroup_mounts_are_remounted() {
        let lines = [
            "23 27 0:22 / /sys ro,nosuid,nodev,noexec,relatime - sysfs sysfs ro",
            "32 31 0:29 /x /sys/fs/cgroup/cpu ro,nosuid shared:9 - cgroup cgroup rw,cpu",
            "33 31 0:30 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory",
            "34 27 0:31 / /sys/firmware ro,relatime - tmpfs tmpfs ro",
            "35 27 0:32 / /proc/sys ro,relatime - proc proc rw",
        ];
        let remounted: Vec<_> = lines
            .iter()
            .filter_map(|line| Mount::parse(line))
            .filter(Mount::must_become_writable)
            .map(|mount| (mount.point, mount.flags))
            .collect();
        let sys = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        assert_eq!(
            remounted,
            [("/sys".into(), sys | MountFlags::RELATIME), ("/sys/fs/cgroup/cpu".into(), MountFlags::NOSUID),]
        );
    }
}
