//! etcd's alarms. One alarm of any member stops the writes of all.
//!
//! etcd stores alarms in its database under the member's id. They outlive the removal of the member, and a restore, which
//! gives all members new ids.

use super::client::{AlarmType, Client, ClientError, StatusResponse};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Alarm {
    /// Zero if etcd cannot tell which member is corrupt.
    pub(super) member: u64,
    pub(super) kind: AlarmType,
}

impl Alarm {
    /// Parses an error of a member's status, such as `memberID:42 alarm:NOSPACE`.
    fn parse(error: &str) -> Option<Self> {
        let field = |name: &str| error.split_whitespace().find_map(|word| word.strip_prefix(name));
        let kind = AlarmType::from_str_name(field("alarm:")?)?;
        Some(Self { member: field("memberID:").map_or(Ok(0), str::parse).ok()?, kind })
    }
}

fn all(status: &StatusResponse) -> impl Iterator<Item = Alarm> {
    status.errors.iter().filter_map(|error| Alarm::parse(error))
}

pub(super) fn of_kind(status: &StatusResponse, kind: AlarmType) -> impl Iterator<Item = Alarm> {
    all(status).filter(move |alarm| alarm.kind == kind)
}

/// Clears the alarms of former members. If the cause is still there, a present member raises its own.
pub(super) async fn clear_stale(status: &StatusResponse, client: &Client) -> Result<(), ClientError> {
    if all(status).next().is_none() {
        return Ok(());
    }
    let members = client.members().await?;
    let is_stale = |alarm: &Alarm| alarm.member != 0 && members.iter().all(|it| it.id != alarm.member);
    for alarm in all(status).filter(is_stale) {
        client.clear_alarm(alarm).await?;
        tracing::warn!(
            "cleared the alarm {} of etcd's former member {:x}",
            alarm.kind.as_str_name(),
            alarm.member
        );
    }
    Ok(())
}

/// Describes the alarm CORRUPT for users, if there is one.
pub(super) fn corruption(status: &StatusResponse) -> Option<String> {
    let which = match of_kind(status, AlarmType::Corrupt).next()?.member {
        0 => "the members hold different data".to_owned(),
        id => format!("member {id:x} holds other data than the rest"),
    };
    Some(format!(
        "{which} (alarm CORRUPT); replace the member or restore a backup, and if the alarm stays, run \
         `kayak etcd ctl -- alarm disarm`"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_from_the_errors_of_a_status() {
        let errors = ["etcdserver: no leader", "memberID:255 alarm:NOSPACE ", "alarm:CORRUPT "];
        let status = StatusResponse { errors: errors.map(str::to_owned).into(), ..StatusResponse::default() };
        let found: Vec<_> = all(&status).map(|alarm| (alarm.member, alarm.kind)).collect();
        assert_eq!(found, [(255, AlarmType::Nospace), (0, AlarmType::Corrupt)]);
        assert!(corruption(&status).unwrap().ends_with("`kayak etcd ctl -- alarm disarm`"));
    }
}
