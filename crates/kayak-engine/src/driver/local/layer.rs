//! The writable layer of a node's root file system. What pods and installers write there stays until the node is removed; kayak
//! resets only its own files at each start.
//!
//! No path follows a symbolic link of the node, which could lead to this machine's files.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::base::paths::{
    BINARY, BINARY_DIR, PACKAGES_ROOT, PROGRAM_DIRS, USUAL_CNI_CONFIG_DIR, VOLUMES_DIR,
};
use rustix::io::Errno;

use super::disk;
use super::error::LocalError;
use crate::driver::WrittenPath;
use crate::host::size_on_disk;

/// What kayak, containerd and the kubelet write, besides the programs of the image.
const OWN: [&str; 17] = [
    BINARY,
    BINARY_DIR,
    USUAL_CNI_CONFIG_DIR,
    VOLUMES_DIR,
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/var/lib/cni",
    "/var/lib/containerd",
    "/var/lib/etcd",
    "/var/lib/kayak",
    "/var/lib/kubelet",
    "/var/log",
    "/var/run",
];
/// Directories whose entries are listed one by one, like those of the image.
const SHARED: [&str; 6] = ["/etc/cni", "/home", "/media", "/mnt", "/opt/kayak", "/srv"];

/// UTC in the format of tzfile(5): header, one type of time, its name.
const UTC: &[u8] = b"TZif\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x04\0\0\0\0\0\0UTC\0";

/// The directories of this machine that a node's files are in.
pub(super) struct Layer {
    pub(super) image: Utf8PathBuf,
    /// The overlay's upper directory.
    pub(super) upper: Utf8PathBuf,
    pub(super) var: Utf8PathBuf,
}

impl Layer {
    /// Gives a stopped node the programs of its image, this `kayak`, and the machine's time zone.
    pub(super) fn reset(&self, kayak: &Utf8Path) -> Result<(), LocalError> {
        for directory in PROGRAM_DIRS {
            let written = self.directory(directory)?;
            for name in disk::names(&self.image.join(relative(directory)))? {
                disk::remove(&written.join(name))?;
            }
        }
        disk::remove(&self.directory(BINARY_DIR)?)?;
        let program = self.directory("/usr/bin")?.join("kayak");
        disk::remove(&program)?;
        // Not a hard link: root in the node could modify this machine's kayak.
        fs::copy(kayak, &program)?;
        let etc = self.directory("/etc")?;
        for (name, content) in time_zone("/etc/localtime".into())? {
            disk::remove(&etc.join(name))?;
            fs::write(etc.join(name), content)?;
        }
        // The agent links the packages again. A link that stayed would hide the same file of a newer image.
        for directory in [etc, self.directory("/usr")?] {
            remove_package_links(directory.as_ref())?;
        }
        let run = self.var.join("run");
        disk::remove(&run)?;
        Ok(fs::os::unix::fs::symlink("/run", run)?)
    }

    /// Removes the mount point that runc created at an earlier start: a directory may have replaced a file since then.
    pub(super) fn remove_mount_point(&self, point: &Utf8Path) -> Result<(), LocalError> {
        let path = fs::canonicalize(&self.upper)?.join(relative(point.as_str()));
        if !path.canonicalize().is_ok_and(|resolved| resolved == path) {
            return Ok(());
        }
        let found = fs::symlink_metadata(&path)?;
        if found.is_dir() && fs::read_dir(&path)?.next().is_none() {
            fs::remove_dir(&path)?;
        } else if found.is_file() && found.len() == 0 {
            fs::remove_file(&path)?;
        }
        Ok(())
    }

    /// Returns a directory of the layer through which the image's files show, whatever the node has made of it.
    fn directory(&self, path: &str) -> Result<Utf8PathBuf, LocalError> {
        let mut directory = self.upper.clone();
        for name in relative(path) {
            directory.push(name);
            if !directory.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                disk::empty_directory(&directory)?;
            }
            match rustix::fs::lremovexattr(directory.as_std_path(), "trusted.overlay.opaque") {
                // Without the right to remove the attribute, no overlay can be mounted either.
                Ok(()) | Err(Errno::NODATA | Errno::NOTSUP | Errno::PERM) => {}
                Err(error) => return Err(LocalError::write(&directory)(error.into())),
            }
        }
        Ok(directory)
    }

    /// Lists what others than kayak have written, sorted. Volumes are not among it.
    pub(super) fn written(&self) -> Result<Vec<WrittenPath>, LocalError> {
        let mut written = Vec::new();
        self.collect(&self.upper, "/".into(), &mut written)?;
        self.collect(&self.var, "/var".into(), &mut written)?;
        written.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(written)
    }

    fn collect(
        &self,
        directory: &Utf8Path,
        in_node: &Utf8Path,
        written: &mut Vec<WrittenPath>,
    ) -> Result<(), LocalError> {
        for name in disk::names(directory)? {
            let (on_machine, path) = (directory.join(&name), in_node.join(&name));
            let in_image = self.image.join(relative(path.as_str())).symlink_metadata().ok();
            let is_program = in_image.is_some() && PROGRAM_DIRS.contains(&in_node.as_str());
            let Some(found) = disk::present(fs::symlink_metadata(&on_machine))? else { continue };
            if is_program || OWN.contains(&path.as_str()) {
                continue;
            }
            if found.is_dir() && (in_image.is_some_and(|it| it.is_dir()) || SHARED.contains(&path.as_str())) {
                self.collect(&on_machine, &path, written)?;
            } else if has_data(on_machine.as_ref(), &found)? {
                written.push(WrittenPath { path, bytes: size_on_disk(&on_machine)? });
            }
        }
        Ok(())
    }
}

