//! Controllers of the configuration that lose their label, and get it again.

use std::collections::BTreeSet;

use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::plan::{ContainerState, EtcdData, Fact, NodeSeen, Plan, Recover, Step};
use kayak_core::render::assets::Assets;

use crate::common::{cluster, keys};
use crate::fleet::{Fleet, node_seen, steps};

const THREE: &str = "controllers: 3";
const NODE: &str = "controller-0";

/// [`NODE`] and the `demoted` nodes run with the files of the other role.
fn changing(yaml: &str, demoted: &[&str]) -> Fleet {
    let cluster = cluster(yaml).with_demoted(&demoted.iter().map(|name| (*name).into()).collect()).unwrap();
    let mut fleet = Fleet::healthy_with(Assets::render(&cluster, &keys(&cluster)).unwrap());
    for name in demoted.iter().chain(&[NODE]) {
        let seen = node_seen(ContainerState::Running, demoted.contains(name));
        *fleet.node(name) = NodeSeen { stale_files: vec![NODE_CONFIG.into()], changes_role: true, ..seen };
    }
    fleet
}

/// Returns the first word of each step for [`NODE`].
fn verbs(plan: &Plan) -> String {
    let all = steps(plan).into_iter().map(ToString::to_string).filter(|step| step.contains(NODE));
    all.map(|step| step.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
}

#[test]
fn demoted_node_leaves_etcd_before_it_restarts_as_a_worker() {
    insta::assert_snapshot!("demotion", changing("controllers: 3\nworkers: 1", &[NODE]).plan());
    assert_eq!(verbs(&changing(THREE, &[]).plan()), "stop create write start");
}

#[test]
fn demoted_node_starts_with_its_former_files_while_it_has_a_vote() {
    let mut fleet = changing(THREE, &[NODE, "controller-1"]);
    for node in fleet.seen.nodes.values_mut() {
        (node.container, node.checkpoints) = (ContainerState::Stopped, true);
    }
    (fleet.seen.api, fleet.seen.holding) = (Fact::Unknown("no node runs".into()), BTreeSet::new());
    assert_eq!(verbs(&fleet.plan()), "create start delete remove stop create write start apply");
}

#[test]
fn member_of_a_demoted_node_with_a_new_disk_is_removed() {
    let mut fleet = changing(THREE, &[NODE]);
    (fleet.node(NODE).container, fleet.node(NODE).member) = (ContainerState::Absent, false);
    assert_eq!(verbs(&fleet.plan()), "delete remove create write start");
}

#[test]
fn restore_discards_the_data_of_a_node_whose_demotion_was_interrupted() {
    let mut fleet = changing(THREE, &[NODE]);
    fleet.named.recover = Some(Recover { etcd: Some(EtcdData::File("/a.db".into())), ..Recover::default() });
    assert!(!steps(&fleet.plan()).contains(&&Step::RemoveMember(NODE.into())));
}

#[test]
fn node_is_demoted_beside_a_temporary_control_plane() {
    let mut fleet = changing(THREE, &[NODE]);
    fleet.node("controller-1").temporary = true;
    assert_eq!(
        verbs(&fleet.plan()),
        "delete remove stop create write start",
        "no other worker could take its pods"
    );
}
