//! The process of a unit, started by this agent or by an earlier one.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use kayak_core::node::Unit;
use kayak_system::descriptor;
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};
use tokio::io::unix::AsyncFd;
use tokio::time::timeout;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Until SIGKILL follows SIGTERM. init gives the agent more time than two units need.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_millis(2500);

/// A process held by a pidfd, so that its id cannot mean another process.
pub(super) struct Process {
    pid: u32,
    pidfd: AsyncFd<OwnedFd>,
}

impl Process {
    pub(super) fn spawn(unit: &Unit, output: File) -> io::Result<Self> {
        let Some((program, arguments)) = unit.command.split_first() else {
            return Err(io::Error::new(ErrorKind::InvalidInput, "it has no command"));
        };
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .env("PATH", PATH)
            .envs(&unit.env)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            // Signals to the agent's process group must not reach the unit.
            .process_group(0)
            .spawn()
            .map_err(|error| io::Error::new(error.kind(), format!("failed to start `{program}`: {error}")))?;
        // Exists even if it has ended: nothing has waited for it.
        Self::open(child.id())?.ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Returns `None` if there is no process with this id.
    pub(super) fn open(pid: u32) -> io::Result<Option<Self>> {
        let Some(raw) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Ok(None) };
        match pidfd_open(raw, PidfdFlags::NONBLOCK) {
            Ok(pidfd) => Ok(Some(Self { pid, pidfd: descriptor::watch(pidfd)? })),
            Err(Errno::SRCH) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Waits until the process has ended. Returns the exit status only if this agent started it.
    pub(super) async fn ended(&self) -> io::Result<Option<ExitStatus>> {
        // A pidfd becomes readable when the process ends.
        self.pidfd.readable().await?.retain_ready();
        match waitid(WaitId::PidFd(self.pidfd.get_ref().as_fd()), WaitIdOptions::EXITED) {
            Ok(status) => Ok(status.and_then(|status| {
                // Encoded as by wait(2).
                let code = status.exit_status().map(|code| code << 8);
                code.or(status.terminating_signal()).map(ExitStatus::from_raw)
            })),
            Err(Errno::CHILD) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn stop(&self) -> io::Result<()> {
        for signal in [Signal::TERM, Signal::KILL] {
            match pidfd_send_signal(self.pidfd.get_ref(), signal) {
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => return Err(error.into()),
            }
            if let Ok(ended) = timeout(STOP_TIMEOUT, self.ended()).await {
                return ended.map(drop);
            }
        }
        Err(io::Error::new(
            ErrorKind::TimedOut,
            format!("the process {} does not end after SIGKILL", self.pid),
        ))
    }
}