fn relative(path: &str) -> &Utf8Path {
    Utf8Path::new(path.trim_start_matches('/'))
}

/// Returns the names and contents of the files in `/etc` that give a node the time zone of `localtime`.
fn time_zone(localtime: &Utf8Path) -> Result<Vec<(&'static str, Vec<u8>)>, LocalError> {
    let Some(zone) = disk::read(localtime)? else {
        return Ok(vec![("localtime", UTC.into()), ("timezone", b"Etc/UTC\n".into())]);
    };
    let target = localtime.read_link_utf8().unwrap_or_default();
    let name = target
        .as_str()
        .split_once("zoneinfo/")
        .map(|(_, name)| ("timezone", format!("{name}\n").into_bytes()));
    Ok([("localtime", zone)].into_iter().chain(name).collect())
}

fn is_package_link(path: &Path) -> bool {
    path.read_link().is_ok_and(|target| target.starts_with(PACKAGES_ROOT))
}

fn remove_package_links(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_package_links(&entry.path())?;
        } else if is_package_link(&entry.path()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Empty files and directories are usually mount points, and character devices mark deleted files of the image.
fn has_data(path: &Path, found: &Metadata) -> io::Result<bool> {
    if !found.is_dir() {
        return Ok(found.len() > 0 && !found.file_type().is_char_device() && !is_package_link(path));
    }
    for entry in disk::present(fs::read_dir(path))?.into_iter().flatten() {
        let path = entry?.path();
        if let Some(found) = disk::present(fs::symlink_metadata(&path))?
            && has_data(&path, &found)?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn write(path: &Utf8Path, content: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn layer(scratch: &tempfile::TempDir) -> (Layer, Utf8PathBuf) {
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let layer = Layer { image: root.join("image"), upper: root.join("upper"), var: root.join("var") };
        for path in
            ["opt/cni/bin/bridge", "usr/local/bin/kubelet", "usr/bin/sh", "etc/passwd", "var/lib/list"]
        {
            write(&layer.image.join(path), "of the image");
        }
        write(&layer.var.join("run/netns/one"), "of an earlier version");
        write(&root.join("kayak"), "new");
        (layer, root.join("kayak"))
    }

    #[test]
    fn only_kayaks_files_are_reset_and_the_others_are_listed() {
        let scratch = tempfile::tempdir().unwrap();
        let (layer, kayak) = layer(&scratch);
        let own = ["opt/cni/bin/bridge", "usr/local/bin/kubelet", "opt/kayak/bin/kayak"];
        for path in
            own.iter().chain(&["usr/bin/kayak", "etc/hosts", "opt/cni/bin/multus", "srv/upload/a/new.jpg"])
        {
            write(&layer.upper.join(path), "written");
        }
        write(&layer.upper.join("srv/mount-point"), "");
        write(&layer.var.join("lib/plex/db"), "written");
        write(&layer.var.join("lib/kubelet/state"), "written");
        let link = layer.upper.join("usr/bin/iscsiadm");
        symlink(format!("{PACKAGES_ROOT}/usr/bin/iscsiadm"), &link).unwrap();
        let listed = || layer.written().unwrap().into_iter().map(|it| it.path).collect::<Vec<_>>();
        let expected = ["/opt/cni/bin/multus", "/srv/upload", "/var/lib/plex"];
        assert_eq!(listed(), expected);

        layer.reset(&kayak).unwrap();
        assert_eq!(listed(), expected);
        assert!(own.iter().all(|path| !layer.upper.join(path).exists()) && !link.is_symlink());
        assert_eq!(fs::read_to_string(layer.upper.join("usr/bin/kayak")).unwrap(), "new");
        assert_eq!(layer.var.join("run").read_link_utf8().unwrap(), "/run");
        for point in ["/srv/mount-point", "/srv/upload"] {
            layer.remove_mount_point(point.into()).unwrap();
        }
        assert_eq!(disk::names(&layer.upper.join("srv")).unwrap(), ["upload"]);
    }

    #[test]
    fn links_of_the_node_do_not_lead_to_files_of_the_machine() {
        let scratch = tempfile::tempdir().unwrap();
        let (layer, kayak) = layer(&scratch);
        let machine = kayak.with_file_name("machine");
        for path in ["bin/kayak", "local/bin/kubelet", "localtime", "empty"] {
            write(&machine.join(path), "");
        }
        fs::create_dir(&layer.upper).unwrap();
        for name in ["usr", "etc", "srv"] {
            symlink(&machine, layer.upper.join(name)).unwrap();
        }
        layer.reset(&kayak).unwrap();
        layer.remove_mount_point("/srv/empty".into()).unwrap();
        for path in ["bin/kayak", "local/bin/kubelet", "localtime", "empty"] {
            assert_eq!(fs::read(machine.join(path)).unwrap(), b"", "{path}");
        }
    }

    #[test]
    fn time_zone_is_the_machines_or_utc() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let localtime = root.join("localtime");
        assert_eq!(time_zone(&localtime).unwrap()[0].1.len(), 44 + 6 + 4);
        write(&root.join("zoneinfo/Europe/Oslo"), "rules");
        symlink("zoneinfo/Europe/Oslo", &localtime).unwrap();
        let expected = [("localtime", b"rules".to_vec()), ("timezone", b"Europe/Oslo\n".to_vec())];
        assert_eq!(time_zone(&localtime).unwrap(), expected);
    }
}
