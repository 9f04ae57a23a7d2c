//! Supervises the node's units: the container runtime and the kubelet.

mod backoff;
mod health_check;
mod hold;
mod log;
mod output;
mod pid_file;
mod process;
mod spec;
mod unit;
mod watchdog;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fs_err as fs;
use kayak_core::base::paths::{LOG_DIR, UNITS_DIR};
use kayak_core::node::{Status, Unit};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(crate) use backoff::Backoff;
pub(crate) use log::Log;

use crate::status::StatusStore;
use pid_file::PidFile;
use unit::Runner;

/// The directories for files about units.
#[derive(Debug, Clone)]
struct Directories {
    logs: PathBuf,
    /// For pid files and for the pipes to the logs. It does not survive a restart of the node.
    runtime: PathBuf,
}

impl Directories {
    fn of_node() -> Self {
        Self { logs: LOG_DIR.into(), runtime: UNITS_DIR.into() }
    }

    fn log(&self, unit: &Unit) -> PathBuf {
        self.logs.join(format!("{}.log", unit.name))
    }

    fn pid_file(&self, unit: &Unit) -> PidFile {
        PidFile::new(self.runtime.join(&unit.name))
    }

    fn pipe(&self, unit: &Unit) -> PathBuf {
        self.runtime.join(format!("{}.out", unit.name))
    }
}

/// Returns the names of the running units by process id.
pub(crate) fn running_units() -> io::Result<BTreeMap<u32, String>> {
    let mut units = BTreeMap::new();
    let entries = match fs::read_dir(UNITS_DIR) {
        // No agent has started a unit yet.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(units),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        // The directory also has pipes.
        if entry.file_type()?.is_file()
            && let Some((process, spec)) = PidFile::new(entry.path()).process()?
        {
            units.insert(process.pid(), spec.unit.name);
        }
    }
    Ok(units)
}

/// Stops a unit's process, which its supervisor starts again.
pub(crate) async fn restart(unit: &str) -> io::Result<()> {
    match PidFile::new(Path::new(UNITS_DIR).join(unit)).process()? {
        Some((process, _)) => process.stop().await,
        None => Ok(()), // the supervisor is about to start it
    }
}

/// Stops a unit until the returned value is dropped.
pub(crate) async fn hold(unit: &str) -> io::Result<hold::Hold> {
    let hold = hold::Hold::take(UNITS_DIR.as_ref(), unit)?;
    restart(unit).await?;
    Ok(hold)
}

struct Supervised {
    name: String,
    /// `None` stops the unit.
    desired: watch::Sender<Option<Unit>>,
    task: JoinHandle<()>,
}

impl Supervised {
    async fn stop(&mut self) {
        self.desired.send_replace(None);
        if let Err(error) = (&mut self.task).await {
            tracing::error!("the supervisor of `{}` failed: {error}", self.name);
        }
    }
}

pub(crate) struct Supervisor {
    status_store: StatusStore,
    units: Vec<Supervised>,
}

impl Supervisor {
    pub(crate) fn new(status_store: StatusStore) -> Self {
        Self { status_store, units: Vec::new() }
    }

    /// Stops units that are no longer configured, and starts the others in order, each when the one before it is ready.
    /// May be cancelled and called again with another configuration.
    pub(crate) async fn apply(&mut self, units: &[Unit]) {
        while let Some(at) = self.units.iter().rposition(|known| units.iter().all(|u| u.name != known.name)) {
            self.units[at].stop().await;
            self.status_store.no_unit(&self.units.remove(at).name);
        }
        // Otherwise the node would look ready between one unit and the next.
        for unit in units.iter().filter(|unit| self.units.iter().all(|known| known.name != unit.name)) {
            self.status_store.unit_not_ready(&unit.name, "it has not started yet");
        }
        for unit in units {
            match self.units.iter().find(|known| known.name == unit.name) {
                Some(known) => self.update(known, unit),
                None => self.units.push(start(unit, &self.status_store)),
            }
            let is_ready = |status: &Status| status.units.get(&unit.name).is_some_and(|unit| unit.ready);
            self.status_store.wait(is_ready).await;
        }
    }

    fn update(&self, known: &Supervised, unit: &Unit) {
        known.desired.send_if_modified(|desired| {
            let changed = desired.as_ref() != Some(unit);
            if changed {
                // Reported at once, so that the next unit waits for the restart.
                self.status_store.unit_not_ready(&unit.name, "its configuration changed");
                *desired = Some(unit.clone());
            }
            changed
        });
    }

    /// Stops all units in reverse order: while the runtime stops, a running kubelet would restart its containers.
    pub(crate) async fn stop(mut self) {
        while let Some(mut last) = self.units.pop() {
            last.stop().await;
        }
    }
}

fn start(unit: &Unit, status_store: &StatusStore) -> Supervised {
    let (sender, desired) = watch::channel(Some(unit.clone()));
    let runner = Runner::new(unit.name.clone(), desired, status_store.clone(), Directories::of_node());
    Supervised { name: unit.name.clone(), desired: sender, task: tokio::spawn(runner.run()) }
}
