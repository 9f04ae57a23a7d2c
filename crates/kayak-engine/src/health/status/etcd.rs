//! Reports the state of etcd's members.

use std::collections::BTreeMap;

use kayak_core::backup::LastBackup;
use kayak_core::cluster::{Cluster, Node, Role};
use kayak_core::node::{EtcdCondition, MemberStatus, released};
use serde::Serialize;

use super::ask::Answers;

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct EtcdReport {
    /// The leader's node, or its member id if the name is unknown.
    pub leader: Option<String>,
    pub members: Vec<MemberReport>,
    /// By node.
    pub conditions: BTreeMap<String, Vec<EtcdCondition>>,
    pub last_backup: Option<LastBackup>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemberReport {
    /// The node, or the member id while a new member has not published its name.
    pub name: String,
    pub id: Option<String>,
    pub leader: bool,
    pub learner: Option<bool>,
    /// Whether it serves linearizable reads.
    pub healthy: Option<bool>,
    pub raft_index: Option<u64>,
    /// Log entries behind the leader. Approximate: the members are not queried at the same instant.
    pub lag: Option<u64>,
    /// In bytes.
    pub db_size: Option<u64>,
    /// How many percent of its quota the database uses.
    pub quota_used: Option<u64>,
    /// Why it is unhealthy, or why its health is unknown.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
}

impl EtcdReport {
    pub(super) fn settled(&self) -> Self {
        let settled = |member: &MemberReport| MemberReport {
            raft_index: None,
            lag: None,
            db_size: None,
            ..member.clone()
        };
        Self { members: self.members.iter().map(settled).collect(), ..self.clone() }
    }
}

pub(super) fn report(cluster: &Cluster, answers: &Answers) -> EtcdReport {
    // On a machine that joined, the cluster facts may still say `Worker` after the node was promoted.
    let has_member = |node: &&Node| {
        node.role == Role::Controller || answers.agent(&node.name).is_ok_and(|it| it.etcd.is_some())
    };
    let members = cluster.nodes.iter().filter(has_member);
    let mut reported: BTreeMap<&str, Result<&MemberStatus, String>> =
        members.map(|node| (node.name.as_str(), reported(&node.name, answers))).collect();
    let looks = answers.nodes.keys().filter_map(|node| answers.look(node).ok()?.remote_members.as_ref());
    for (node, member) in looks.filter_map(|members| members.known().ok()).flatten() {
        reported.entry(node).or_insert(Ok(member));
    }
    let known: Vec<&MemberStatus> =
        reported.values().filter_map(|reported| reported.as_ref().ok().copied()).collect();
    let leader = leader(&known);
    let name = |id: &str| {
        let own = reported
            .iter()
            .find(|(_, reported)| matches!(reported, Ok(it) if it.id == id))
            .map(|(name, _)| *name);
        let listed = known.iter().flat_map(|it| &it.members).find(|it| it.id == id && !it.name.is_empty());
        own.or(listed.map(|it| it.name.as_str())).unwrap_or(id).to_owned()
    };
    let ahead = known.iter().find(|it| Some(it.id.as_str()) == leader).map(|it| it.raft_index);
    let mut members: Vec<_> = reported
        .iter()
        .map(|(node, reported)| match reported {
            // The member does not answer its node's agent.
            Ok(status) if status.id.is_empty() => {
                let reason = status.reason.as_deref().unwrap_or("it does not answer");
                MemberReport { healthy: Some(false), ..seen_by_others(node, reason, &known, leader) }
            }
            Ok(status) => MemberReport {
                name: (*node).to_owned(),
                id: Some(status.id.clone()),
                leader: leader == Some(status.id.as_str()),
                learner: Some(status.learner),
                healthy: Some(status.healthy),
                raft_index: Some(status.raft_index),
                lag: ahead.map(|ahead| ahead.saturating_sub(status.raft_index)),
                db_size: Some(status.db_size),
                quota_used: status.quota_used,
                reason: status.reason.clone(),
            },
            Err(reason) => seen_by_others(node, reason, &known, leader),
        })
        .collect();
    let remote = |name: &str| {
        let nodes = answers.api().and_then(|api| api.nodes.known());
        cluster.joined.is_some() || nodes.is_ok_and(|nodes| nodes.contains_key(name))
    };
    // Members that no agent could ask.
    for member in known.iter().flat_map(|status| &status.members) {
        let name = name(&member.id);
        if members.iter().all(|known| known.name != name && known.id.as_ref() != Some(&member.id)) {
            let reason = if remote(&name) {
                "it is on another machine"
            } else {
                "it is not a controller of the cluster"
            };
            members.push(seen_by_others(&name, reason, &known, leader));
        }
    }
    let conditions =
        |node: &Node| Some((node.name.clone(), answers.agent(&node.name).ok()?.etcd_conditions.clone()));
    EtcdReport {
        leader: leader.map(name),
        members,
        conditions: cluster
            .nodes
            .iter()
            .filter_map(conditions)
            .filter(|(_, found)| !found.is_empty())
            .collect(),
        last_backup: known.iter().filter_map(|it| it.last_backup.clone()).max_by_key(|backup| backup.time),
    }
}

fn reported<'a>(node: &str, answers: &'a Answers) -> Result<&'a MemberStatus, String> {
    let member = answers.agent(node)?.etcd.as_ref();
    member.ok_or_else(|| "the agent has not queried it yet".to_owned())
}

