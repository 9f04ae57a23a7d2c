//! Runs containers with runc, on overlays that are mounted only in the container's mount namespace.

use std::fs::File;
use std::process::Stdio;

use camino::{Utf8Path, Utf8PathBuf};
use serde::Deserialize;
use tokio::process::Command;

use super::command::{self, CommandError};
use super::disk;
use super::error::LocalError;
use super::oci;

/// The path in the node image. The program is static, and runs on this machine too.
const RUNC: &str = "usr/local/bin/runc";

/// Mounts an overlay, and runs a program. Arguments: mount options, mount point, source and target of each bind mount, `--`,
/// command line.
///
/// This runs in a new mount namespace: the kernel unmounts the overlay when the last process in it exits, even if kayak
/// was killed. Its mounts are slaves: this machine's later mounts appear in the container, but not the other way round.
const MOUNT_AND_RUN: &str = r#"set -e; mount -t overlay kayak -o "$1" "$2"; shift 2
until [ "$1" = -- ]; do mount --bind "$1" "$2"; shift 2; done; shift; exec "$@""#;
/// The kernel allows another image below an existing layer only without these features.
const FEATURES: &str = "index=off,metacopy=off,redirect_dir=off,xino=off";

/// A root file system: an image, and a writable layer.
#[derive(Debug, Clone)]
pub(crate) struct Overlay {
    image: Utf8PathBuf,
    scratch: Utf8PathBuf,
    /// Source and target of bind mounts that runc needs, too.
    staged: Vec<(Utf8PathBuf, Utf8PathBuf)>,
}

impl Overlay {
    /// `scratch` is the directory for the writable layer and the mount point.
    pub(crate) fn new(image: Utf8PathBuf, scratch: Utf8PathBuf) -> Self {
        Self { image, scratch, staged: Vec::new() }
    }

    pub(crate) fn with_staged(self, staged: Vec<(Utf8PathBuf, Utf8PathBuf)>) -> Self {
        Self { staged, ..self }
    }

    /// As [`Self::prepare`], and empties the writable layer.
    pub(crate) fn reset(&self) -> Result<(), LocalError> {
        disk::remove(&self.upper())?;
        self.prepare()
    }

    /// Creates the directories for mounting.
    pub(crate) fn prepare(&self) -> Result<(), LocalError> {
        disk::create_directory(&self.upper(), 0o755)?;
        self.staged.iter().try_for_each(|(_, target)| disk::create_directory(target, 0o755))?;
        [self.work(), self.root()].iter().try_for_each(|path| disk::empty_directory(path))
    }

    /// The writable layer.
    pub(crate) fn upper(&self) -> Utf8PathBuf {
        self.scratch.join("upper")
    }

    fn work(&self) -> Utf8PathBuf {
        self.scratch.join("work")
    }

    /// The mount point.
    pub(crate) fn root(&self) -> Utf8PathBuf {
        self.scratch.join("root")
    }

