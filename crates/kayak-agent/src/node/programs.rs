//! Replaces the programs of a running node: kayak, containerd, the kubelet and their tools. Pods keep running.
//!
//! The programs arrive as a tar archive with files in [`PROGRAM_DIRS`], and [`BINARY`] at its end. The next agent restarts
//! the units whose programs have changed.

pub(crate) mod joined;

use std::fs::Permissions;
use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use fs_err::{self as fs, File};
use kayak_core::base::paths::{BINARY, BINARY_DIR, PROGRAM_DIRS};
use rustix::process::{Signal, kill_process};
use tokio::process::{ChildStdout, Command};
use tokio::time::timeout;

use crate::status::{self, Follower, StatusError};
use crate::system::files;

/// The path at which a controller's image server has the archive of its programs.
pub(crate) const URL_PATH: &str = "/programs";
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error("failed to install the programs")]
    Install(#[source] io::Error),
    #[error("failed to signal the agent")]
    Signal(#[source] io::Error),
    #[error(transparent)]
    Status(#[from] StatusError),
    #[error(
        "the new agent does not answer within {HANDOVER_TIMEOUT:?}; `kayak node logs NODE agent` has its log"
    )]
    Timeout,
}

/// Installs the programs of an archive, and returns when the new agent answers.
pub async fn update(archive: impl Read) -> Result<(), UpdateError> {
    install(archive, Path::new("/")).map_err(UpdateError::Install)?;
    timeout(HANDOVER_TIMEOUT, replace_agent()).await.unwrap_or(Err(UpdateError::Timeout))
}

async fn replace_agent() -> Result<(), UpdateError> {
    let mut agent = Follower::connect().await?;
    agent.pid().and_then(|pid| Ok(kill_process(pid, Signal::HUP)?)).map_err(UpdateError::Signal)?;
    // The connection ends with the former agent, in the middle of a line or not.
    while let Ok(Some(_)) = agent.next().await {}
    // That agent's listener may close a moment after its connections.
    if status::read().await.is_err() {
        status::read().await?;
    }
    Ok(())
}

/// Returns the archive of this node's programs.
pub(crate) fn archive() -> io::Result<ChildStdout> {
    let paths = PROGRAM_DIRS.into_iter().chain([BINARY]).map(relative);
    let mut tar =
        Command::new("busybox").args(["tar", "-cC", "/"]).args(paths).stdout(Stdio::piped()).spawn()?;
    tar.stdout.take().ok_or_else(|| io::Error::other("tar has no output"))
}

fn relative(path: &str) -> &Path {
    Path::new(path.trim_start_matches('/'))
}

/// Replaces the programs that differ, or none if the archive is incomplete or the disk is full.
fn install(archive: impl Read, root: &Path) -> io::Result<()> {
    let mut staged = Vec::new();
    let unpacked = unpack(archive, root, &mut staged);
    for path in staged {
        let new = files::temporary_path(&path);
        if unpacked.is_ok() && !is_same(&new, &path)? {
            fs::rename(new, path)?;
        } else {
            files::remove(&new)?;
        }
    }
    unpacked
}

/// Writes each program to the temporary file beside its place, and adds that place to `staged`.
fn unpack(archive: impl Read, root: &Path, staged: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut stage = |path: PathBuf, content: &mut dyn Read| {
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        let mut file = File::create(files::temporary_path(&path))?;
        staged.push(path);
        file.set_permissions(Permissions::from_mode(0o755))?;
        // In portions: while the disk writes a whole program, etcd's writes wait for seconds.
        while io::copy(&mut content.take(4 << 20), &mut file)? > 0 {
            file.sync_data()?;
        }
        file.metadata().map(|written| written.len())
    };
    let mut is_complete = false;
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let path = entry.path()?.into_owned();
        let is_kayak = path == relative(BINARY);
        if !is_kayak && !PROGRAM_DIRS.iter().any(|directory| path.parent() == Some(relative(directory))) {
            return Err(io::Error::other(format!("`{}` is no program of a node", path.display())));
        }
        is_complete = stage(root.join(path), &mut entry)? == entry.size() && is_kayak;
    }
    if !is_complete {
        return Err(io::Error::other("the archive is incomplete"));
    }
    let old = root.join(relative(BINARY));
    let new = files::temporary_path(&old);
    if fs::exists(&old)? && architecture(&new)? != architecture(&old)? {
        return Err(io::Error::other("the programs are for another processor architecture"));
    }
    stage(root.join(relative(BINARY_DIR)).join("kayak"), &mut File::open(new)?).map(drop)
}

/// Reads `e_machine` of an ELF file; see elf(5).
fn architecture(program: &Path) -> io::Result<[u8; 2]> {
    let mut machine = [0; 2];
    File::open(program)?.file().read_at(&mut machine, 18).map(|_| machine)
}

fn is_same(new: &Path, old: &Path) -> io::Result<bool> {
    if !fs::exists(old)? || fs::metadata(new)?.len() != fs::metadata(old)?.len() {
        return Ok(false);
    }
    let (mut new, mut old, mut block) = (BufReader::new(File::open(new)?), File::open(old)?, Vec::new());
    loop {
        let expected = new.fill_buf()?;
        block.resize(expected.len(), 0);
        old.read_exact(&mut block)?;
        if block != expected || block.is_empty() {
            return Ok(block.is_empty());
        }
        new.consume(block.len());
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    const KUBELET: &str = "usr/local/bin/kubelet";
    const RUNC: &str = "usr/local/bin/runc";

    fn archive(programs: &[(&str, &str)], kayak: &str) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, content) in programs.iter().chain(&[("usr/bin/kayak", kayak)]) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, path, content.as_bytes()).unwrap();
        }
        tar.into_inner().unwrap()
    }

    fn node() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        install(&archive(&[(KUBELET, "old"), (RUNC, "old")], "old")[..], root.path()).unwrap();
        root
    }

    #[test]
    fn only_changed_programs_are_replaced() {
        let root = node();
        let runc = || fs::metadata(root.path().join(RUNC)).unwrap().ino();
        let before = runc();
        install(&archive(&[(KUBELET, "new"), (RUNC, "old")], "new")[..], root.path()).unwrap();
        assert_eq!(runc(), before);
        for path in [KUBELET, "usr/bin/kayak", "opt/kayak/bin/kayak"] {
            assert_eq!(fs::read_to_string(root.path().join(path)).unwrap(), "new");
        }
    }

    #[test]
    fn incomplete_or_foreign_archive_changes_nothing() {
        let (root, whole) = (node(), archive(&[(KUBELET, "new")], "new"));
        let foreign = archive(&[(KUBELET, "new"), ("etc/passwd", "new")], "new");
        let other_processor = archive(&[(KUBELET, "new")], "another value at byte 18");
        for bad in [&[], &whole[..513], &whole[..1024], &whole[..1537], &foreign, &other_processor] {
            assert!(install(bad, root.path()).is_err());
            assert_eq!(fs::read_to_string(root.path().join(KUBELET)).unwrap(), "old");
            assert_eq!(fs::read_dir(root.path().join("usr/local/bin")).unwrap().count(), 2);
        }
    }
}
