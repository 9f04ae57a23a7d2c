//! When a part of the agent tries again after a failure, and how it reports the failure.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::node::Status;
use tokio::time::{Instant, timeout};

use crate::status::StatusStore;

const SHORTEST: Duration = Duration::from_millis(200);
const LONGEST: Duration = Duration::from_secs(5);
/// Shorter failures are usual while a control plane starts or ends, and are not logged as warnings.
const LASTING: Duration = Duration::from_secs(30);

/// Repeats work that ends only when it fails. Meanwhile the node's status has `consequence` with the reason; the work resolves
/// `subject` when it succeeds again.
pub(crate) async fn keep<E: Error, F: Future<Output = Result<Infallible, E>>>(
    status_store: &StatusStore,
    subject: &str,
    consequence: &str,
    mut work: impl FnMut() -> F,
) {
    let mut retry = Retry::new(status_store);
    loop {
        let sentence = match work().await {
            Err(error) => format!("{consequence}: {}.", chain(&error)),
        };
        retry.report(subject, &sentence);
        retry.pause().await;
    }
}

/// A pause is an eighth of the time since the failures began, so recovery is never much later than it could be. An API server
/// that becomes ready ends the pause.
pub(crate) struct Retry {
    status_store: StatusStore,
    /// The first failure of the current series, and the end of its last pause.
    series: Option<(Instant, Instant)>,
    has_warned: bool,
}

impl Retry {
    pub(crate) fn new(status_store: &StatusStore) -> Self {
        Self { status_store: status_store.clone(), series: None, has_warned: false }
    }

    /// Whether the last attempt failed soon after an earlier failure.
    fn is_repeated(&self) -> bool {
        self.series.is_some_and(|(_, resumed)| resumed.elapsed() < LONGEST)
    }

    fn failing_since(&self) -> Instant {
        self.series.filter(|_| self.is_repeated()).map_or_else(Instant::now, |(first, _)| first)
    }

    pub(crate) fn report(&mut self, subject: &str, sentence: &str) {
        self.status_store.transient_trouble(subject, sentence);
        let is_lasting = self.failing_since().elapsed() >= LASTING;
        if is_lasting && !self.has_warned {
            tracing::warn!(subject, "{sentence}");
        }
        self.has_warned = is_lasting;
    }

    pub(crate) async fn pause(&mut self) {
        let (first, ready) = (self.failing_since(), ready_api_servers(&self.status_store.status()));
        let new_server = self.status_store.wait(|status| !ready_api_servers(status).is_subset(&ready));
        let pause = (first.elapsed() / 8).clamp(SHORTEST, LONGEST);
        let has_new_server = timeout(pause, new_server).await.is_ok();
        self.series = Some((if has_new_server { Instant::now() } else { first }, Instant::now()));
    }
}

fn ready_api_servers(status: &Status) -> BTreeSet<String> {
    let instances = status.frontends.get(KUBE_APISERVER).into_iter().flatten();
    instances.filter(|instance| instance.ready).map(|instance| instance.uid.clone()).collect()
}

#[cfg(test)]
mod tests {
    use kayak_core::node::InstanceStatus;
    use tokio::time::sleep;

    use super::*;

    async fn pause_of(retry: &mut Retry) -> Duration {
        let start = Instant::now();
        retry.pause().await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_while_failures_last_and_end_with_a_new_api_server() {
        let status_store = StatusStore::new();
        let (mut retry, mut pauses) = (Retry::new(&status_store), Vec::new());
        for _ in 0..50 {
            pauses.push(pause_of(&mut retry).await);
        }
        assert!(pauses.is_sorted() && (pauses[0], pauses[49]) == (SHORTEST, LONGEST), "{pauses:?}");

        let become_ready = async {
            sleep(Duration::from_secs(1)).await;
            let (uid, pod, address) = ("a".into(), "a".into(), [127, 64, 0, 1].into());
            let instance = InstanceStatus { uid, pod, address, node: None, ready: true, reason: None };
            status_store.frontend(KUBE_APISERVER, vec![instance]);
        };
        assert_eq!(tokio::join!(pause_of(&mut retry), become_ready).0, Duration::from_secs(1));
        assert_eq!(pause_of(&mut retry).await, SHORTEST);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_after_a_time_of_work_begins_a_new_series() {
        let mut retry = Retry::new(&StatusStore::new());
        while pause_of(&mut retry).await < LONGEST {}
        sleep(LONGEST).await;
        assert_eq!(pause_of(&mut retry).await, SHORTEST);
    }
}
