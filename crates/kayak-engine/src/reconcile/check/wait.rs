//! Waits until a check holds.

use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use kayak_core::plan::Check;
use tokio::time::{Instant, sleep, sleep_until};

use super::deadline::{self, Deadline};
use super::verdicts;
use crate::api::rollout::Verdict;
use crate::cluster::ClusterHandle;
use crate::event::{Event, Listener};

#[derive(Debug, thiserror::Error)]
#[error("gave up after {seconds} s waiting until {check}: {reason}{}", evidence_text(.evidence))]
pub struct GateError {
    pub check: Check,
    pub seconds: u64,
    /// Why the check failed last.
    pub reason: String,
    /// The last log lines of unhealthy containers.
    pub evidence: Vec<String>,
}

fn evidence_text(lines: &[String]) -> String {
    lines.iter().fold(String::new(), |text, line| text + "\n    " + line)
}

/// Waits until a check holds, and reports meanwhile why it does not. `timeout` counts from the cluster's last progress.
pub(crate) async fn wait(
    cluster: &ClusterHandle,
    check: &Check,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), Box<GateError>> {
    // Most waits are short, and need no connection to each agent.
    let states = stream::once(sleep(timeout / 10)).flat_map(|()| states_of_nodes(cluster));
    wait_until(cluster, check, Deadline::after_last_progress(Instant::now(), timeout), states, report).await
}

/// Like [`wait`], but progress gives no more time.
pub(crate) async fn wait_at_most(
    cluster: &ClusterHandle,
    check: &Check,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), Box<GateError>> {
    wait_until(cluster, check, Deadline::fixed(Instant::now(), timeout), stream::empty(), report).await
}

fn states_of_nodes(cluster: &ClusterHandle) -> impl Stream<Item = Vec<String>> + Send {
    stream::select_all(cluster.assets.cluster.nodes.iter().map(|node| {
        let name = node.name.clone();
        let states = move |status: crate::cluster::agents::Reported| {
            status.map(|status| deadline::states(&name, &status)).unwrap_or_default()
        };
        cluster.agent(&node.name).map(states).boxed()
    }))
}

async fn wait_until(
    cluster: &ClusterHandle,
    check: &Check,
    mut deadline: Deadline,
    states: impl Stream<Item = Vec<String>> + Send,
    report: Listener<'_>,
) -> Result<(), Box<GateError>> {
    let start = Instant::now();
    let (mut verdicts, mut states) = (verdicts(cluster, check), states.fuse().boxed());
    let mut last = String::from("no status was received yet");
    loop {
        tokio::select! {
            biased;
            verdict = verdicts.next() => match verdict {
                Some(Verdict::Holds) => {
                    report(Event::Holds { check: check.clone(), seconds: start.elapsed().as_secs_f64() });
                    return Ok(());
                }
                Some(Verdict::NotYet(reason)) if reason != last => {
                    deadline.observe(Instant::now(), [reason.clone()]);
                    report(Event::Waiting { check: check.clone(), reason: reason.clone() });
                    last = reason;
                }
                Some(Verdict::NotYet(_)) => {}
                None => break,
            },
            Some(states) = states.next() => deadline.observe(Instant::now(), states),
            () = sleep_until(deadline.at()) => break,
        }
    }
    let seconds = start.elapsed().as_secs();
    Err(Box::new(GateError {
        check: check.clone(),
        seconds,
        reason: last,
        evidence: cluster.evidence(check).await,
    }))
}
