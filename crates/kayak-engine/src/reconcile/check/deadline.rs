//! When a wait gives up. A slow machine gets more time as long as the cluster reaches states that it has not had before.

use std::collections::BTreeSet;
use std::time::Duration;

use kayak_core::node::Status;
use tokio::time::Instant;

/// After this many timeouts a wait ends in spite of progress: a message may be different each time.
const MOST_TIMEOUTS: u32 = 10;

pub(super) struct Deadline {
    timeout: Duration,
    at: Instant,
    latest: Instant,
    seen: BTreeSet<String>,
}

impl Deadline {
    pub(super) fn after_last_progress(now: Instant, timeout: Duration) -> Self {
        Self { latest: now + timeout * MOST_TIMEOUTS, ..Self::fixed(now, timeout) }
    }

    pub(super) fn fixed(now: Instant, timeout: Duration) -> Self {
        Self { timeout, at: now + timeout, latest: now + timeout, seen: BTreeSet::new() }
    }

    pub(super) fn at(&self) -> Instant {
        self.at
    }

    /// Starts the timeout again if one of the states is new. A crash loop only repeats its states.
    pub(super) fn observe(&mut self, now: Instant, states: impl IntoIterator<Item = String>) {
        let known = self.seen.len();
        self.seen.extend(states.into_iter().map(|state| without_long_numbers(&state)));
        if self.seen.len() > known {
            self.at = self.latest.min(now + self.timeout);
        }
    }
}

/// Ports, times and process ids change without progress. Single digits count replicas.
fn without_long_numbers(text: &str) -> String {
    let characters: Vec<_> = text.chars().collect();
    let runs = characters.chunk_by(|one, next| one.is_ascii_digit() && next.is_ascii_digit());
    runs.filter(|run| run.len() == 1).flatten().collect()
}

/// Lists how far the parts of a node have started. An API server names the checks that still fail.
pub(super) fn states(node: &str, status: &Status) -> Vec<String> {
    let units = status.units.iter().map(|(name, unit)| format!("{name} {}", unit.ready));
    let instances = status.frontends.values().flatten().map(|it| format!("{} {:?}", it.pod, it.reason));
    let etcd = status.etcd.iter().map(|member| format!("etcd {} {}", member.healthy, member.learner));
    let network = status.pod_cidrs.first().map(|_| "pod range".to_owned());
    units.chain(instances).chain(etcd).chain(network).map(|state| format!("{node} {state}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns the second of the deadline after states were observed at these seconds.
    fn expiry(new: fn(Instant, Duration) -> Deadline, states: &[(u64, impl ToString)]) -> u64 {
        let start = Instant::now();
        let mut deadline = new(start, TIMEOUT);
        for (second, state) in states {
            deadline.observe(start + Duration::from_secs(*second), [state.to_string()]);
        }
        (deadline.at() - start).as_secs()
    }

    #[test]
    fn timeout_counts_from_the_last_new_state() {
        let rollout = [(0, "0 of 2 ready"), (9, "1 of 2 ready")];
        assert_eq!(expiry(Deadline::after_last_progress, &rollout), 19);
        assert_eq!(expiry(Deadline::fixed, &rollout), 10);
    }

    #[test]
    fn crash_loop_is_no_progress() {
        let states = [(0, "starts"), (2, "process 310 ended"), (4, "starts"), (6, "process 388 ended")];
        assert_eq!(expiry(Deadline::after_last_progress, &states), 12);
    }

    #[test]
    fn endless_new_states_end_after_ten_timeouts() {
        let states: Vec<_> = (0..).step_by(5).zip('a'..='z').collect();
        assert_eq!(expiry(Deadline::after_last_progress, &states), 100);
    }
}
