//! Decides when a control-plane checkpoint is made, started and stopped. Time and observations are arguments, so that
//! tests can simulate them.
//!
//! ```text
//!          healthy                 missing on all nodes
//!  Empty ───── Keep ─────▶ Kept ─────────── Place ───────────▶ Active
//!                           ▲                                    │ Retry: another generation
//!                           └── Withdraw: its successor serves ──┘
//! ```
//!
//! Unknown observations cause no action. A checkpoint stops only when its successor serves, never after some time.
//! Time only decides when one starts; a superfluous one does no damage.

use std::time::Duration;

/// When a component counts as missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The API server: when no API answers.
    Api,
    /// Leader-elected components: when an API answers and there is no leader.
    Leader,
}

/// The checkpoint of a component on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// There is no valid generation.
    Empty,
    /// There is a generation.
    Kept,
    /// The kubelet has the manifest of a generation.
    Active,
}

/// The component's own instance on this node, which is not the checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Own {
    /// The container runtime does not answer.
    Unknown,
    /// No instance runs, and none is expected.
    Missing,
    /// An instance runs but does not serve, or the API assigned one to this node.
    Starting,
    /// `kept`: there is a generation of this instance.
    Serving { kept: bool },
}

/// The component on other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remote {
    Unknown,
    Missing,
    Serves,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    pub own: Own,
    pub checkpoint_serves: bool,
    pub remote: Remote,
    /// Whether the component's dependency works: for an API server, a majority of etcd.
    pub can_start: bool,
}

/// How long two conditions have held.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lasting {
    /// No instance serves on any node.
    pub missed: Duration,
    /// The own instance serves.
    pub steady: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Wait,
    /// Make a generation of the own instance.
    Keep,
    /// Give the manifest to the kubelet.
    Place,
    /// Try again, because the checkpoint does not serve: with another generation, if there is one.
    Retry,
    /// Remove the manifest.
    Withdraw,
}

/// How long an instance serves before it counts as healthy.
const STEADY: Duration = Duration::from_secs(3);
/// The timeout if no instance is expected.
const MISSING: Duration = Duration::from_secs(3);
/// The timeout for a starting API server, longer than a start on a busy machine.
const STARTING: Duration = Duration::from_secs(10);
/// The timeout for leader-elected components: their kubelet learns of them from the API first.
const STARTING_BY_API: Duration = Duration::from_secs(25);
/// The timeout if the dependency does not work. The checkpoint then waits for it.
const WITHOUT_DEPENDENCY: Duration = Duration::from_mins(1);
/// How long a checkpoint may take to serve.
const RETRY: Duration = Duration::from_mins(1);

pub fn decide(need: Need, state: State, seen: &Seen, lasting: &Lasting) -> Action {
    match (state, seen.own) {
        (_, Own::Serving { kept: false }) if lasting.steady >= STEADY => Action::Keep,
        (State::Active, Own::Serving { kept: true }) if lasting.steady >= STEADY => Action::Withdraw,
        (State::Empty, _) | (_, Own::Unknown | Own::Serving { .. }) => Action::Wait,
        (State::Kept, Own::Missing | Own::Starting) => decide_kept(need, *seen, lasting),
        (State::Active, Own::Missing | Own::Starting) => decide_active(need, *seen, lasting),
    }
}

fn decide_kept(need: Need, seen: Seen, lasting: &Lasting) -> Action {
    let timeout = match (seen.can_start, seen.own, need) {
        (false, ..) => WITHOUT_DEPENDENCY,
        (true, Own::Missing, _) => MISSING,
        (true, _, Need::Api) => STARTING,
        (true, _, Need::Leader) => STARTING_BY_API,
    };
    let is_missing = seen.remote == Remote::Missing && !seen.checkpoint_serves;
    if is_missing && lasting.missed >= timeout { Action::Place } else { Action::Wait }
}

