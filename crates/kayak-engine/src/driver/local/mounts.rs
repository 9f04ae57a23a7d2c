//! The directories and devices of this machine in a node.

use std::os::unix::fs::MetadataExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::paths::{DEVICES_VARIABLE, MACHINE_DEVICES};
use serde_json::json;

use super::error::LocalError;
use super::{Local, disk};
use crate::driver::{Mount, MountReport, NodeId, NodeSpec};

/// File systems of their own below `/dev`, which hold no devices of the machine.
const NOT_DEVICES: [&str; 4] = ["/dev/hugepages", "/dev/mqueue", "/dev/pts", "/dev/shm"];

/// What runc needs to give a node its mounts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Mounts {
    /// Directories to bind, without the mounts below them, before runc starts: source and target.
    pub(super) staged: Vec<(Utf8PathBuf, Utf8PathBuf)>,
    /// As in [`Container`](super::oci::Container).
    pub(super) binds: Vec<(String, String, bool)>,
    pub(super) env: Vec<String>,
}

impl Mounts {
    /// `mounted` are the machine's mount points, and `staging` is a directory for the targets of [`Self::staged`].
    pub(super) fn of(mounts: &[Mount], mounted: &[Utf8PathBuf], staging: &Utf8Path) -> Self {
        let mut all = Self::default();
        let (devices, others): (Vec<_>, Vec<_>) = mounts.iter().partition(|mount| is_device(mount));
        if !devices.is_empty() {
            // A mounted device would have to exist now, and would stay the same when it is replugged. The agent copies them.
            let machine = all.stage("/dev".into(), staging);
            all.binds.push((machine.into(), MACHINE_DEVICES.into(), false));
            let paths: Vec<_> = devices.iter().map(|device| &device.host).collect();
            all.env.push(format!("{DEVICES_VARIABLE}={}", json!(paths)));
        }
        for Mount { host, node, writable } in others {
            // The kernel propagates the removal and return of a disk only to copies of the directory that the disk covers.
            if let Some((parent, name)) = host.parent().zip(host.file_name())
                && mounted.contains(host)
            {
                let covered = all.stage(parent, staging).join(name);
                all.binds.push((covered.into(), node.to_string(), *writable));
            }
            all.binds.push((host.to_string(), node.to_string(), *writable));
        }
        all
    }

    fn stage(&mut self, directory: &Utf8Path, staging: &Utf8Path) -> Utf8PathBuf {
        let target = staging.join(self.staged.len().to_string());
        self.staged.push((directory.to_owned(), target.clone()));
        target
    }
}

/// Whether the mount is one of `nodes[].devices`.
fn is_device(mount: &Mount) -> bool {
    let Mount { host, node, writable } = mount;
    *writable
        && host == node
        && host.starts_with("/dev")
        && !NOT_DEVICES.iter().any(|other| host.starts_with(other))
}

impl Local {
    pub(super) async fn report_mounts(
        &self,
        node: &NodeId,
        paths: &[Utf8PathBuf],
    ) -> Result<MountReport, LocalError> {
        let Some(spec) = self.node_spec(node)? else { return Ok(MountReport::default()) };
        let pid = self.runc(&node.cluster)?.running(&node.name).await?;
        let (mounted, paths) = (disk::mounted()?, paths.to_vec());
        // A NAS that is off blocks the thread.
        let report = tokio::task::spawn_blocking(move || report(&spec, pid, &mounted, paths));
        report.await.map_err(LocalError::Task)
    }
}

fn report(
    spec: &NodeSpec,
    pid: Option<u32>,
    mounted: &[Utf8PathBuf],
    mut paths: Vec<Utf8PathBuf>,
) -> MountReport {
    paths.retain(|path| path.exists());
    let (devices, mounts): (Vec<_>, Vec<_>) = spec.mounts.iter().partition(|mount| is_device(mount));
    let missing = |mounts: &[&Mount]| {
        mounts.iter().map(|it| it.host.clone()).filter(|path| !path.exists()).collect::<Vec<_>>()
    };
    let mut missing_directories = missing(&mounts);
    missing_directories.extend(spec.volumes().filter(|path| !path.exists()));
    let root = pid.map(|pid| Utf8PathBuf::from(format!("/proc/{pid}/root")));
    let stale = mounts.iter().filter_map(|mount| first_difference(mount, root.as_ref()?, mounted)).collect();
    MountReport { existing: paths, missing_devices: missing(&devices), missing_directories, stale }
}

/// Returns a path of a mount at which the node with this `root` sees another file than the machine.
fn first_difference(mount: &Mount, root: &Utf8Path, mounted: &[Utf8PathBuf]) -> Option<Utf8PathBuf> {
    let identity = |path: &Utf8Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let in_node = root.join(mount.node.as_str().trim_start_matches('/'));
    let differs = |path: &&Utf8PathBuf| {
        let Ok(below) = path.strip_prefix(&mount.host) else { return false };
        let seen = if below == "" { identity(&in_node) } else { identity(&in_node.join(below)) };
        identity(path).is_some_and(|real| Some(real) != seen)
    };
    [&mount.host].into_iter().chain(mounted).find(differs).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(host: &str, node: &str) -> Mount {
        Mount { host: host.into(), node: node.into(), writable: true }
    }

    #[test]
    fn devices_are_left_to_the_agent_and_disks_are_mounted_over_what_they_cover() {
        let mounts =
            [mount("/mnt/usb", "/media"), mount("/dev/ttyUSB0", "/dev/ttyUSB0"), mount("/srv/a", "/srv/a")];
        let Mounts { staged, binds, env } =
            Mounts::of(&mounts, &["/".into(), "/mnt/usb".into()], "/s".into());
        assert_eq!(staged, [("/dev".into(), "/s/0".into()), ("/mnt".into(), "/s/1".into())]);
        let binds: Vec<_> = binds.iter().map(|(from, to, _)| format!("{from} {to}")).collect();
        assert_eq!(
            binds,
            ["/s/0 /run/machine-devices", "/s/1/usb /media", "/mnt/usb /media", "/srv/a /srv/a"]
        );
        assert_eq!(env, [r#"KAYAK_DEVICES=["/dev/ttyUSB0"]"#]);
        assert!(!is_device(&mount("/dev/shm/a", "/dev/shm/a")));
    }

    #[test]
    fn mount_that_the_node_does_not_see_is_found() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let host = root.join("host");
        for directory in [host.join("disk"), root.join("other")] {
            std::fs::create_dir_all(directory).unwrap();
        }
        let mounted = ["/".into(), host.join("disk")];
        assert_eq!(first_difference(&mount(host.as_str(), "/host"), root, &mounted), None);
        assert_eq!(first_difference(&mount(host.as_str(), "/other"), root, &mounted), Some(host));
    }
}
