//! Decides when a user pod's checkpoint is made, started, stopped and deleted. Time and observations are arguments,
//! so that tests can simulate them.
//!
//! ```text
//!          healthy                 no API, and the pod does not run
//!  Empty ───── Keep ─────▶ Kept ─────────── Place ───────────▶ Active
//!    ▲                      │ ▲                                  │
//!    │                      │ └────── Withdraw: the pod runs ────┤
//!    └──────────────────────┴── Forget: the pod is deleted ──────┘
//! ```
//!
//! While there is an API, it decides which pods run. A checkpoint runs only without an API, and stops as soon as the
//! pod itself starts. Only a fresh answer of the API proves that a pod is deleted.

use std::time::Duration;

use super::super::state::Since;
pub use super::super::state::State;

/// The pod itself on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Own {
    /// The container runtime does not answer.
    Unknown,
    /// No container runs, and none was seen to start.
    Missing,
    /// A container was seen to start, so the kubelet knows the pod, but not all containers run.
    Started,
    /// All containers run.
    Running {
        /// Whether the API calls the pod ready, with the containers that run.
        healthy: bool,
        /// Whether there is a generation of this pod.
        kept: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Unknown,
    /// No API server answers on any controller.
    Down,
    Serves,
}

/// What the API currently says about the pod. Cached answers do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Binding {
    Unknown,
    /// The pod belongs to this node and has the annotation.
    Bound,
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    pub own: Own,
    pub api: Api,
    pub binding: Binding,
}

/// How long three conditions have held.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lasting {
    /// There is no API, and the pod does not run.
    pub missed: Duration,
    pub running: Duration,
    pub healthy: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Wait,
    /// Make a generation of the pod.
    Keep,
    /// Give the manifest to the kubelet.
    Place,
    /// Remove the manifest.
    Withdraw,
    /// Remove the manifest and all generations.
    Forget,
}

/// How long a pod must be healthy before it is kept: longer than pods that fail soon after their start.
const HEALTHY: Duration = Duration::from_secs(10);
/// How long a pod must run before its checkpoint stops.
const RUNNING: Duration = Duration::from_secs(3);
/// How long the API must be down: longer than a control plane's start after a power loss.
const MISSING: Duration = Duration::from_secs(15);
/// How long a pod that the kubelet knows must be down: longer than the kubelet's pause between two starts, five
/// minutes.
const STARTED: Duration = Duration::from_mins(6);

pub fn decide(state: State, seen: &Seen, lasting: &Lasting) -> Action {
    let is_missed = |timeout| seen.api == Api::Down && lasting.missed >= timeout;
    match (state, seen.binding, seen.own) {
        (State::Kept | State::Active, Binding::Gone, _) => Action::Forget,
        (State::Active, _, Own::Running { .. }) if lasting.running >= RUNNING => Action::Withdraw,
        // The checkpoint may prevent the pod's start.
        (State::Active, Binding::Bound, Own::Started) => Action::Withdraw,
        (State::Empty | State::Kept, Binding::Bound, Own::Running { healthy: true, kept: false })
            if lasting.healthy >= HEALTHY =>
        {
            Action::Keep
        }
        (State::Kept, Binding::Unknown, Own::Missing) if is_missed(MISSING) => Action::Place,
        (State::Kept, Binding::Unknown, Own::Started) if is_missed(STARTED) => Action::Place,
        _ => Action::Wait,
    }
}

/// Measures [`Lasting`].
#[derive(Debug, Clone, Default)]
pub struct Memory {
    missed: Since,
    running: Since,
    healthy: Since,
}

impl Memory {
    /// `now` is the time of a monotonic clock. Unknown observations change nothing.
    pub fn see(&mut self, seen: &Seen, now: Duration) -> Lasting {
        let (runs, is_healthy) = match seen.own {
            Own::Unknown => (None, None),
            Own::Missing | Own::Started => (Some(false), Some(false)),
            Own::Running { healthy, .. } => (Some(true), Some(healthy)),
        };
        let is_missed = match (seen.api, runs) {
            (Api::Serves, _) | (_, Some(true)) => Some(false),
            (Api::Down, Some(false)) => Some(true),
            (Api::Unknown, _) | (_, None) => None,
        };
        Lasting {
            missed: self.missed.see(is_missed, now),
            running: self.running.see(runs, now),
            healthy: self.healthy.see(is_healthy, now),
        }
    }
}

#[cfg(test)]
mod tests;
