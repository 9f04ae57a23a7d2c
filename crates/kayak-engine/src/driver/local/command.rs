//! Runs programs of this machine and of the node image.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use camino::Utf8Path;
use rustix::fs::{Access, access};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::oci::PATH;

const NIXOS_PATH: &str = "/run/current-system/sw/bin";
/// How many bytes of a failed program's output are shown.
const TAIL: usize = 2000;

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("failed to start `{command}`")]
    Start { command: String, source: io::Error },
    #[error("failed to read or write the streams of `{command}`")]
    Streams { command: String, source: io::Error },
    #[error("`{command}` failed with {status}: {stderr}")]
    Failed { command: String, status: ExitStatus, stderr: String },
}

/// Returns the program's standard output.
pub(crate) async fn run(command: &mut Command, input: &str) -> Result<Vec<u8>, CommandError> {
    let line = describe(command);
    let failed = |source| CommandError::Streams { command: line.clone(), source };
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|source| CommandError::Start { command: line.clone(), source })?;
    if let Some(mut stdin) = child.stdin.take() {
        match stdin.write_all(input.as_bytes()).await {
            // The program exited without reading everything: its exit code tells whether it failed.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(failed(error)),
            _ => {}
        }
    }
    let output = child.wait_with_output().await.map_err(failed)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = tail(&output.stderr);
    Err(CommandError::Failed { command: line, status: output.status, stderr })
}

/// Returns this machine's `PATH` with the usual directories of system programs. Units of systemd and logins of users may
/// lack them.
pub(crate) fn search_path() -> OsString {
    let own = std::env::var_os("PATH").filter(|path| !path.is_empty());
    let all = own.into_iter().chain([PATH, NIXOS_PATH].map(OsString::from));
    all.collect::<Vec<_>>().join(":".as_ref())
}

/// Returns the path of a program of this machine.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let files: Vec<_> = std::env::split_paths(&search_path()).map(|it| it.join(program)).collect();
    files.into_iter().find(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok())
}

/// As [`find`]. A program that is missing keeps its name, for the error when it is started.
pub(crate) fn locate(program: &str) -> PathBuf {
    find(program).unwrap_or_else(|| program.into())
}

/// Returns a command that runs a program of this machine, which may run further ones.
pub(crate) fn of_machine(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path());
    command
}

pub(crate) fn if_installed(program: &str) -> Option<Command> {
    find(program).map(|_| of_machine(program))
}

/// Returns a command that runs a program of this machine, which then runs one of the node image.
pub(crate) fn with_image_path(program: &str) -> Command {
    let mut command = Command::new(locate(program));
    command.env_clear().env("PATH", PATH);
    command
}

/// Returns a command that runs a program of a root file system with `chroot`, in this machine's namespaces.
pub(crate) fn in_root(root: &Utf8Path, program: &str) -> Command {
    let mut command = with_image_path("chroot");
    command.arg(root).arg(program);
    command
}

/// Returns the command line.
pub(crate) fn describe(command: &Command) -> String {
    let command = command.as_std();
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

pub(crate) fn tail(text: &[u8]) -> String {
    let start = text.len().saturating_sub(TAIL);
    String::from_utf8_lossy(&text[start..]).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failure_names_the_command_and_its_output() {
        let mut command = Command::new("sh");
        command.args(["-c", "cat >&2; exit 3"]);
        let error = run(&mut command, "no such thing\n").await.unwrap_err();
        assert_eq!(error.to_string(), "`sh -c cat >&2; exit 3` failed with exit status: 3: no such thing");
    }

    #[tokio::test]
    async fn program_may_ignore_its_input() {
        let input = "x".repeat(1 << 20);
        assert!(run(&mut Command::new("true"), &input).await.is_ok());
    }
}
