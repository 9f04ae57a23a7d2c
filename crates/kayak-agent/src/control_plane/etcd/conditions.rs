//! Measures the disk and the clock of the node's member. The monitor reports members that do not answer.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kayak_core::base::ports::{ETCD_HEALTH_PORT, ETCD_PEER_PORT};
use kayak_core::node::EtcdCondition;
use serde_json::Value;

use super::{Credentials, LocalMember};
use crate::client::http_client;
use crate::client::tls::TlsClient;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The mean time of an fsync. etcd recommends less than 10 ms (<https://etcd.io/docs/v3.6/faq/#performance>).
const SLOW_DISK_MS: i64 = 25;
/// The offset from which etcd warns in its log.
const CLOCK_OFFSET_MS: i64 = 1000;

/// The fsyncs of the write-ahead log since the member started.
#[derive(Default)]
pub(super) struct Fsyncs {
    count: f64,
    seconds: f64,
}

impl Fsyncs {
    /// Judges the time since the last call.
    pub(super) async fn measure(&mut self) -> Option<EtcdCondition> {
        let metrics =
            http_client::get((Ipv4Addr::LOCALHOST, ETCD_HEALTH_PORT).into(), None, "/metrics", TIMEOUT).await;
        self.judge(
            &metrics.inspect_err(|error| tracing::info!("failed to read etcd's metrics: {error}")).ok()?.body,
        )
    }

    fn judge(&mut self, metrics: &str) -> Option<EtcdCondition> {
        let value = |name: &str| {
            let mut lines =
                metrics.lines().filter_map(|line| line.strip_prefix("etcd_disk_wal_fsync_duration_seconds_"));
            lines.find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        };
        let before = std::mem::replace(self, Self { count: value("count")?, seconds: value("sum")? });
        // A member that restarts counts from zero.
        let count = Some(self.count - before.count).filter(|count| *count > 0.0)?;
        let mean = Duration::try_from_secs_f64((self.seconds - before.seconds) / count).ok()?;
        let milliseconds = mean.as_millis().try_into().ok().filter(|mean| *mean > SLOW_DISK_MS)?;
        let message = format!(
            "its disk takes {milliseconds} ms for a write, and etcd needs less than 10; use a faster or less busy disk"
        );
        Some(EtcdCondition { r#type: "SlowDisk".into(), milliseconds, message })
    }
}

pub(super) async fn clock_offsets(member: &LocalMember) -> Vec<EtcdCondition> {
    let mut found = Vec::new();
    for (node, address) in
        member.files.controllers().unwrap_or_default().into_iter().filter(|(node, _)| *node != member.node)
    {
        let asked = Timestamp::now().as_millisecond();
        let theirs = clock(&node, address, &member.credentials).await;
        found.extend(
            theirs.and_then(|theirs| offset(&node, asked, theirs, Timestamp::now().as_millisecond())),
        );
    }
    found
}

/// Reads the time of another member in Unix milliseconds, as etcd's own prober does.
pub(super) async fn clock(node: &str, address: IpAddr, credentials: &Credentials) -> Option<i64> {
    let tls = TlsClient::new(node, credentials.ca.clone(), Some(credentials.identity.clone())).ok()?;
    let answer = http_client::get((address, ETCD_PEER_PORT).into(), Some(&tls), "/raft/probing", TIMEOUT)
        .await
        .ok()?;
    let time: Timestamp = serde_json::from_str::<Value>(&answer.body).ok()?["Now"].as_str()?.parse().ok()?;
    Some(time.as_millisecond())
}

/// The other clock was read at some time between `asked` and `answered`.
fn offset(node: &str, asked: i64, theirs: i64, answered: i64) -> Option<EtcdCondition> {
    let milliseconds = theirs.max(asked).min(answered) - theirs;
    let side = if milliseconds > 0 { "ahead of" } else { "behind" };
    let message =
        format!("its clock is {} ms {side} that of `{node}`; synchronize both with NTP", milliseconds.abs());
    (milliseconds.abs() > CLOCK_OFFSET_MS).then(|| EtcdCondition {
        r#type: "ClockOffset".into(),
        milliseconds,
        message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_judged_by_its_recent_writes() {
        let mut fsyncs = Fsyncs::default();
        let means = [(1000, 1), (1008, 2), (1008, 2), (1108, 3), (5, 1)].map(|(count, sum)| {
            let name = "etcd_disk_wal_fsync_duration_seconds";
            Some(fsyncs.judge(&format!("{name}_sum {sum}\n{name}_count {count}\n"))?.milliseconds)
        });
        assert_eq!(means, [None, Some(125), None, None, None]);
    }

    #[test]
    fn slow_answer_is_no_clock_offset() {
        let offsets = [7000, 10_000, 11_900, 15_000]
            .map(|theirs| Some(offset("b", 10_000, theirs, 12_000)?.milliseconds));
        assert_eq!(offsets, [Some(3000), None, None, Some(-3000)]);
    }
}
