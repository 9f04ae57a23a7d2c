//! Keeps the node's copies of the machine's devices up to date while these are unplugged and plugged in.

use std::collections::BTreeMap;
use std::fs::{Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err as fs;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{DEVICES_VARIABLE, MACHINE_DEVICES};
use kayak_cri::v1::{ContainerFilter, ContainerState, ContainerStatusRequest, StopContainerRequest};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::client::runtime::{self, RuntimeError};
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "devices";
/// The kernel's events come before udev has created links and set owners, and udev's own do not reach a node.
const POLL: Duration = Duration::from_secs(1);
const STOP_SECONDS: i64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Device {
    number: u64,
    /// With the type of file.
    mode: u32,
    owner: (u32, u32),
}

impl Device {
    fn of(file: &Metadata) -> Option<Self> {
        let is_device = file.file_type().is_char_device() || file.file_type().is_block_device();
        is_device.then(|| Self { number: file.rdev(), mode: file.mode(), owner: (file.uid(), file.gid()) })
    }

    fn create(self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        let new = files::temporary_path(path);
        files::remove(&new)?;
        mknodat(CWD, &new, FileType::from_raw_mode(self.mode), Mode::empty(), self.number)?;
        chown(&new, Some(self.owner.0), Some(self.owner.1))?;
        fs::set_permissions(&new, Permissions::from_mode(self.mode))?;
        // containerd creates a directory for a `hostPath` that is missing.
        if path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            files::remove(path)?;
        }
        fs::rename(new, path)
    }
}

pub(crate) struct Devices {
    machine: PathBuf,
    node: PathBuf,
    /// The configured devices and directories, relative to both.
    paths: Vec<PathBuf>,
    /// The number that each device had last, also while it is unplugged.
    numbers: BTreeMap<PathBuf, u64>,
}

impl Devices {
    /// Returns `None` if the driver has given the node no devices.
    pub(crate) fn of_node() -> Option<Self> {
        let paths: Vec<PathBuf> = serde_json::from_str(&std::env::var(DEVICES_VARIABLE).ok()?).ok()?;
        let paths =
            paths.iter().filter_map(|path| Some(path.strip_prefix("/dev").ok()?.to_owned())).collect();
        Some(Self { machine: MACHINE_DEVICES.into(), node: "/dev".into(), paths, numbers: BTreeMap::new() })
    }

