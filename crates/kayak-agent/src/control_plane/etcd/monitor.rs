//! Watches the node's etcd member: reports its status, and promotes it from learner to voter.

use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use kayak_core::backup::LAST_BACKUP_KEY;
use kayak_core::base::chain::chain;
use kayak_core::node::{EtcdClient, Member, MemberStatus};
use kayak_core::render::component::etcd::Order;

use super::client::{self, StatusResponse};
use super::disk_notice::DiskNotice;
use super::files::Controllers;
use super::join::should_promote;
use super::quota::{self, Quota};
use super::{Client, Credentials, MemberFiles, alarms};
use crate::client::tls::Identity;
use crate::status::StatusStore;

const SUBJECT: &str = "etcd";
/// While the member starts or learns: other nodes wait for it.
const STARTING_INTERVAL: Duration = Duration::from_millis(250);
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(1);
const HEALTHY_INTERVAL: Duration = Duration::from_millis(2_500);
/// The Raft index grows all the time, and each report wakes all who follow the status.
const REPORT_NUMBERS_EVERY: Duration = Duration::from_secs(5);

/// The etcd member of this node.
pub(crate) struct LocalMember {
    pub(crate) node: String,
    pub(crate) address: SocketAddr,
    pub(crate) credentials: Credentials,
    pub(crate) files: MemberFiles,
}

impl LocalMember {
    pub(crate) fn new(node: &str, client: &EtcdClient) -> Self {
        let identity =
            Identity { cert: client.certificate_file.clone().into(), key: client.key_file.clone().into() };
        Self {
            node: node.into(),
            address: client.address,
            credentials: Credentials { ca: client.ca_file.clone().into(), identity },
            files: MemberFiles::of_node(),
        }
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(self.address, &self.address.ip().to_string(), &self.credentials)
    }

