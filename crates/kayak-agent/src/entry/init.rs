//! The first process of a node: restarts the agent, reaps orphans, and ends all processes when the node stops.
//!
//! It is a separate small process, so that the node and its pods survive crashes and updates of the agent.

use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kayak_core::base::paths::{BINARY, LOG_DIR};
use kayak_system::pace;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait as wait_any};
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};

use crate::node::supervise::{Backoff, Log};

/// For the agent to stop its units.
const AGENT_STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// For the pods' processes to end after that, before SIGKILL.
const POD_STOP_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// At the end init kills all processes: started by hand, it would kill those of the machine.
    #[error("init must be the first process of a node, not process {0}")]
    NotFirst(i32),
    #[error("failed to listen to signals")]
    Signals(#[source] io::Error),
    #[error("failed to wait for children")]
    Wait(#[source] rustix::io::Errno),
}

/// Runs kayak with `agent_args` until SIGTERM or SIGINT, then ends all processes of the node.
pub fn run(agent_args: &[String]) -> Result<(), InitError> {
    if getpid() != Pid::INIT {
        return Err(InitError::NotFirst(getpid().as_raw_nonzero().get()));
    }
    let mut signals = Signals::listen().map_err(InitError::Signals)?;
    supervise_agent(agent_args, &mut signals)?;
    end_all_processes(&mut signals)
}

struct Signals {
    /// Becomes readable at SIGCHLD, SIGTERM and SIGINT.
    wake: UnixStream,
    /// Whether SIGTERM or SIGINT came.
    stop: Arc<AtomicBool>,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        let (wake, notify) = UnixStream::pair()?;
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [SIGTERM, SIGINT, SIGCHLD] {
            // The flag first, so that it is set when the pipe becomes readable.
            if signal != SIGCHLD {
                signal_hook::flag::register(signal, Arc::clone(&stop))?;
            }
            signal_hook::low_level::pipe::register(signal, notify.try_clone()?)?;
        }
        Ok(Self { wake, stop })
    }

    fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    /// Waits for a signal, at most until `until`.
    fn wait(&mut self, until: Option<Instant>) -> Result<(), InitError> {
        let timeout = until.map(|until| {
            let left = until.saturating_duration_since(Instant::now());
            left.max(Duration::from_millis(1)) // `set_read_timeout` refuses zero
        });
        self.wake.set_read_timeout(timeout).map_err(InitError::Signals)?;
        match self.wake.read(&mut [0; 64]) {
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                Err(InitError::Signals(error))
            }
            _ => Ok(()),
        }
    }
}

/// Returns when the node stops, and the agent has ended or its timeout is over.
fn supervise_agent(args: &[String], signals: &mut Signals) -> Result<(), InitError> {
    let mut backoff = Backoff::default();
    let mut agent: Option<(Child, Instant)> = None;
    let mut start_at = Instant::now();
    let mut give_up_at = None;
    loop {
        let (ended, _) = reap(agent.as_ref().map(|(child, _)| child.id()))?;
        if ended && let Some((_, started)) = agent.take() {
            start_at = Instant::now() + backoff.pause_after(started.elapsed());
            if !signals.is_stopping() {
                tracing::warn!("restarting the agent, which has ended");
            }
        }
        if signals.is_stopping() {
            let Some((child, _)) = &agent else {
                return Ok(());
            };
            match give_up_at {
                None => {
                    terminate(child);
                    give_up_at = Some(Instant::now() + pace::scaled(AGENT_STOP_TIMEOUT));
                }
                Some(at) if Instant::now() >= at => return Ok(()),
                Some(_) => {}
            }
        } else if agent.is_none() && Instant::now() >= start_at {
            match start_agent(args) {
                Ok(child) => agent = Some((child, Instant::now())),
                Err(error) => {
                    tracing::error!("failed to start the agent: {error}");
                    start_at = Instant::now() + backoff.pause_after(Duration::ZERO);
                }
            }
        }
        signals.wait(give_up_at.or(agent.is_none().then_some(start_at)))?;
    }
}

fn start_agent(args: &[String]) -> io::Result<Child> {
    fs_err::create_dir_all(LOG_DIR)?;
    let log = Log::open(Path::new(LOG_DIR).join("agent.log"))?.into_file()?;
    Command::new(BINARY).args(args).stdout(log.try_clone()?).stderr(log).spawn()
}

fn terminate(agent: &Child) {
    let pid = i32::try_from(agent.id()).ok().and_then(Pid::from_raw);
    if let Some(pid) = pid
        && let Err(error) = kill_process(pid, Signal::TERM)
    {
        tracing::warn!("failed to signal the agent: {error}");
    }
}

/// Reaps all children that have ended. Returns whether the process `watched` was one of them, and whether any child is left.
fn reap(watched: Option<u32>) -> Result<(bool, bool), InitError> {
    let mut seen = false;
    loop {
        match wait_any(WaitOptions::NOHANG) {
            Ok(Some((pid, _))) => {
                let pid = u32::try_from(pid.as_raw_nonzero().get()).ok();
                seen |= pid.is_some() && pid == watched;
            }
            Ok(None) => return Ok((seen, true)),
            Err(rustix::io::Errno::CHILD) => return Ok((seen, false)),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(InitError::Wait(error)),
        }
    }
}

/// Sends SIGTERM to all processes, and SIGKILL later. The end of init would kill them at once, before databases could write
/// their data.
fn end_all_processes(signals: &mut Signals) -> Result<(), InitError> {
    signal_all(Signal::TERM);
    let deadline = Instant::now() + pace::scaled(POD_STOP_TIMEOUT);
    while reap(None)?.1 && Instant::now() < deadline {
        signals.wait(Some(deadline))?;
    }
    signal_all(Signal::KILL);
    Ok(())
}

/// Signals all processes but the first one, which is this (kill(2)).
fn signal_all(signal: Signal) {
    match kill_process_group(Pid::INIT, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => {}
        Err(error) => tracing::warn!("failed to signal the node's processes: {error}"),
    }
}