/// Returns the leader that most members name: a partitioned member may still name an old one.
fn leader<'a>(known: &[&'a MemberStatus]) -> Option<&'a str> {
    let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
    for leader in known.iter().filter_map(|status| status.leader.as_deref()) {
        *votes.entry(leader).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(leader, _)| leader)
}

/// Describes a silent member by the member lists of the others.
fn seen_by_others(name: &str, reason: &str, known: &[&MemberStatus], leader: Option<&str>) -> MemberReport {
    let all = known.iter().flat_map(|status| &status.members);
    let listed = all.into_iter().find(|member| member.name == name || member.id == name);
    MemberReport {
        name: name.to_owned(),
        id: listed.map(|member| member.id.clone()),
        leader: leader.is_some() && listed.map(|member| member.id.as_str()) == leader,
        learner: listed.map(|member| member.learner),
        healthy: None,
        raft_index: None,
        lag: None,
        db_size: None,
        quota_used: None,
        reason: Some(reason.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use kayak_core::node::{Member, Status};
    use kayak_core::plan::Fact;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    fn member(id: &str, leader: &str, raft_index: u64) -> Status {
        let listed = |id: &str, name: &str| Member { id: id.into(), name: name.into(), learner: id == "c" };
        let members =
            vec![listed("a", "controller-0"), listed("b", "controller-1"), listed("c", "controller-2")];
        let leader = (!leader.is_empty()).then(|| leader.to_owned());
        let etcd = MemberStatus {
            healthy: true,
            id: id.into(),
            learner: id == "c",
            leader,
            raft_index,
            db_size: 1,
            members,
            ..MemberStatus::default()
        };
        Status { etcd: Some(etcd), ..Status::default() }
    }

    #[test]
    fn lag_is_measured_against_the_leader_of_the_majority() {
        let answers = answers(&[
            ("controller-0", member("a", "a", 90)),
            ("controller-1", member("b", "b", 100)),
            ("controller-2", member("c", "b", 70)),
        ]);
        let report = report(&cluster(3, 0), &answers);
        assert_eq!(report.leader.as_deref(), Some("controller-1"));
        let rows: Vec<_> = report.members.iter().map(|it| (it.leader, it.learner, it.lag)).collect();
        assert_eq!(
            rows,
            [(false, Some(false), Some(10)), (true, Some(false), Some(0)), (false, Some(true), Some(30))]
        );
    }

    #[test]
    fn silent_members_are_described_by_the_others() {
        let reason = Some("connection refused".to_owned());
        let dead = MemberStatus { reason, ..MemberStatus::default() };
        let dead = Status { etcd: Some(dead), ..Status::default() };
        let mut answers = answers(&[
            ("controller-0", member("a", "c", 90)),
            ("controller-1", dead),
            ("controller-2", Status::default()),
        ]);
        answers.nodes.get_mut("controller-2").unwrap().look = Fact::Unknown("it is frozen".into());
        let reported = report(&cluster(3, 0), &answers);
        assert_eq!(reported.leader.as_deref(), Some("controller-2"));
        let [own, other, frozen] = reported.members.as_slice() else { panic!("{reported:?}") };
        assert_eq!((own.lag, own.healthy), (None, Some(true)));
        assert_eq!((other.healthy, other.raft_index, other.learner), (Some(false), None, Some(false)));
        assert_eq!((other.id.as_deref(), other.reason.as_deref()), (Some("b"), Some("connection refused")));
        assert_eq!((frozen.leader, frozen.healthy, frozen.raft_index), (true, None, None));
        assert_eq!((frozen.id.as_deref(), frozen.reason.as_deref()), (Some("c"), Some("it is frozen")));
    }

    #[test]
    fn members_of_other_machines_are_complete() {
        let mut answers = answers(&[("controller-0", member("a", "b", 90))]);
        let remote = |status: Status| status.etcd.unwrap();
        let silent = MemberStatus { reason: Some("refused".into()), ..MemberStatus::default() };
        let members = [("controller-1", remote(member("b", "b", 100))), ("controller-2", silent)];
        let Fact::Known(look) = &mut answers.nodes.get_mut("controller-0").unwrap().look else { panic!() };
        look.remote_members = Some(Fact::Known(members.map(|(n, it)| (n.to_owned(), it)).into()));
        let reported = report(&cluster(1, 0), &answers);
        let rows = reported.members.iter().map(|it| (it.name.as_str(), it.healthy, it.lag));
        let expected = [
            ("controller-0", Some(true), Some(10)),
            ("controller-1", Some(true), Some(0)),
            ("controller-2", Some(false), None),
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn members_without_a_controller_are_listed() {
        let mut status = member("a", "a", 90);
        let others = &mut status.etcd.as_mut().unwrap().members;
        others.truncate(1);
        others.push(Member { id: "f".into(), name: String::new(), learner: true });
        let reported = report(&cluster(1, 0), &answers(&[("controller-0", status)]));
        assert_eq!(reported.members.len(), 2);
        assert_eq!((reported.members[1].name.as_str(), reported.members[1].learner), ("f", Some(true)));
    }
}