    /// Keeps `status_store` up to date, and promotes the member when it has learned.
    pub(super) async fn monitor(&self, status_store: &StatusStore) -> Infallible {
        let client = self.client();
        let mut last_report = LastReport::default();
        let mut learner_since = None;
        let mut quota = Quota::default();
        let mut disk_notice = DiskNotice::default();
        loop {
            let status = match client.status().await {
                Ok(status) => {
                    match self.finish_start(&client).await {
                        Ok(()) => status_store.resolved(SUBJECT),
                        Err(error) => {
                            let risk = "After a loss of its data, etcd might begin another cluster";
                            status_store.trouble(SUBJECT, &format!("{risk}: {error}."));
                        }
                    }
                    if status.is_learner {
                        let since = *learner_since.get_or_insert_with(Instant::now);
                        self.promote(&status, since.elapsed()).await
                    } else {
                        learner_since = None;
                        if let Err(error) = alarms::clear_stale(&status, &client).await {
                            tracing::warn!("failed to clear the alarms of etcd's former members: {error}");
                        }
                        if let Err(error) = quota.free_space(self, &status, &client).await {
                            tracing::warn!("failed to free space in etcd's database: {error}");
                        }
                        if let Err(error) = disk_notice.update(self, &status, &client).await {
                            tracing::info!("failed to tell other members about the disk: {error}");
                        }
                        voter_status(&status, &client).await
                    }
                }
                Err(error) => {
                    // The member may return with the data of a backup.
                    disk_notice = DiskNotice::default();
                    MemberStatus { reason: Some(chain(&error)), ..MemberStatus::default() }
                }
            };
            let interval = interval(&status);
            if last_report.is_outdated(&status, Instant::now()) {
                status_store.etcd(Some(status));
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Removes what let this member begin a cluster, or go on alone: now there is one, and other members may join.
    async fn finish_start(&self, client: &Client) -> Result<(), Box<dyn Error + Send + Sync>> {
        self.files.forbid_bootstrap()?;
        if self.files.order()? == Some(Order::Alone) && client.local_members().await?.len() == 1 {
            self.files.finish(Order::Alone)?;
        }
        Ok(())
    }

    /// Promotes the member, which is a learner, if it is time. Asks a voter, since learners refuse such calls.
    async fn promote(&self, status: &StatusResponse, learning: Duration) -> MemberStatus {
        let mut reasons = Vec::new();
        let mut members = Vec::new();
        let controllers = self.files.controllers().unwrap_or_else(|error| {
            reasons.push(error.to_string());
            Controllers::new()
        });
        for (name, voter) in Client::others(&controllers, &self.node, &self.credentials) {
            match voter.members().await {
                Ok(known) => members = known,
                Err(error) => {
                    reasons.push(format!("{name}: {error}"));
                    continue;
                }
            }
            if !should_promote(&members, &controllers, learning) {
                reasons.push("waiting for other controllers to join".into());
                break;
            }
            let id = status.id();
            match voter.promote(id).await {
                Ok(()) => tracing::info!("promoted the node's etcd member {id:x} to a voter"),
                Err(error) => reasons.push(format!("{name}: {error}")),
            }
            break;
        }
        let reason = format!("it is a learner without a vote; {}", reasons.join("; "));
        member_status(status, &members, Some(reason.trim_end_matches("; ").to_owned()))
    }
}

pub(super) async fn voter_status(status: &StatusResponse, client: &Client) -> MemberStatus {
    let health = if let Some(reason) = alarms::corruption(status) {
        Err(reason)
    } else if quota::is_exceeded(status) {
        Err(quota::reason(status))
    } else {
        client.read(LAST_BACKUP_KEY).await.map_err(|error| error.to_string())
    };
    let (members, unknown) = match client.local_members().await {
        Ok(members) => (members, None),
        Err(error) => (Vec::new(), Some(format!("its members are unknown: {error}"))),
    };
    let last_backup = health.iter().flatten().find_map(|json| serde_json::from_slice(json).ok());
    MemberStatus { last_backup, ..member_status(status, &members, health.err().or(unknown)) }
}

pub(super) fn member_status(
    status: &StatusResponse,
    members: &[client::Member],
    reason: Option<String>,
) -> MemberStatus {
    let members = members.iter().map(|member| Member {
        id: hex(member.id),
        name: member.name.clone(),
        learner: member.is_learner,
    });
    MemberStatus {
        healthy: reason.is_none(),
        reason,
        id: hex(status.id()),
        learner: status.is_learner,
        leader: (status.leader != 0).then(|| hex(status.leader)),
        raft_index: status.raft_index,
        raft_applied_index: status.raft_applied_index,
        db_size: status.db_size.cast_unsigned(),
        quota_used: quota::used_percent(status),
        members: members.collect(),
        last_backup: None,
    }
}

/// The form that `etcdctl` prints.
fn hex(id: u64) -> String {
    format!("{id:x}")
}

fn interval(status: &MemberStatus) -> Duration {
    match status {
        status if status.id.is_empty() || status.learner => STARTING_INTERVAL,
        MemberStatus { healthy: false, .. } => UNHEALTHY_INTERVAL,
        MemberStatus { healthy: true, .. } => HEALTHY_INTERVAL,
    }
}

#[derive(Default)]
struct LastReport(Option<(MemberStatus, Instant)>);

impl LastReport {
    /// Whether `status` should be reported now. Remembers it as the last report if so.
    fn is_outdated(&mut self, status: &MemberStatus, now: Instant) -> bool {
        if let Some((reported, at)) = &self.0
            && now.duration_since(*at) < REPORT_NUMBERS_EVERY
            && without_numbers(reported) == without_numbers(status)
        {
            return false;
        }
        self.0 = Some((status.clone(), now));
        true
    }
}

fn without_numbers(status: &MemberStatus) -> MemberStatus {
    MemberStatus { raft_index: 0, raft_applied_index: 0, db_size: 0, ..status.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_numbers_are_reported_every_five_seconds_only() {
        let start = Instant::now();
        let status = |raft_index, healthy| MemberStatus { raft_index, healthy, ..MemberStatus::default() };
        let mut last_report = LastReport::default();
        for (second, raft_index, healthy, is_reported) in [
            (0, 1, true, true),
            (4, 2, true, false),
            (5, 3, true, true),
            (6, 4, false, true),
            (7, 5, false, false),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(last_report.is_outdated(&status(raft_index, healthy), now), is_reported, "{second} s");
        }
    }

    #[test]
    fn starting_and_learning_members_are_checked_often() {
        let healthy = MemberStatus { id: "a".into(), healthy: true, ..MemberStatus::default() };
        let rows = [
            (MemberStatus::default(), STARTING_INTERVAL),
            (MemberStatus { learner: true, healthy: false, ..healthy.clone() }, STARTING_INTERVAL),
            (MemberStatus { healthy: false, ..healthy.clone() }, UNHEALTHY_INTERVAL),
            (healthy, HEALTHY_INTERVAL),
        ];
        for (status, expected) in rows {
            assert_eq!(interval(&status), expected, "{status:?}");
        }
    }
}