fn decide_active(need: Need, seen: Seen, lasting: &Lasting) -> Action {
    match (need, seen.remote) {
        // A leader on another node cannot be this checkpoint.
        (Need::Leader, Remote::Serves) => Action::Withdraw,
        (_, Remote::Missing) if !seen.checkpoint_serves && seen.can_start && lasting.missed >= RETRY => {
            Action::Retry
        }
        // Each controller needs its own API server, so one on another node is no successor.
        (Need::Api | Need::Leader, _) => Action::Wait,
    }
}

/// Whether the manifest must exist before the kubelet starts at boot. A kubelet without an API removes no pod that it
/// has started.
///
/// Leader-elected components are decided on once there is an API. Usually the kubelet then restarts the previous
/// instance.
pub fn is_placed_at_boot(need: Need, state: State) -> bool {
    need == Need::Api && state != State::Empty
}

/// Since when a condition holds, by a monotonic clock.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Since(Option<Duration>);

impl Since {
    /// Returns how long the condition has held. `None` is an unknown observation, which changes nothing.
    pub(super) fn see(&mut self, holds: Option<bool>, now: Duration) -> Duration {
        if let Some(holds) = holds {
            self.0 = holds.then(|| self.0.unwrap_or(now));
        }
        self.0.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}

/// Measures [`Lasting`].
#[derive(Debug, Clone, Default)]
pub struct Memory {
    missed: Since,
    steady: Since,
    lacked_dependency: bool,
}

impl Memory {
    /// `now` is the time of a monotonic clock.
    pub fn see(&mut self, seen: &Seen, now: Duration) -> Lasting {
        // An API server needs a moment to notice that etcd is back.
        let lacked_dependency = std::mem::replace(&mut self.lacked_dependency, !seen.can_start);
        if lacked_dependency && seen.can_start && seen.own == Own::Starting {
            self.reset();
        }
        let own = (seen.own != Own::Unknown).then_some(matches!(seen.own, Own::Serving { .. }));
        let is_missed = if own == Some(true) || seen.checkpoint_serves || seen.remote == Remote::Serves {
            Some(false)
        } else {
            (own.is_some() && seen.remote == Remote::Missing).then_some(true)
        };
        Lasting { missed: self.missed.see(is_missed, now), steady: self.steady.see(own, now) }
    }

    /// Restarts the timeout after the checkpoint was started or tried again.
    pub fn reset(&mut self) {
        self.missed = Since::default();
    }
}

/// Finds out whether a lease's holder lives: it does while its renewals are observed. The times in the lease are
/// useless, as they come from another machine's clock.
#[derive(Debug, Clone, Default)]
pub struct LeaseMemory {
    /// The last holder and renewal, and when they were first seen.
    last: Option<(String, Duration)>,
    /// Whether a renewal was observed.
    renewed: bool,
}

/// The longest pause between renewals. A holder tries every second, and gives up after ten.
const RENEWAL: Duration = Duration::from_secs(12);
/// The longest time until the first observed renewal.
const FIRST_RENEWAL: Duration = Duration::from_secs(4);

impl LeaseMemory {
    /// Returns whether a leader lives on another node than `node`. `renewal` is the lease's renewal time in any
    /// format.
    pub fn see(&mut self, node: &str, holder: Option<&str>, renewal: &str, now: Duration) -> Remote {
        let Some(holder) = holder.filter(|holder| !holder.is_empty()) else {
            *self = Self::default();
            return Remote::Missing;
        };
        let current = format!("{holder} {renewal}");
        match &self.last {
            Some((last, _)) if *last == current => {}
            last => {
                self.renewed = last.is_some();
                self.last = Some((current, now));
            }
        }
        let since = self.last.as_ref().map_or(now, |(_, since)| *since);
        let timeout = if self.renewed { RENEWAL } else { FIRST_RENEWAL };
        // Holders are called HOST_UUID.
        let is_here = holder.split_once('_').is_some_and(|(host, _)| host == node);
        if now.saturating_sub(since) >= timeout || (self.renewed && is_here) {
            Remote::Missing
        } else if self.renewed {
            Remote::Serves
        } else {
            Remote::Unknown
        }
    }
}

#[cfg(test)]
mod tests;
