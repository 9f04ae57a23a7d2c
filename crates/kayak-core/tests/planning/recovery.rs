//! Plans of `kayak recover`.

use kayak_core::pki::Secret;
use kayak_core::plan::{
    Check, ContainerState, DataSeen, EtcdData, Fact, NotLost, ObjectSeen, PhaseId, Recover, Skipped, Step,
    Violation, lint, lost_for_good, survivor,
};
use kayak_core::render::component::etcd::Order;

use crate::common::{cluster, keys};
use crate::fleet::{Fleet, phases, steps};

/// All nodes run, but all objects of kayak are deleted. The API comes from a checkpoint.
fn without_objects(yaml: &str) -> Fleet {
    let mut fleet = Fleet::healthy(yaml);
    for object in fleet.api().objects.values_mut() {
        *object = ObjectSeen::Missing;
    }
    fleet.seen.holding.retain(|check| matches!(check, Check::Member(_) | Check::ApiServes));
    fleet.seen.nodes.values_mut().for_each(|node| node.checkpoints = node.member);
    fleet.named.recover = Some(Recover::default());
    fleet
}

/// Of three controllers one is lost and one has lost its majority. Without a majority there is no API.
fn without_majority() -> Fleet {
    let mut fleet = without_objects("controllers: 3\nworkers: 1");
    fleet.seen.api = Fact::Unknown("no API server answers".into());
    fleet.seen.holding.clear();
    let lost = fleet.node("controller-1");
    (lost.container, lost.member, lost.checkpoints) = (ContainerState::Absent, false, false);
    recover(&mut fleet).etcd = Some(EtcdData::Member("controller-0".into()));
    fleet
}

fn recover(fleet: &mut Fleet) -> &mut Recover {
    fleet.named.recover.as_mut().unwrap()
}

/// Checkpoints need the default roles of Kubernetes in the API. The temporary API server creates them again.
#[test]
fn recovery_uses_a_temporary_control_plane_even_with_checkpoints() {
    let mut fleet = without_objects("");
    let plan = fleet.plan();
    let expected = [
        PhaseId::Temporary,
        PhaseId::Inject,
        PhaseId::SelfHosted,
        PhaseId::HandOver,
        PhaseId::Pivot,
        PhaseId::Verify,
    ];
    let later: Vec<_> = phases(&plan).into_iter().filter(|id| *id != PhaseId::Nodes).collect();
    assert_eq!(later, expected);
    let serves = Check::TemporaryServes("controller-0".into());
    let temporary = plan.phases.iter().find(|phase| phase.id == PhaseId::Temporary).unwrap();
    assert!(temporary.gate.contains(&serves), "the old API may still answer");
    assert_eq!(plan.skipped, []);

    fleet.named.recover = None;
    assert!(!steps(&fleet.plan()).iter().any(|step| matches!(step, Step::PlaceTemporary(_))));
}

#[test]
fn temporary_control_plane_can_be_kept_for_repairs() {
    let mut fleet = without_objects("controllers: 3\nworkers: 1");
    recover(&mut fleet).stays = true;
    let mut plan = fleet.plan();
    assert_eq!(plan.skipped, [Skipped::TemporaryStays("controller-0".into())]);
    assert_eq!(steps(&plan), [&Step::PlaceTemporary("controller-0".into())], "no object is changed");
    plan.skipped.clear();
    assert_eq!(lint(&plan, &fleet.seen), [Violation::TemporaryStays { node: "controller-0".into() }]);

    // The next `kayak up` replaces it.
    fleet.named.recover = None;
    fleet.seen.nodes.values_mut().for_each(|node| node.temporary = true);
    assert!(steps(&fleet.plan()).contains(&&Step::RemoveTemporary("controller-0".into())));
}

#[test]
fn keys_of_another_cluster_are_detected() {
    let cluster = cluster("");
    let ours = keys(&cluster);
    assert_eq!(ours.differing_root(&keys(&cluster)), None);
    let mut theirs = keys(&cluster);
    theirs.encryption_key = Some(Secret::new("ANOTHER KEY".into()));
    assert_eq!(ours.differing_root(&theirs), Some("encryption"));
    theirs.pairs.get_mut("etcd-ca").unwrap().certificate = "ANOTHER CA".into();
    assert_eq!(ours.differing_root(&theirs), Some("etcd-ca"));
    let mut renewed = keys(&cluster);
    renewed.pairs.get_mut("admin").unwrap().certificate = "RENEWED".into();
    assert_eq!(ours.differing_root(&renewed), None);
}

#[test]
fn after_a_lost_majority_one_member_continues_and_others_rejoin() {
    insta::assert_snapshot!("lost_majority", without_majority().plan());
}

