//! Frees space when etcd's database has reached its quota. Until then the cluster is read-only.

use std::time::{Duration, Instant};

use futures::future::join_all;

use super::client::{AlarmType, Client, StatusResponse};
use super::{LocalMember, MembersError, alarms};

/// An attempt reads and writes the whole database.
const RETRY: Duration = Duration::from_mins(1);

/// The attempts of one member to free space.
#[derive(Default)]
pub(super) struct Quota {
    exceeded_since: Option<Instant>,
    last_attempt: Option<Instant>,
}

/// Whether a member has raised the alarm that its database is full. It concerns all members.
pub(super) fn is_exceeded(status: &StatusResponse) -> bool {
    alarms::of_kind(status, AlarmType::Nospace).next().is_some()
}

/// Returns `None` if etcd does not report its quota.
pub(super) fn used_percent(status: &StatusResponse) -> Option<u64> {
    let percent = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size_quota)?;
    percent.try_into().ok()
}

/// Describes the alarm for users.
pub(super) fn reason(status: &StatusResponse) -> String {
    let mebibytes = status.db_size_quota >> 20;
    format!(
        "its database has reached the quota of {mebibytes} MiB, so the cluster is read-only; delete objects that you do not \
         need, or raise `components.etcd.extraArgs.quota-backend-bytes`"
    )
}

impl Quota {
    /// If the database is full, drops the history of all objects, which is most of it, and defragments this member. Ends
    /// the member's alarm if a tenth of the quota is free then, and those of members that are down: they cannot do it, and
    /// raise theirs again if they return with a full database.
    ///
    /// A member does not answer while it defragments. So it waits for those with earlier names, unless one of them is down.
    pub(super) async fn free_space(
        &mut self,
        member: &LocalMember,
        status: &StatusResponse,
        client: &Client,
    ) -> Result<(), MembersError> {
        if !is_exceeded(status) {
            self.exceeded_since = None;
            return Ok(());
        }
        let since = *self.exceeded_since.get_or_insert_with(Instant::now);
        let is_too_early = self.last_attempt.is_some_and(|at| at.elapsed() < RETRY);
        let others = Client::others(&member.files.controllers()?, &member.node, &member.credentials);
        let earlier = others.iter().filter(|(name, _)| *name < member.node).map(|(_, client)| client.clone());
        let earlier: Vec<_> = earlier.collect();
        if is_too_early || since.elapsed() < RETRY && !are_free(&earlier).await {
            return Ok(());
        }
        self.last_attempt = Some(Instant::now());
        client.compact(status.revision()).await?;
        member.require_space_to_defragment(&client.status().await?)?;
        client.defragment().await?;
        let after = client.status().await?;
        let (before, size) = (status.db_size, after.db_size);
        tracing::warn!(before, size, "defragmented etcd's database, which was full");
        if !is_free(&after) {
            return Ok(());
        }
        let answers = join_all(others.iter().map(|(_, other)| other.status())).await;
        let running: Vec<_> = answers.iter().flatten().map(StatusResponse::id).collect();
        let cleared = alarms::of_kind(&after, AlarmType::Nospace).filter(|it| !running.contains(&it.member));
        for alarm in cleared.collect::<Vec<_>>() {
            client.clear_alarm(alarm).await?;
        }
        Ok(())
    }
}

fn is_free(status: &StatusResponse) -> bool {
    status.db_size < status.db_size_quota / 10 * 9
}

async fn are_free(members: &[Client]) -> bool {
    for member in members {
        if !member.status().await.is_ok_and(|status| is_free(&status)) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_pages_do_not_count_as_used() {
        let status = |db_size_in_use, db_size_quota| StatusResponse {
            db_size: 95,
            db_size_in_use,
            db_size_quota,
            ..StatusResponse::default()
        };
        assert_eq!(used_percent(&status(10, 100)), Some(10));
        assert_eq!(used_percent(&status(10, 0)), None);
    }
}
