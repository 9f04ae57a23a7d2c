//! Measures, packs and restores the volumes of a node. GNU tar keeps owners, links, holes and attributes, and copes with files that
//! change meanwhile.

use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use fs_err as fs;
use kayak_core::backup::NOT_RESTORED;
use kayak_core::base::paths::{GIVEN_VOLUMES_DIR, VOLUMES_DIR};
use kayak_core::plan::look::Storage;
use kayak_system::durable::sync_directory;

use crate::status::StatusStore;
use crate::system::{command, files};

const ATTRIBUTES: [&str; 3] = ["--numeric-owner", "--xattrs", "--xattrs-include=*"];
/// The prefix of kayak's directories. They are beside the volumes, which may have a separate disk.
const OWN: &str = ".kayak-";
const SUBJECT: &str = "volumes";

/// Returns the command that prints all volumes as a tar archive, and nothing if there are none. It exits with 1 if files
/// changed meanwhile.
pub fn pack_command() -> Vec<String> {
    let attributes = ATTRIBUTES.join("' '");
    let tar = format!(
        "tar --create --sparse '{attributes}' '--exclude=./{OWN}*' --exclude=./lost+found -C {VOLUMES_DIR} ."
    );
    vec!["sh".into(), "-c".into(), format!("test ! -d {VOLUMES_DIR} || exec {tar}")]
}

/// Returns the command that prints the bytes of all volumes, followed by a tab.
pub fn size_command() -> Vec<String> {
    let du = format!("du --summarize --block-size=1 '--exclude={OWN}*' {VOLUMES_DIR}");
    vec!["sh".into(), "-c".into(), format!("test ! -d {VOLUMES_DIR} || exec {du}")]
}

/// Measures the file system that has the volumes, or will have the first one.
pub(crate) fn storage() -> io::Result<Storage> {
    let (mut directory, mut volumes) = ("/var", 0);
    if fs::exists(VOLUMES_DIR)? {
        directory = VOLUMES_DIR;
        for entry in fs::read_dir(directory)? {
            volumes += usize::from(!entry?.file_name().to_string_lossy().starts_with(OWN));
        }
    }
    let disk = rustix::fs::statvfs(directory)?;
    let [capacity, free, available] =
        [disk.f_blocks, disk.f_bfree, disk.f_bavail].map(|blocks| blocks * disk.f_frsize);
    Ok(Storage { volumes, capacity, used: capacity.saturating_sub(free), available })
}

/// Unpacks what `kayak restore` has given to the stopped node, before any pod starts. A failure must not keep etcd from
/// starting; a pod whose volume is missing does not start anyway.
pub(crate) async fn restore(status_store: &StatusStore) {
    if let Err(error) = unpack_all(GIVEN_VOLUMES_DIR.as_ref(), VOLUMES_DIR.as_ref()).await {
        // tar has a line for each file.
        let error = error.to_string();
        let reason = error.lines().next().unwrap_or_default();
        let remedy = "Restore the backup again, or reboot the node to continue with the present volumes";
        status_store.trouble(SUBJECT, &format!("{NOT_RESTORED}: {reason}. {remedy}."));
    }
}

/// Removes the archives even after a failure: at a later start, they would replace newer data.
async fn unpack_all(given: &Path, volumes: &Path) -> io::Result<()> {
    if !fs::exists(given)? {
        return Ok(());
    }
    let mut result = Ok(());
    for archive in fs::read_dir(given)? {
        let archive = archive?.path();
        if archive.extension().is_some_and(|extension| extension == "tar") && archive.metadata()?.len() > 0 {
            result = result.and(unpack(&archive, volumes).await);
        }
        files::remove(&archive)?;
    }
    sync_directory(given)?;
    result.and(files::remove(&volumes.join(format!("{OWN}new"))))
}

/// Replaced volumes are renamed, not removed.
async fn unpack(archive: &Path, volumes: &Path) -> io::Result<()> {
    let new = volumes.join(format!("{OWN}new"));
    let before =
        volumes.join(format!("{OWN}before-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()));
    files::remove(&new)?;
    fs::create_dir_all(&new)?;
    let (from, to) = (archive.to_string_lossy(), new.to_string_lossy());
    command::run("tar", &[&["--extract", "--file", &from, "-C", &to], &ATTRIBUTES[..]].concat(), "").await?;
    for volume in fs::read_dir(&new)?.collect::<io::Result<Vec<_>>>()? {
        let path = volumes.join(volume.file_name());
        if path.symlink_metadata().is_ok() {
            fs::create_dir_all(&before)?;
            fs::rename(&path, before.join(volume.file_name()))?;
        }
        fs::rename(volume.path(), path)?;
    }
    fs::remove_dir(new)?;
    Ok(rustix::fs::syncfs(fs::File::open(volumes)?.file())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_restore_keeps_the_volumes_and_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let [saved, given, volumes] = ["saved", "given", "volumes"].map(|name| root.path().join(name));
        files::write(&saved.join("db/rows"), &vec![1; 100_000]).unwrap();
        files::write(&volumes.join("db/rows"), b"present").unwrap();
        let tar = std::process::Command::new("tar").args(["--create", "db"]).current_dir(&saved).output();
        files::write(&given.join("node.tar"), &tar.unwrap().stdout[..50_000]).unwrap();

        assert!(unpack_all(&given, &volumes).await.is_err());
        assert_eq!(fs::read_to_string(volumes.join("db/rows")).unwrap(), "present");
        assert_eq!([given, volumes].map(|directory| directory.read_dir().unwrap().count()), [0, 1]);
    }
}
