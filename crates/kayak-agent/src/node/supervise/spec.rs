//! What a unit was started with, and whether it must restart to run with something else.

use std::io;
use std::time::{Duration, SystemTime};

use kayak_core::node::Unit;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::system::content::{self, Digests};

/// Files that belong together are written one after another: they are complete after this time without a change.
const SETTLED_AFTER: Duration = Duration::from_millis(500);
const SETTLED_AT_LATEST: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spec {
    pub(super) unit: Unit,
    files: Digests,
    /// When the program was written.
    #[serde(default)]
    program: Option<SystemTime>,
}

impl Spec {
    pub(super) fn of(unit: &Unit) -> io::Result<Self> {
        // Starting a missing program fails with a better message.
        let program = unit.command.first().and_then(|path| std::fs::metadata(path).ok()?.modified().ok());
        Ok(Self { unit: unit.clone(), files: content::digests(&unit.files)?, program })
    }

    /// Returns why a unit with this spec must restart to run with the `new` one. A removed file is no reason: the unit has
    /// read it already, and could not start without it.
    pub(super) fn restart_reason(&self, new: &Self) -> Option<String> {
        if self.unit != new.unit {
            return Some("its configuration changed".into());
        }
        if self.program.zip(new.program).is_some_and(|(old, new)| old != new) {
            return Some("its program was replaced".into());
        }
        let is_changed = |(file, digest): &(&String, &Option<String>)| {
            digest.is_some() && self.files.get(*file) != Some(*digest)
        };
        let changed: Vec<_> =
            new.files.iter().filter(is_changed).map(|(file, _)| format!("`{file}`")).collect();
        (!changed.is_empty()).then(|| format!("{} changed", changed.join(", ")))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    None,
    /// With the reason.
    Restart(String),
    Stop,
}

/// Watches the desired unit and the files that it reads.
pub(super) struct SpecWatch {
    desired: watch::Receiver<Option<Unit>>,
    files: content::Watch,
}

impl SpecWatch {
    pub(super) fn new(desired: watch::Receiver<Option<Unit>>, unit: &Unit) -> io::Result<Self> {
        Ok(Self { desired, files: content::Watch::new(&unit.files)? })
    }

    /// Waits until a unit that runs with this spec must restart or stop.
    pub(super) async fn changed(&mut self, running: &Spec) -> io::Result<Change> {
        loop {
            match self.change(running)? {
                Change::None => self.event().await?,
                change @ (Change::Restart(_) | Change::Stop) => return Ok(change),
            }
        }
    }

    pub(super) fn change(&mut self, running: &Spec) -> io::Result<Change> {
        let Some(unit) = desired(&mut self.desired) else { return Ok(Change::Stop) };
        Ok(running.restart_reason(&Spec::of(&unit)?).map_or(Change::None, Change::Restart))
    }

    /// Waits until the files are complete.
    pub(super) async fn settled(&mut self) -> io::Result<()> {
        let start = Instant::now();
        while start.elapsed() < SETTLED_AT_LATEST
            && let Ok(event) = timeout(SETTLED_AFTER, self.event()).await
        {
            event?;
            if desired(&mut self.desired).is_none() {
                return Ok(());
            }
        }
        Ok(())
    }

    async fn event(&mut self) -> io::Result<()> {
        tokio::select! {
            // An error means that the sender is gone; `change` returns `Stop` then.
            _changed = self.desired.changed() => Ok(()),
            event = self.files.event() => event,
        }
    }
}

/// Returns `None` if the unit should stop, also if the sender is gone.
pub(super) fn desired(desired: &mut watch::Receiver<Option<Unit>>) -> Option<Unit> {
    desired.has_changed().ok()?;
    desired.borrow_and_update().clone()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn shell(script: &str) -> Spec {
        let command = ["/bin/sh", "-c", &format!("exec {script}")].map(str::to_owned).into();
        let unit = Unit { name: "unit".into(), command, env: [].into(), health: None, files: vec![] };
        Spec::of(&unit).unwrap()
    }

    #[test]
    fn only_changed_commands_and_files_need_a_restart() {
        let with = |files: &[(&str, Option<&str>)]| Spec {
            files: files.iter().map(|(file, digest)| ((*file).into(), digest.map(Into::into))).collect(),
            ..shell("true")
        };
        let reason =
            |old: &[(&str, Option<&str>)], new: &[(&str, Option<&str>)]| with(old).restart_reason(&with(new));
        assert_eq!(reason(&[("a", Some("1"))], &[("a", Some("1"))]), None);
        assert_eq!(reason(&[("a", Some("1"))], &[("a", None)]), None);
        assert_eq!(reason(&[("a", Some("1"))], &[]), None);
        let changed = reason(&[("a", Some("1")), ("b", None)], &[("a", Some("2")), ("b", Some("1"))]);
        assert_eq!(changed.unwrap(), "`a`, `b` changed");
        let older = Spec { program: Some(SystemTime::UNIX_EPOCH), ..shell("true") };
        assert_eq!(older.restart_reason(&shell("true")).unwrap(), "its program was replaced");
        assert_eq!(shell("true").restart_reason(&shell("false")).unwrap(), "its configuration changed");
    }
}
