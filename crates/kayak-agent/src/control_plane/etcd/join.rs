//! Decides how etcd starts, and when members join and are promoted. No function here has side effects.

use std::collections::BTreeSet;
use std::time::Duration;

use kayak_core::render::component::etcd::{MAX_LEARNERS, Order};

use super::Member;
use super::files::{Controllers, DiskState};

/// etcd ends if a member was added after it got its list of members. So members that join at the same time wait for each
/// other.
const JOIN_TOGETHER: Duration = Duration::from_secs(2);
/// How long a learner waits for others to learn at the same time: for 5 s after a promotion etcd adds no member.
const LEARN_TOGETHER: Duration = Duration::from_secs(15);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// With the existing data.
    Resume,
    /// As the first member of a new cluster.
    Bootstrap,
    /// As a new member of the existing cluster.
    Join,
    /// With the existing data, as the only member (`--force-new-cluster`).
    Alone,
    /// Only after the data were discarded.
    Discard,
    /// Only after the data were restored from a snapshot.
    Restore,
}

/// Decides how etcd starts. A member that lost its data joins again, also if it should run alone: then it waits.
pub(crate) fn start(disk: DiskState, order: Option<Order>) -> Start {
    match (order, disk) {
        (Some(Order::Restore), _) => Start::Restore,
        (Some(Order::Discard), _) => Start::Discard,
        (Some(Order::Alone), DiskState { has_data: true, .. }) => Start::Alone,
        (None, DiskState { has_data: true, .. }) => Start::Resume,
        (None, DiskState { has_data: false, may_bootstrap: true }) => Start::Bootstrap,
        (None | Some(Order::Alone), DiskState { has_data: false, .. }) => Start::Join,
    }
}

/// The next step of a member without data.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Remove the member with this id. It is this node's from before it lost its data: with an empty log it would break
    /// the promises it made to the other members.
    Remove(u64),
    /// Add this node as a learner.
    Add,
    /// Wait for other controllers that are about to join.
    Wait,
    /// Start etcd with this value of `--initial-cluster`.
    Start(String),
}

/// Decides the next step of `node`, which has `waited` for other controllers.
pub(crate) fn step(node: &str, members: &[Member], controllers: &Controllers, waited: Duration) -> Step {
    if let Some(lost) = members.iter().find(|member| member.name == node) {
        return Step::Remove(lost.id);
    }
    let Some(added) = members.iter().find(|member| member.is_of(node)) else { return Step::Add };
    if waited < JOIN_TOGETHER && !is_complete(members, controllers) {
        return Step::Wait;
    }
    Step::Start(initial_cluster(node, added.id, members))
}

/// Whether a learner should be promoted now.
pub(super) fn should_promote(members: &[Member], controllers: &Controllers, learning: Duration) -> bool {
    learning >= LEARN_TOGETHER || is_complete(members, controllers)
}

/// Whether all controllers have a member, or etcd takes no more learners.
fn is_complete(members: &[Member], controllers: &Controllers) -> bool {
    let learners = members.iter().filter(|member| member.is_learner).count();
    let has_member = |name: &String| members.iter().any(|member| member.is_of(name));
    learners >= MAX_LEARNERS || controllers.keys().all(has_member)
}