    pub(crate) async fn follow(mut self, status_store: StatusStore) {
        loop {
            match self.copy() {
                Ok(replaced) => {
                    status_store.resolved(SUBJECT);
                    // At the node's start there is no runtime yet, and no container either.
                    if let Err(error) = restart_users(&replaced).await {
                        tracing::info!(
                            ?replaced,
                            "no container was restarted for new devices: {}",
                            chain(&error)
                        );
                    }
                }
                Err(error) => status_store
                    .trouble(SUBJECT, &format!("The node may lack devices of its machine: {error}.")),
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Creates and removes devices. Returns those that containers with an earlier copy cannot use.
    fn copy(&mut self) -> io::Result<Vec<PathBuf>> {
        let (desired, present) = (self.find(&self.machine)?, self.find(&self.node)?);
        for (path, device) in &present {
            self.numbers.entry(path.clone()).or_insert(device.number);
            // Links are the node's own, such as `/dev/ptmx`.
            if !desired.contains_key(path) && !self.node.join(path).is_symlink() {
                fs::remove_file(self.node.join(path))?;
            }
        }
        let mut replaced = Vec::new();
        for (path, device) in desired {
            let copy = self.node.join(&path);
            if present.get(&path) != Some(&device) && !copy.is_symlink() {
                device.create(&copy)?;
                if self.numbers.insert(path, device.number) != Some(device.number) {
                    replaced.push(copy);
                }
            }
        }
        Ok(replaced)
    }

    /// Finds the configured devices below `root`. A link, such as those in `/dev/serial/by-id`, counts as its target.
    fn find(&self, root: &Path) -> io::Result<BTreeMap<PathBuf, Device>> {
        let (mut found, mut paths) = (BTreeMap::new(), self.paths.clone());
        let file_system = fs::metadata(root)?.dev();
        while let Some(path) = paths.pop() {
            let full = root.join(&path);
            let resolved =
                full.read_link().ok().and_then(|target| Some(root.join(target.strip_prefix("/dev").ok()?)));
            // Devices vanish at any time.
            let Ok(file) = resolved.as_ref().unwrap_or(&full).metadata() else { continue };
            if file.dev() != file_system {
                continue;
            }
            if let Some(device) = Device::of(&file) {
                found.insert(path, device);
            } else if file.is_dir() && !full.is_symlink() {
                paths.extend(
                    full.read_dir().into_iter().flatten().flatten().map(|entry| path.join(entry.file_name())),
                );
            }
        }
        Ok(found)
    }
}

/// Stops the containers that have mounted one of the devices. The kubelet starts them again with the new one.
async fn restart_users(devices: &[PathBuf]) -> Result<(), RuntimeError> {
    if devices.is_empty() {
        return Ok(());
    }
    let mut runtime = runtime::connect().await?;
    let containers = runtime::containers(&mut runtime, ContainerFilter::default()).await?;
    for container in containers.into_iter().filter(|it| it.state() == ContainerState::ContainerRunning) {
        let status = runtime
            .container_status(ContainerStatusRequest { container_id: container.id.clone(), verbose: false });
        let status =
            status.await.map_err(RuntimeError::failed_to("get a container's status"))?.into_inner().status;
        let mut mounts = status.into_iter().flat_map(|status| status.mounts);
        if let Some(mount) =
            mounts.find(|mount| devices.iter().any(|device| device == Path::new(&mount.host_path)))
        {
            tracing::info!(
                container = container.id,
                "restarting: `{}` is another device now",
                mount.host_path
            );
            let stop = StopContainerRequest { container_id: container.id, timeout: STOP_SECONDS };
            runtime.stop_container(stop).await.map_err(RuntimeError::failed_to("stop a container"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::makedev;

    use super::*;

    #[test]
    fn devices_follow_plugging() {
        let scratch = tempfile::tempdir().unwrap();
        let (machine, node) = (scratch.path().join("machine"), scratch.path().join("node"));
        // A pod has asked for the stick before it was there.
        for directory in [machine.join("serial"), node.join("serial/stick")] {
            fs::create_dir_all(directory).unwrap();
        }
        let paths = vec!["serial/stick".into(), "dri".into()];
        let mut devices =
            Devices { machine: machine.clone(), node: node.clone(), paths, numbers: BTreeMap::new() };
        let serial = |minor| Device { number: makedev(188, minor), mode: 0o020_660, owner: (0, 20) };
        let (link, stick) = (machine.join("serial/stick"), node.join("serial/stick"));
        let plug = |minor| {
            serial(minor).create(&machine.join(format!("ttyUSB{minor}"))).unwrap();
            files::remove(&link).unwrap();
            symlink(format!("../ttyUSB{minor}"), &link).unwrap();
        };
        let seen = |path: &Path| path.metadata().ok().and_then(|file| Device::of(&file));
        assert!(devices.copy().unwrap().is_empty());

        plug(0);
        assert_eq!((devices.copy().unwrap(), seen(&stick)), (vec![stick.clone()], Some(serial(0))));
        assert!(devices.copy().unwrap().is_empty() && !node.join("ttyUSB0").exists());

        files::remove(&link).unwrap();
        assert!(devices.copy().unwrap().is_empty() && !stick.exists());
        plug(0);
        assert_eq!(
            (devices.copy().unwrap(), seen(&stick)),
            (vec![], Some(serial(0))),
            "containers can keep their copy"
        );
        plug(1);
        assert_eq!((devices.copy().unwrap(), seen(&stick)), (vec![stick.clone()], Some(serial(1))));

        serial(7).create(&machine.join("dri/by-path/card")).unwrap();
        devices.copy().unwrap();
        assert_eq!(seen(&node.join("dri/by-path/card")), Some(serial(7)));
    }
}
