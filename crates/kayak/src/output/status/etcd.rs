//! etcd and its backups in a status report.

use kayak_core::base::duration::age;
use kayak_engine::health::status::{EtcdReport, MemberReport};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{or_unknown, table, yes_or_no};
use crate::output::verdict;

/// A database that uses a higher percentage of its quota is reported as a problem. A full one is read-only.
const ALMOST_FULL: u64 = 80;

pub fn etcd(etcd: &EtcdReport) -> Vec<String> {
    let rows = etcd.members.iter().map(|member| {
        [
            member.name.clone(),
            or_unknown(member.id.clone()),
            member_role(member).into(),
            yes_or_no(member.healthy).into(),
            or_unknown(member.raft_index.map(|index| index.to_string())),
            or_unknown(member.lag.map(|lag| lag.to_string())),
            or_unknown(member.db_size.map(megabytes)),
            member.reason.clone().unwrap_or_default(),
        ]
    });
    table(["ETCD", "ID", "ROLE", "HEALTHY", "RAFT INDEX", "BEHIND", "SIZE", ""], rows)
}

/// All members have the same data, so one line is enough. The check of an unhealthy member gives its reason.
fn almost_full(etcd: &EtcdReport) -> Option<String> {
    let healthy = etcd.members.iter().filter(|member| member.healthy == Some(true));
    let used = healthy.filter_map(|member| member.quota_used).max().filter(|used| *used > ALMOST_FULL)?;
    let remedy = "the cluster becomes read-only when it is full; delete objects that you do not need, or raise \
                  `components.etcd.extraArgs.quota-backend-bytes` and run `kayak up`";
    Some(verdict(&format!("etcd's database uses {used} % of its quota"), Some(false), Some(remedy)))
}

fn member_role(member: &MemberReport) -> &'static str {
    match (member.leader, member.learner) {
        (true, _) => "leader",
        (false, Some(true)) => "learner",
        (false, Some(false)) => "follower",
        (false, None) => "?",
    }
}

pub fn megabytes(bytes: u64) -> String {
    let tenths = bytes / 100_000;
    format!("{}.{} MB", tenths / 10, tenths % 10)
}

/// Lists what does not make etcd unhealthy yet.
pub fn etcd_warnings(etcd: &EtcdReport) -> Vec<String> {
    let conditions = etcd.conditions.iter().flat_map(|(node, conditions)| {
        conditions.iter().map(move |it| format!("! etcd on `{node}` ({}): {}", it.r#type, it.message))
    });
    almost_full(etcd).into_iter().chain(conditions).collect()
}

pub fn last_backup(etcd: &EtcdReport) -> String {
    match &etcd.last_backup {
        Some(last) => {
            format!("last backup: {}, {}, {}", time_and_age(last.time), megabytes(last.bytes), last.location)
        }
        None if etcd.members.iter().any(|member| member.healthy == Some(true)) => {
            "last backup: none; see `kayak backup --help`".into()
        }
        None => "last backup: ?".into(),
    }
}

/// Formats a time in Unix seconds.
pub fn time_and_age(time: i64) -> String {
    let text = OffsetDateTime::from_unix_timestamp(time).ok().and_then(|time| time.format(&Rfc3339).ok());
    format!("{} ({} ago)", or_unknown(text), age(seconds_since(time).try_into().unwrap_or(0)))
}

pub(super) fn seconds_since(time: i64) -> i64 {
    OffsetDateTime::now_utc().unix_timestamp().saturating_sub(time)
}