/// Returns the list of members that etcd compares with the cluster's: their number, their URLs, and its own name.
/// Members that have not started have no name, but need a unique one here.
fn initial_cluster(node: &str, id: u64, members: &[Member]) -> String {
    let mut names = BTreeSet::from([node]);
    let mut list = Vec::new();
    for member in members {
        let name = if member.id == id {
            node.to_owned()
        } else if !member.name.is_empty() && names.insert(&member.name) {
            member.name.clone()
        } else {
            format!("{:x}", member.id)
        };
        list.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    list.join(",")
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::Ipv4Addr;

    use kayak_core::render::component::etcd::peer_url;

    use super::*;

    fn member(node: &str, name: &str, is_learner: bool) -> Member {
        let id = node.bytes().fold(0, |id, byte| id << 8 | u64::from(byte));
        Member { id, name: name.into(), peer_urls: vec![peer_url(node)], is_learner }
    }

    /// A learner that was added and has not started.
    pub(in super::super) fn added(node: &str) -> Member {
        member(node, "", true)
    }

    fn learner(node: &str) -> Member {
        member(node, node, true)
    }

    pub(in super::super) fn voter(node: &str) -> Member {
        member(node, node, false)
    }

    fn controllers<const N: usize>(names: [&str; N]) -> Controllers {
        names.map(|name| (name.to_owned(), Ipv4Addr::LOCALHOST.into())).into()
    }

    #[test]
    fn order_wins_over_data_and_only_a_chosen_node_bootstraps() {
        for (order, has_data, may_bootstrap, expected) in [
            (None, true, false, Start::Resume),
            (None, true, true, Start::Resume),
            (None, false, true, Start::Bootstrap),
            (None, false, false, Start::Join),
            (Some(Order::Alone), true, true, Start::Alone),
            (Some(Order::Alone), false, true, Start::Join),
            (Some(Order::Discard), true, true, Start::Discard),
            (Some(Order::Discard), false, false, Start::Discard),
            (Some(Order::Restore), true, false, Start::Restore),
            (Some(Order::Restore), false, true, Start::Restore),
        ] {
            assert_eq!(start(DiskState { has_data, may_bootstrap }, order), expected, "{order:?}");
        }
    }

    #[test]
    fn member_without_data_joins() {
        let start = |list: &str| Step::Start(list.into());
        let (a, b) = ("a=https://a:2380", "b=https://b:2380");
        let all = format!("{a},{b},c=https://c:2380");
        let rows = [
            ("new", vec![voter("a")], 0, Step::Add),
            ("added, another will join", vec![voter("a"), added("b")], 1, Step::Wait),
            ("no other joined", vec![voter("a"), added("b")], 2, start(&format!("{a},{b}"))),
            (
                "another was added",
                vec![voter("a"), added("b"), added("c")],
                0,
                start(&format!("{a},{b},63=https://c:2380")),
            ),
            ("another has started", vec![voter("a"), added("b"), learner("c")], 0, start(&all)),
            ("lost its data", vec![voter("a"), voter("b"), voter("c")], 0, Step::Remove(98)),
            ("lost its data as a learner", vec![voter("a"), learner("b")], 9, Step::Remove(98)),
            ("lost its data and was removed", vec![voter("a"), voter("c")], 0, Step::Add),
            ("was added again", vec![voter("a"), added("b"), voter("c")], 0, start(&all)),
        ];
        for (case, members, seconds, expected) in rows {
            let waited = Duration::from_secs(seconds);
            assert_eq!(step("b", &members, &controllers(["a", "b", "c"]), waited), expected, "{case}");
        }
    }

    #[test]
    fn learners_are_promoted_together() {
        let rows = [
            ("one has not joined", vec![voter("a"), learner("b")], 14, false),
            ("one does not join in time", vec![voter("a"), learner("b")], 15, true),
            ("all have joined", vec![voter("a"), learner("b"), added("c")], 0, true),
            ("the last one", vec![voter("a"), learner("b"), voter("c")], 0, true),
            ("etcd takes no more learners", vec![voter("a"), learner("b"), learner("x")], 0, true),
        ];
        for (case, members, seconds, expected) in rows {
            let learning = Duration::from_secs(seconds);
            assert_eq!(should_promote(&members, &controllers(["a", "b", "c"]), learning), expected, "{case}");
        }
        assert!(should_promote(&[voter("a"), learner("b")], &Controllers::new(), Duration::ZERO));
    }

    #[test]
    fn names_in_the_initial_cluster_are_unique() {
        let duplicate = Member { id: 0xb0b, peer_urls: vec![peer_url("x")], ..voter("a") };
        let members = [voter("a"), duplicate, added("b")];
        let list = initial_cluster("b", members[2].id, &members);
        // etcd would take two entries of one name for one member with two URLs.
        assert_eq!(list, "a=https://a:2380,b0b=https://x:2380,b=https://b:2380");
    }
}