    /// Returns a command that mounts the overlay, and runs the program.
    fn command(&self, program: &Utf8Path) -> Command {
        let options =
            format!("lowerdir={},upperdir={},workdir={},{FEATURES}", self.image, self.upper(), self.work());
        let mut command = command::of_machine("unshare");
        command.args(["--mount", "--propagation", "slave", "sh", "-c", MOUNT_AND_RUN, "sh"]);
        command.args([options.as_str(), self.root().as_str()]);
        command.args(self.staged.iter().flat_map(|(source, target)| [source, target])).arg("--").arg(program);
        command
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Runc {
    program: Utf8PathBuf,
    /// runc's state directory.
    state: Utf8PathBuf,
}

/// The output of `runc state`.
#[derive(Debug, Deserialize)]
struct State {
    status: String,
    pid: u32,
}

impl Runc {
    pub(crate) fn of_image(image: &Utf8Path, state: Utf8PathBuf) -> Self {
        Self { program: image.join(RUNC), state }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--root").arg(&self.state);
        command
    }

    /// Creates a container without starting it. Returns the PID of its first process. `bundle` is the directory for its
    /// configuration.
    pub(crate) async fn create(
        &self,
        name: &str,
        bundle: &Utf8Path,
        overlay: &Overlay,
        config: &serde_json::Value,
        console: File,
    ) -> Result<u32, LocalError> {
        disk::create_directory(&self.state, 0o700)?;
        let log = write_bundle(bundle, config)?;
        let pid_file = bundle.join("pid");
        let both = console.try_clone().map_err(LocalError::write(bundle))?;
        let mut command = overlay.command(&self.program);
        command.arg("--root").arg(&self.state).arg("--log").arg(&log);
        command.args(["create", "--bundle", bundle.as_str(), "--pid-file", pid_file.as_str(), name]);
        // The container's first process inherits these streams.
        command.stdin(Stdio::null()).stdout(console).stderr(both).kill_on_drop(true);
        let line = command::describe(&command);
        let status = command.status().await;
        let status = status.map_err(|source| CommandError::Start { command: line.clone(), source })?;
        if !status.success() {
            let stderr = command::tail(&disk::read(&log)?.unwrap_or_default());
            return Err(CommandError::Failed { command: line, status, stderr }.into());
        }
        let parsed = serde_json::from_str(fs_err::read_to_string(&pid_file)?.trim());
        parsed.map_err(|source| LocalError::Parse { what: pid_file.into_string(), source })
    }

    /// Returns a command that runs a container, and removes it when it ends.
    pub(crate) fn run(
        &self,
        name: &str,
        bundle: &Utf8Path,
        overlay: &Overlay,
        config: &serde_json::Value,
    ) -> Result<Command, LocalError> {
        disk::create_directory(&self.state, 0o700)?;
        let log = write_bundle(bundle, config)?;
        let mut command = overlay.command(&self.program);
        command.arg("--root").arg(&self.state).arg("--log").arg(&log);
        command.args(["run", "--bundle", bundle.as_str(), name]);
        Ok(command)
    }

    pub(crate) async fn start(&self, name: &str) -> Result<(), CommandError> {
        command::run(self.command().args(["start", name]), "").await.map(drop)
    }

    /// Returns the PID of the container's first process, if it runs.
    pub(crate) async fn running(&self, name: &str) -> Result<Option<u32>, LocalError> {
        if !self.exists(name) {
            return Ok(None);
        }
        let output = command::run(self.command().args(["state", name]), "").await?;
        let state: State = serde_json::from_slice(&output)
            .map_err(|source| LocalError::Parse { what: format!("runc state {name}"), source })?;
        Ok(matches!(state.status.as_str(), "running" | "paused").then_some(state.pid))
    }

    /// Checks for the file that runc writes last when it creates a container.
    pub(crate) fn exists(&self, name: &str) -> bool {
        self.state.join(name).join("state.json").exists()
    }

    /// Deletes runc's state of a container whose processes and control groups are gone.
    pub(crate) fn forget(&self, name: &str) -> Result<(), LocalError> {
        disk::remove(&self.state.join(name))
    }

    pub(crate) fn exec(&self, name: &str, terminal: bool, program: &[String]) -> Command {
        let mut command = self.command();
        command.args(["exec", "--cwd", "/", "--env", &format!("PATH={}", oci::PATH), "--env", "HOME=/root"]);
        if terminal {
            let kind = std::env::var("TERM").unwrap_or_else(|_| "linux".into());
            command.args(["--tty", "--env", &format!("TERM={kind}")]);
        }
        command.arg(name).args(program);
        command
    }
}

fn write_bundle(bundle: &Utf8Path, config: &serde_json::Value) -> Result<Utf8PathBuf, LocalError> {
    disk::create_directory(bundle, 0o755)?;
    disk::write(&bundle.join("config.json"), config.to_string().as_bytes())?;
    let log = bundle.join("runc.log");
    disk::write(&log, b"")?;
    Ok(log)
}
