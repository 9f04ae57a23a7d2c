//! Runs one unit: starts it, checks its health, and restarts it.

use std::io;
use std::process::ExitStatus;
use std::time::Instant;

use fs_err as fs;
use kayak_core::base::names::{CONTAINERD, KUBELET};
use kayak_core::node::{Unit, UnitStatus};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::backoff::Backoff;
use super::health_check::HealthCheck;
use super::log::Log;
use super::output::Output;
use super::pid_file::PidFile;
use super::process::Process;
use super::spec::{Change, Spec, SpecWatch, desired};
use super::watchdog::Watchdog;
use super::{Directories, hold};
use crate::node::databases::Databases;
use crate::node::kubelet_state;
use crate::status::StatusStore;
use crate::system::{starvation, tail};

/// How many lines of the log the status has after the unit ended.
const LOG_LINES: usize = 20;

enum End {
    /// The unit is no longer configured, or the agent stops.
    Stopped,
    /// It was stopped to start with another configuration, for this reason.
    Outdated(String),
    /// It was stopped since its health check failed for too long.
    Hung(String),
    /// Without an exit status if another agent started the process.
    Exited(Option<ExitStatus>),
}

pub(super) struct Runner {
    name: String,
    desired: watch::Receiver<Option<Unit>>,
    status_store: StatusStore,
    directories: Directories,
    status: UnitStatus,
}

impl Runner {
    pub(super) fn new(
        name: String,
        desired: watch::Receiver<Option<Unit>>,
        status_store: StatusStore,
        directories: Directories,
    ) -> Self {
        Self { name, desired, status_store, directories, status: UnitStatus::default() }
    }

    /// Runs the unit until it is no longer desired.
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::default();
        while let Some(unit) = desired(&mut self.desired) {
            // `run_once` reports a directory that cannot be used.
            if hold::is_held(&self.directories.runtime, &self.name).unwrap_or(false) {
                self.report(Some("the node is stopping"));
                let _elapsed_or_changed = timeout(hold::POLL, self.desired.changed()).await;
                continue;
            }
            self.report(Some("it is starting"));
            let started = Instant::now();
            let end = match self.run_once(&unit).await {
                Ok(End::Stopped) => continue,
                Ok(End::Outdated(reason)) => {
                    tracing::info!(unit = self.name, "restarting: {reason}");
                    self.status.restarts += 1;
                    self.status.last_end = Some(format!("it was stopped: {reason}"));
                    continue;
                }
                Ok(End::Hung(reason)) => self.with_log(&unit, &format!("it was stopped: {reason}")),
                Ok(End::Exited(Some(status))) => self.with_log(&unit, &format!("it ended with {status}")),
                Ok(End::Exited(None)) => self.with_log(&unit, "it ended"),
                Err(error) => error.to_string(),
            };
            let pause = backoff.pause_after(started.elapsed());
            tracing::warn!(unit = self.name, "{end}\nrestarting in {pause:?}");
            self.status.restarts += 1;
            self.status.last_end = Some(end);
            self.report(Some("it is restarting"));
            let _elapsed_or_changed = timeout(pause, self.desired.changed()).await;
        }
        self.report(Some("it is stopped"));
    }

    fn report(&self, reason: Option<&str>) {
        let reason = reason.map(str::to_owned);
        self.status_store
            .unit(&self.name, &UnitStatus { ready: reason.is_none(), reason, ..self.status.clone() });
    }

    /// Returns when the process has ended and its log is complete.
    async fn run_once(&self, unit: &Unit) -> io::Result<End> {
        fs::create_dir_all(&self.directories.runtime)?;
        let log = Log::open(self.directories.log(unit))?;
        let mut output = Output::open(self.directories.pipe(unit), log)?;
        let end = tokio::select! {
            end = self.run_process(unit) => end,
            never = output.copy() => match never {},
        };
        output.finish()?;
        end
    }

    async fn run_process(&self, unit: &Unit) -> io::Result<End> {
        // Watches the files before it reads them, so that it misses no change.
        let mut watch = SpecWatch::new(self.desired.clone(), unit)?;
        let spec = Spec::of(unit)?;
        let pid_file = self.directories.pid_file(unit);
        let process = if let Some(process) = self.find_running(&pid_file, &spec).await? {
            process
        } else {
            if unit.name == CONTAINERD {
                Databases::of_node().repair(self.status.last_end.as_deref())?;
            }
            if unit.name == KUBELET {
                kubelet_state::remove_damaged(kubelet_state::DIRECTORY.as_ref())?;
            }
            Process::spawn(unit, Output::writer(&self.directories.pipe(unit))?)?
        };
        pid_file.write(&process, &spec)?;
        let end = self.supervise(&process, &spec, &mut watch).await?;
        pid_file.remove()?;
        Ok(end)
    }

    /// Returns the process that an earlier agent started with the same spec. Stops one that has another spec.
    async fn find_running(&self, pid_file: &PidFile, spec: &Spec) -> io::Result<Option<Process>> {
        let Some((process, running)) = pid_file.process()? else { return Ok(None) };
        let pid = process.pid();
        let Some(reason) = running.restart_reason(spec) else {
            tracing::info!(unit = self.name, pid, "it is already running");
            return Ok(Some(process));
        };
        tracing::info!(unit = self.name, pid, "restarting: {reason}");
        process.stop().await?;
        Ok(None)
    }

    /// Waits until the process has ended, by itself or because it must be stopped.
    async fn supervise(&self, process: &Process, spec: &Spec, watch: &mut SpecWatch) -> io::Result<End> {
        loop {
            let change = tokio::select! {
                status = process.ended() => return status.map(End::Exited),
                reason = self.check_health(&spec.unit, process) => {
                    process.stop().await?;
                    return Ok(End::Hung(reason));
                }
                change = watch.changed(spec) => change?,
            };
            if let Change::Restart(reason) = &change {
                self.report(Some(reason));
                tokio::select! {
                    status = process.ended() => return status.map(End::Exited),
                    settled = watch.settled() => settled?,
                }
            }
            let end = match watch.change(spec)? {
                Change::None => continue,
                Change::Restart(reason) => End::Outdated(reason),
                Change::Stop => End::Stopped,
            };
            process.stop().await?;
            return Ok(end);
        }
    }

    /// Reports whether the unit is ready. Returns the reason when it was unhealthy for too long.
    async fn check_health(&self, unit: &Unit, process: &Process) -> String {
        let Some(health) = unit.health.clone() else {
            self.report(None);
            return std::future::pending().await;
        };
        let mut health_check = HealthCheck::new(health);
        let mut watchdog = Watchdog::new(Instant::now());
        loop {
            let verdict = watchdog.judge(health_check.run().await, Instant::now());
            self.report(verdict.reason.as_deref());
            if let (true, Some(reason)) = (verdict.hangs, verdict.reason)
                && !starvation::is_starved(process.pid(), watchdog.unhealthy_since()).await
            {
                return reason;
            }
            sleep(verdict.interval).await;
        }
    }

    fn with_log(&self, unit: &Unit, end: &str) -> String {
        match tail::why_it_ended(&self.directories.log(unit), LOG_LINES) {
            Ok(lines) => format!("{end}; its log says:\n{}", lines.join("\n")),
            Err(error) => format!("{end}; its log is unreadable: {error}"),
        }
    }
}

#[cfg(test)]
mod tests;
