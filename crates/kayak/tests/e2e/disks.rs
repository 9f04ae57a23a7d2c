//! A cluster on a small disk of its own, which gets full.

use std::path::PathBuf;
use std::process::Command;

use kayak_core::base::paths::DISK_RESERVE;
use rustix::process::{Signal, kill_process};

use crate::backup::Vault;
use crate::cluster::{Cluster, FIRST, empty_directory, eventually, scratch, succeed, until_printed};
use crate::image;
use crate::status::wait_until_healthy;
use crate::workloads::NOTES;

const MIB: u64 = 1 << 20;
/// Writes for as long as its pod runs.
const HOG: &str = "(while :; do cat /dev/zero >>/data/big; sleep 1; done) >/dev/null 2>&1 &";

/// A file system in a file. Dropping it removes it.
struct Disk(PathBuf);

impl Disk {
    fn new(name: &str) -> Self {
        // A killed run may have left it mounted.
        drop(Self(scratch().join(name)));
        let disk = Self(empty_directory(name));
        let file = disk.0.with_extension("img");
        std::fs::File::create(&file).unwrap().set_len(5 << 30).unwrap();
        succeed(Command::new("mkfs.ext4").args(["-qF", "-m0"]).arg(&file));
        succeed(Command::new("mount").arg("-oloop").arg(&file).arg(&disk.0));
        disk
    }

    fn available(&self) -> u64 {
        let space = rustix::fs::statvfs(&self.0).unwrap();
        space.f_bavail * space.f_frsize
    }

    fn leave_free(&self, bytes: u64) {
        self.free();
        let length = (self.available() - bytes).to_string();
        succeed(Command::new("fallocate").args(["--length", &length]).arg(self.0.join("other-files")));
    }

    fn take_rest(&self) {
        let mut file = std::fs::OpenOptions::new().append(true).open(self.0.join("other-files")).unwrap();
        let error = std::io::copy(&mut std::io::repeat(0), &mut file).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    }

    fn free(&self) {
        std::fs::write(self.0.join("other-files"), "").unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Both fail if there is no such disk.
        let _ = Command::new("umount").arg(&self.0).output();
        let _ = std::fs::remove_file(self.0.with_extension("img"));
    }
}

fn wait_for_page(cluster: &Cluster, expected: &str) {
    cluster.wait_for(&["exec", "notes-0", "--", "cat", "/data/index.html"], |page| page == expected);
}

pub fn full_disk_is_named_and_stops_no_control_plane() {
    let (disk, vault) = (Disk::new("small-disk"), Vault::new("small-disk-backups"));
    let cluster = Cluster::new("e2e-disk", 36, "").with_state(disk.0.join("state"));
    cluster.up();
    cluster.load_web_image();
    cluster.apply(NOTES);
    wait_for_page(&cluster, "started\n");
    cluster.script(FIRST, "cd /var/volumes/pvc-* && head -c 100M /dev/zero >photos");
    cluster.kayak(&["backup", &vault.directory, "--with-volumes", "-r", &vault.public_key]);

    disk.leave_free(400 * MIB);
    let before = cluster.containers_started();
    cluster.expect(0, &["status"], &["! running short of disk space"]);
    cluster.expect(
        2,
        &vault.restore(&["--yes"]),
        &["not enough disk space to restore", "nothing was changed"],
    );
    disk.leave_free(200 * MIB);
    assert_large_writes_are_refused(&cluster, &disk, &vault);
    assert_eq!(cluster.containers_started(), before);

    cluster.kubectl(&["exec", "notes-0", "--", "sh", "-c", HOG]);
    until_printed("✗ the disk is full", || cluster.command(&["status"]));
    cluster.wait_for(&["events", "--for=pod/notes-0"], |events| events.contains("Evicted"));
    assert_eq!(cluster.containers_started()["etcd-controller-0"], before["etcd-controller-0"]);
    // With the reserve, etcd can also start again.
    kill_process(cluster.process(FIRST, "etcd"), Signal::KILL).unwrap();
    cluster.wait_for(&["get", "--raw", "/readyz"], |answer| answer == "ok");
    let delete = ["kubectl", "delete", "statefulset/notes", "pvc/data-notes-0", "--wait=false"];
    cluster.expect(0, &delete, &["warning: the disk is full"]);
    eventually("the space of the claim", || {
        if disk.available() > 200 * MIB { Ok(()) } else { Err(format!("{} bytes", disk.available())) }
    });
    disk.free();
    wait_until_healthy(&cluster);

    // Another program takes the reserve too, and etcd ends.
    disk.leave_free(100 * MIB);
    cluster.shell(FIRST, &["rm", DISK_RESERVE]);
    disk.take_rest();
    kill_process(cluster.process(FIRST, "etcd"), Signal::KILL).unwrap();
    let printed = until_printed("etcd: 0 of 1", || cluster.command(&["status"]));
    assert!(printed.contains("✗ the disk is full"), "{printed}");
    disk.free();
    wait_until_healthy(&cluster);

    cluster.kayak(&["stop"]);
    disk.leave_free(MIB);
    cluster.expect(0, &["resume"], &[]);
    disk.free();

    let told = "the data of the claim `default/data-notes-0` are gone; it has an empty volume";
    cluster.expect(0, &vault.restore(&["--yes", "--without-volumes"]), &[told]);
    wait_for_page(&cluster, "started\n");
}

fn assert_large_writes_are_refused(cluster: &Cluster, disk: &Disk, vault: &Vault) {
    let (archive, backup) = (image::docker_archive(image::WEB), disk.0.join("one.age"));
    cluster.expect(2, &["image", "load", archive.to_str().unwrap()], &["not enough disk space to load"]);
    let arguments = ["backup", backup.to_str().unwrap(), "-r", &vault.public_key];
    cluster.expect(2, &arguments, &["not enough disk space to write the backup"]);
    let files = std::fs::read_dir(&disk.0).unwrap().count();
    assert_eq!(files, 3, "only the state, the other files and lost+found");
    until_printed("not enough disk space to defragment", || cluster.command(&["etcd", "defrag"]));
}