/// Breaks a valid plan in one way after another.
#[test]
fn lint_finds_each_violation_of_a_recovery() {
    let fleet = without_majority();
    let node = || "controller-0".to_owned();
    let lint_without = |step: &Step| {
        let mut plan = fleet.plan();
        plan.phases.iter_mut().for_each(|phase| phase.steps.retain(|other| other != step));
        lint(&plan, &fleet.seen)
    };
    let discard = Step::Order { node: "controller-2".into(), order: Order::Discard };
    assert_eq!(lint_without(&discard), [Violation::LeavesData { node: "controller-2".into() }]);
    assert_eq!(lint_without(&Step::StopNode(node())), [Violation::OrdersRunning { node: node() }]);

    let mut two = fleet.plan();
    let nodes = two.phases.iter_mut().find(|phase| phase.id == PhaseId::Nodes).unwrap();
    let at = nodes.steps.iter().position(|step| *step == discard).unwrap();
    nodes.steps[at] = Step::Order { node: "controller-2".into(), order: Order::Alone };
    let found = lint(&two, &fleet.seen);
    assert!(found.contains(&Violation::BeginsAnother { node: node() }), "{found:?}");

    let mut with_majority = without_majority();
    with_majority.seen.holding.insert(Check::Member("controller-2".into()));
    let found = lint(&with_majority.unchecked_plan(), &with_majority.seen);
    assert!(found.contains(&Violation::AbandonsMajority { node: node() }), "{found:?}");
}

#[test]
fn new_machine_restores_a_snapshot() {
    let mut fleet = without_majority();
    recover(&mut fleet).etcd = Some(EtcdData::File("backup.db".into()));
    for node in fleet.seen.nodes.values_mut() {
        (node.container, node.member, node.checkpoints) = (ContainerState::Absent, false, false);
    }
    let plan = fleet.plan();
    let nodes = plan.phases.iter().find(|phase| phase.id == PhaseId::Nodes).unwrap();
    let node = || "controller-0".to_owned();
    let expected = [
        Step::PrepareNetwork,
        Step::CreateNode(node()),
        Step::GiveEtcdData { node: node(), file: "backup.db".into() },
        Step::Order { node: node(), order: Order::Restore },
        Step::StartNode(node()),
    ];
    assert_eq!(nodes.steps, expected, "it does not start an empty cluster");
    assert!(nodes.gate.contains(&Check::Member(node())));
}

/// What the API shows before the restoration says nothing about the objects in the snapshot.
#[test]
fn running_cluster_stops_for_a_snapshot_and_gets_all_objects_again() {
    let mut fleet = Fleet::healthy("controllers: 3");
    let etcd = Some(EtcdData::File("backup.db".into()));
    fleet.named.recover = Some(Recover { etcd, ..Recover::default() });
    let plan = fleet.plan();
    let steps = steps(&plan);
    let stopped = |step: &&&Step| matches!(step, Step::StopNode(_));
    assert_eq!(steps.iter().filter(stopped).count(), 3, "{plan}");
    let applied = steps.iter().filter_map(|step| match step {
        Step::Apply(ids) => Some(ids.len()),
        _ => None,
    });
    assert_eq!(applied.sum::<usize>(), fleet.objects.len(), "{plan}");
}

#[test]
fn only_the_last_controller_with_data_continues_alone() {
    let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    let controllers = |names: &str| {
        let seen = |name: &str| DataSeen {
            node: name.trim_end_matches('-').into(),
            is_remote: name.starts_with('m'),
            has_data: !name.ends_with('-'),
        };
        names.split(' ').map(seen).collect::<Vec<_>>()
    };
    // Controllers without data have a dash, and those of other machines begin with `m`.
    let majority = |left| Err(NotLost::MajorityLeft { left: names(left), of: 3 });
    let table: [(&str, &[&str], Result<&str, NotLost>); 10] = [
        ("c0 c1- c2", &["c1", "c2"], Ok("c0")),
        ("c0 c1- c2", &["c0", "c1"], Ok("c2")),
        ("c0 c1- c2", &["c9"], Err(NotLost::NoController("c9".into()))),
        ("c0 c1- c2", &["c1"], majority(&["c0", "c2"])),
        ("c0 c1- c2", &["c0", "c1", "c2"], Err(NotLost::NobodyLeft)),
        ("c0 c1 c2 c3 c4", &["c0", "c1", "c2"], Err(NotLost::SeveralLeft(names(&["c3", "c4"])))),
        ("c0 m2 m3", &["m2", "m3"], Ok("c0")),
        ("c0 m2 m3", &["m2"], majority(&["c0", "m3"])),
        ("c0 m2 m3", &["c0", "m2"], Err(NotLost::OtherMachine("m3".into()))),
        ("c0- m2 m3", &["m2", "m3"], Err(NotLost::NobodyLeft)),
    ];
    for (all, lost, expected) in table {
        assert_eq!(survivor(&controllers(all), &names(lost)), expected.map(str::to_owned), "{all} {lost:?}");
    }
    assert_eq!(lost_for_good(&controllers("c0 c1- c2-")), Some(names(&["c1", "c2"])));
    for hopeful in ["c0 c1 c2", "c0 c1- c2", "c0- c1- c2-", "c0", "c0- m2 m3"] {
        assert_eq!(lost_for_good(&controllers(hopeful)), None, "{hopeful}");
    }
}
