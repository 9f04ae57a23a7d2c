//! Keeps etcd's databases small. The agent of the leader does it for all members, so that only one pauses at a time.

use std::convert::Infallible;
use std::time::Duration;

use kayak_core::base::chain::chain;

use super::client::StatusResponse;
use super::conditions::{Fsyncs, clock_offsets};
use super::{LocalMember, MembersError, quota};
use crate::status::StatusStore;

const INTERVAL: Duration = Duration::from_mins(1);
/// API servers keep five to ten minutes of history. Above this percentage of the quota, one [`INTERVAL`] is kept.
const COMPACT_ABOVE: u64 = 70;
/// etcd uses free pages again, so fewer free bytes are not worth a pause.
const LEAST_FREE: i64 = 32 << 20;
/// The rounds after a defragmentation in which there is no other: a busy database grows again at once.
const REST: u32 = 60;

/// What the leader's agent remembers of earlier rounds.
#[derive(Default)]
pub(super) struct Maintenance {
    /// The revision in the last round, if this member led then.
    revision: Option<i64>,
    rest: u32,
}

fn is_fragmented(status: &StatusResponse) -> bool {
    status.db_size - status.db_size_in_use >= LEAST_FREE.max(status.db_size / 2)
}

impl Maintenance {
    pub(super) async fn round(&mut self, member: &LocalMember) -> Result<(), MembersError> {
        let client = member.client();
        let status = client.status().await?;
        self.rest = self.rest.saturating_sub(1);
        // A full database is freed by `quota`. A new leader waits a round: the former one may still be defragmenting.
        let now = (status.is_leader() && !quota::is_exceeded(&status)).then(|| status.revision());
        let Some(before) = now.and(std::mem::replace(&mut self.revision, now)) else { return Ok(()) };
        if quota::used_percent(&status) > Some(COMPACT_ABOVE) {
            client.compact(before).await?;
        }
        if self.rest > 0 {
            return Ok(());
        }
        for done in member.with_others()?.defragment(is_fragmented).await? {
            tracing::info!(done.node, done.bytes_before, done.bytes_after, "defragmented etcd's database");
            self.rest = REST;
        }
        Ok(())
    }
}

impl LocalMember {
    /// Also reports the member's conditions.
    pub(super) async fn maintain(&self, status_store: &StatusStore) -> Infallible {
        let (mut maintenance, mut fsyncs) = (Maintenance::default(), Fsyncs::default());
        loop {
            tokio::time::sleep(INTERVAL).await;
            let mut conditions = clock_offsets(self).await;
            conditions.extend(fsyncs.measure().await);
            status_store.etcd_conditions(conditions);
            // The monitors report unhealthy members.
            if let Err(error) = maintenance.round(self).await {
                tracing::info!("etcd's maintenance is postponed: {}", chain(&error));
            }
        }
    }
}
