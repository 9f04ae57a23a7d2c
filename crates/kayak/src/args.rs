//! Arguments that several commands share.

use std::time::Duration;

use camino::Utf8PathBuf;
use kayak_core::config::Counts;
use kayak_core::node::shutdown::StopMode;
use kayak_core::plan::{Named, PhaseId};

// clap would show doc comments of these structs as help of the commands.

#[derive(Default, clap::Args)]
pub struct ConfigArgs {
    /// The cluster's configuration; by default the one that the cluster was last brought up with
    ///
    /// `-` reads standard input.
    #[arg(short, long, value_name = "FILE")]
    pub config: Option<Utf8PathBuf>,

    /// How many nodes run the control plane; written into the configuration
    #[arg(long, value_name = "N")]
    pub controllers: Option<u32>,

    /// How many nodes run workloads only; written into the configuration
    #[arg(long, value_name = "N")]
    pub workers: Option<u32>,
}

impl ConfigArgs {
    pub fn with_counts(counts: Counts) -> Self {
        Self { config: None, controllers: counts.controllers, workers: counts.workers }
    }

    pub fn counts(&self) -> Counts {
        Counts { controllers: self.controllers, workers: self.workers }
    }
}

#[derive(Default, clap::Args)]
pub struct NamedArgs {
    /// Undo an edit: `deployment/coredns`, or a file of the assets; `plan` lists all edits
    #[arg(long, value_name = "NAME")]
    revert: Vec<String>,

    /// Delete an object that is no longer in the configuration; `plan` lists them
    #[arg(long, value_name = "NAME")]
    pub remove: Vec<String>,
}

impl NamedArgs {
    pub fn named(&self) -> Named {
        let [revert, remove] = [&self.revert, &self.remove].map(|names| names.iter().cloned().collect());
        Named { revert, remove, ..Named::default() }
    }
}

#[derive(clap::Args)]
pub struct RunArgs {
    /// Stop after this phase (see `kayak phases`)
    #[arg(long, value_name = "PHASE", value_parser = phase)]
    pub until: Option<PhaseId>,

    /// Explain each phase, and wait for the return key after it
    #[arg(long)]
    pub step: bool,

    /// How long to wait for each condition of the next phase after the cluster's last progress; longer by default on a slow processor
    #[arg(long, alias = "patience", default_value_t = 180 * u64::from(kayak_system::pace::slowness().min(4)), value_name = "SECONDS")]
    timeout: u64,

    /// Continue in spite of these errors of `kayak preflight`
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    pub ignore_preflight: Vec<String>,
}

#[derive(clap::Args)]
pub struct StopArgs {
    /// Do not wait for pods: skip their preStop hooks and grace periods
    ///
    /// Otherwise applications get their grace periods, up to 2 minutes. DaemonSets follow, with up to 30 seconds.
    #[arg(long)]
    now: bool,
}

impl StopArgs {
    pub fn mode(&self) -> StopMode {
        if self.now { StopMode::Now } else { StopMode::Graceful }
    }
}

/// Clocks overflow when the largest number of seconds is added.
const LONGEST_TIMEOUT: Duration = Duration::from_hours(24 * 365);

impl RunArgs {
    pub fn with_timeout(seconds: u64) -> Self {
        Self { until: None, step: false, timeout: seconds, ignore_preflight: Vec::new() }
    }

    /// The options that also apply to a command which this one runs.
    pub fn inherited(&self) -> String {
        let ignored = self.ignore_preflight.iter().map(|check| format!(" --ignore-preflight={check}"));
        ignored.fold(format!(" --timeout={}", self.timeout), |all, one| all + &one)
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout).min(LONGEST_TIMEOUT)
    }
}

fn phase(name: &str) -> Result<PhaseId, String> {
    let names: Vec<&str> = PhaseId::ALL.iter().map(Into::into).collect();
    name.parse().map_err(|_| format!("one of {}", names.join(", ")))
}

pub fn lifetime(text: &str) -> Result<time::Duration, String> {
    Ok(time::Duration::seconds(kayak_core::base::duration::seconds(text)?))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn long_timeouts_do_not_overflow() {
        assert_eq!(RunArgs::with_timeout(180).timeout(), Duration::from_mins(3));
        assert!(Instant::now().checked_add(RunArgs::with_timeout(u64::MAX).timeout()).is_some());
    }

    #[test]
    fn lifetimes_are_parsed_with_their_unit() {
        assert_eq!(lifetime("30d"), Ok(time::Duration::days(30)));
        assert_eq!(lifetime("12h"), Ok(time::Duration::hours(12)));
        assert_eq!(lifetime("1s"), Ok(time::Duration::SECOND));
        for invalid in ["", "30", "d", "0d", "-1d", "1w", "1dd", "99999999999999999d", "9999999999d"] {
            assert!(lifetime(invalid).is_err(), "{invalid}");
        }
    }
}
