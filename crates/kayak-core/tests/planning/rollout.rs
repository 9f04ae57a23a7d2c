//! Changes of running clusters.

use std::collections::BTreeSet;

use kayak_core::base::paths::CLUSTER_CONFIG;
use kayak_core::cluster::Role;
use kayak_core::config::{EFFECTS, Effect};
use kayak_core::pki::certificates;
use kayak_core::plan::{
    Check, ContainerState, NodeSeen, ObjectSeen, Phase, PhaseId, Plan, Step, Update, Violation, lint, node_id,
};
use kayak_core::render::access::configuration;
use kayak_core::render::assets::{Assets, CLUSTER_FILE, RENDERED};

use crate::common::assets;
use crate::fleet::{Fleet, checks_of, node_seen, phases, present, steps};
use crate::settings::CHANGES;

const ETCD: &str = "/etc/kubernetes/manifests/etcd.yaml";
const KUBELET: &str = "/etc/kubernetes/kubelet/config.yaml";
const API_CERTIFICATE: &str = "/etc/kubernetes/static/kube-apiserver/tls.crt";

/// Runs with the settings of `before`, and is to get those of `after`.
fn changed(before: &str, after: &str) -> Fleet {
    let (old, mut fleet) = (assets(before), Fleet::healthy(after));
    for (name, node) in &mut fleet.seen.nodes {
        let present = old.node_files(name);
        let desired = fleet.assets.node_files(name).into_iter();
        let stale = desired.filter(|(path, content)| present.get(path) != Some(content));
        let stale_files = stale.map(|(path, _)| path).collect();
        if old.cluster.nodes.iter().any(|old| old.name == *name) {
            node.stale_files = stale_files;
        } else {
            *node = NodeSeen { stale_files, ..node_seen(ContainerState::Absent, false) };
            fleet.seen.holding.retain(|check| !checks_of(name).contains(check));
        }
    }
    let old = old.objects().unwrap();
    for object in fleet.assets.objects().unwrap() {
        let seen = match old.iter().find(|old| old.id() == object.id()) {
            None => ObjectSeen::Missing,
            Some(old) if old.value() == object.value() => continue,
            Some(_) => present(&[".spec"], &[]),
        };
        fleet.api().objects.insert(object.id(), seen);
    }
    fleet
}

/// A cluster for which everything is new.
fn outdated(yaml: &str) -> Fleet {
    let mut fleet = Fleet::healthy(yaml);
    for (name, node) in &mut fleet.seen.nodes {
        node.update = Some(Update::All);
        node.missing_images.push("kayak.local/etcd:v2".into());
        node.checkpoints = node.member;
        node.stale_files.push(KUBELET.into());
        if name.starts_with("controller") {
            node.stale_files.extend([ETCD, API_CERTIFICATE].map(str::to_owned));
        }
    }
    for object in fleet.api().objects.values_mut() {
        *object = present(&[".spec"], &[]);
    }
    fleet.api().versions = Some(["v1.36.7", "v1.37.3"].map(str::to_owned));
    fleet
}

#[test]
fn dead_controller_gets_no_pods_of_the_rollout_that_its_removal_causes() {
    let (mut fleet, dead) = (changed("controllers: 3", "controllers: 2"), "controller-2".to_owned());
    (fleet.seen.stale_nodes, fleet.seen.stale_nodes_down) =
        ([(dead.clone(), true)].into(), [dead.clone()].into());
    fleet.named.remove = [format!("node/{dead}")].into();
    let plan = fleet.plan();
    let forgets = steps(&plan).iter().position(|step| **step == Step::ForgetNode(dead.clone())).unwrap();
    assert!(steps(&plan)[..forgets].iter().all(|step| !matches!(step, Step::Apply(_))), "{plan}");
}

#[test]
fn upgrade_changes_one_part_after_another() {
    insta::assert_snapshot!("upgrade", outdated("controllers: 3\nworkers: 1").plan());
}

#[test]
fn downgrade_changes_nodes_first_and_api_servers_last() {
    let mut fleet = outdated("");
    fleet.api().versions.as_mut().unwrap().reverse();
    insta::assert_snapshot!("downgrade", fleet.plan());
}

#[test]
fn joined_machines_follow_one_by_one_and_are_drained_for_a_new_kubelet() {
    let mut fleet = Fleet::healthy("join: true\nnetwork: { mode: host, interface: tun0 }");
    fleet.node("controller-0").update = Some(Update::Agent);
    let joined =
        [("attic", Some(Update::All)), ("shed", Some(Update::Agent)), ("interrupted", None), ("done", None)];
    fleet.api().joined = joined.map(|(name, update)| (name.to_owned(), update)).into();
    fleet.api().cordoned.insert("interrupted".into());
    insta::assert_snapshot!("joined_machines", fleet.plan());
}

#[test]
fn labels_reach_a_node_of_another_machine_only_after_it_has_joined() {
    let mut fleet = Fleet::healthy(
        "join: true\nnetwork: { mode: host, interface: tun0 }\nnodes: [{ name: attic, labels: { disk: big } }]",
    );
    fleet.api().objects.insert(node_id("attic"), ObjectSeen::Missing);
    assert!(fleet.plan().is_empty());
    fleet.api().objects.insert(node_id("attic"), present(&[".metadata.labels.disk"], &[]));
    assert_eq!(fleet.plan().phases[0].steps, [Step::Apply(vec![node_id("attic")])]);
}

#[test]
fn etcd_of_a_promoted_worker_changes_in_its_turn() {
    let before = "workers: 1\nnodes: [{ name: worker-0, mayControl: true }]\n";
    let mut fleet =
        changed(before, &format!("{before}components: {{ etcd: {{ extraArgs: {{ max-wals: 3 }} }} }}"));
    fleet.assets.cluster.nodes[1].role = Role::Controller;
    fleet.node("worker-0").member = true;
    let plan = fleet.plan();
    let writes = plan.phases.iter().filter(|phase| phase.steps.iter().any(|step| step.node().is_some()));
    let gates: Vec<_> = writes.filter_map(|phase| phase.gate.first()).collect();
    let [first, second] = ["controller-0", "worker-0"].map(|node| Check::MemberUpdated(node.into()));
    assert!(gates.ends_with(&[&first, &second]), "{plan}");
}

#[test]
fn node_whose_new_programs_do_not_work_restarts_before_it_is_waited_for() {
    for node in ["controller-1", "worker-1"] {
        let mut fleet = Fleet::healthy("controllers: 3\nworkers: 2");
        fleet.node(node).update = Some(Update::All);
        fleet.seen.holding.retain(|check| check.node() != Some(node));
        fleet.api().cordoned.insert(node.into());
        let plan = fleet.plan();
        assert!(plan.phases[0].steps.contains(&Step::StartNode(node.into())), "{plan}");
        assert!(steps(&plan).iter().any(|step| matches!(step, Step::Uncordon(_))), "{plan}");
        assert!(
            !steps(&plan).iter().any(|step| matches!(step, Step::Drain(_) | Step::UpdateNode(_))),
            "{plan}"
        );
    }
}

#[test]
fn only_node_of_a_role_is_not_drained_and_keeps_running() {
    for yaml in ["", "workers: 1"] {
        let plan = outdated(yaml).plan();
        let steps = steps(&plan);
        assert!(!steps.iter().any(|step| matches!(step, Step::Drain(_) | Step::StopNode(_))), "{plan}");
        let update = steps.iter().position(|step| matches!(step, Step::UpdateNode(_))).unwrap();
        let apply = steps.iter().rposition(|step| matches!(step, Step::Apply(_))).unwrap();
        assert!(apply < update, "{plan}");
        assert_eq!(plan.phases.last().unwrap().id, PhaseId::Verify, "the kubelet has restarted");
    }
}

#[test]
fn only_node_without_checkpoints_is_upgraded_by_a_temporary_control_plane() {
    let mut fleet = outdated("");
    fleet.node("controller-0").outdated.push("its version of kayak".into());
    fleet.node("controller-0").checkpoints = false;
    let plan = fleet.plan();
    assert!(steps(&plan).iter().any(|step| matches!(step, Step::PlaceTemporary(_))), "{plan}");
}

#[test]
fn joined_machines_get_settings_when_they_work_here() {
    let open = "join: true\nnetwork: { mode: host, interface: tun0 }\n";
    let plan = changed(open, &format!("{open}kubelet: {{ config: {{ maxPods: 60 }} }}")).plan();
    let Some(Step::Apply(ids)) = steps(&plan).pop() else { panic!("{plan}") };
    assert_eq!((ids.len(), ids[0].name.as_str()), (1, "kayak-join"));
    assert!(phases(&plan).contains(&PhaseId::Restart), "{plan}");
}

#[test]
fn broken_member_of_etcd_is_repaired_before_others_change() {
    let mut fleet = Fleet::healthy("controllers: 3");
    fleet.seen.nodes.values_mut().for_each(|node| node.stale_files.push(ETCD.into()));
    fleet.seen.holding.remove(&Check::Member("controller-1".into()));
    let plan = fleet.plan();
    let write = |node: &str| Step::WriteFiles { node: node.into(), paths: vec![ETCD.into()] };
    let nodes = ["controller-1", "controller-0", "controller-2"].map(write);
    assert_eq!(steps(&plan), nodes.iter().collect::<Vec<_>>());
    let waits = |phase: &&Phase| phase.gate.contains(&Check::MemberUpdated("controller-1".into()));
    let repaired = plan.phases.iter().position(|phase| waits(&phase)).unwrap();
    let next = plan.phases.iter().position(|phase| phase.steps.contains(&nodes[1])).unwrap();
    assert!(repaired < next, "{plan}");
}

#[test]
fn kubelets_change_one_after_another() {
    let mut fleet = Fleet::healthy("controllers: 1\nworkers: 2");
    fleet.seen.nodes.values_mut().for_each(|node| node.stale_files.push(KUBELET.into()));
    let plan = fleet.plan();
    let restart = PhaseId::Restart;
    assert_eq!(phases(&plan), [restart, restart, restart, PhaseId::Verify]);
    let is_gated = |phase: &Phase| matches!(&phase.gate[..], [Check::UnitsReady(_), Check::NodeReady(_)]);
    assert!(plan.phases[..3].iter().all(is_gated), "{plan}");
}

#[test]
fn cordon_of_an_interrupted_restart_is_removed() {
    let mut fleet = Fleet::healthy("workers: 1");
    fleet.api().cordoned.insert("worker-0".into());
    assert_eq!(steps(&fleet.plan()), [&Step::Uncordon("worker-0".into())]);
}

#[test]
fn lint_refuses_unsafe_changes_of_a_running_cluster() {
    let mut fleet = outdated("controllers: 3");
    let mut together = fleet.plan();
    let (rollouts, others): (Vec<_>, Vec<_>) =
        together.phases.into_iter().partition(|phase| phase.id == PhaseId::Rollout);
    let steps = rollouts.iter().flat_map(|phase| phase.steps.clone()).collect();
    let gate = rollouts.iter().flat_map(|phase| phase.gate.clone()).collect();
    together = Plan { phases: vec![Phase { id: PhaseId::Rollout, steps, gate }], ..Plan::default() };
    let found = lint(&together, &fleet.seen);
    let node = |name: &str| Violation::ChangesMembers { node: name.into() };
    assert!(found.contains(&node("controller-1")) && found.contains(&node("controller-2")), "{found:?}");

    let found = lint(&Plan { phases: others, ..Plan::default() }, &fleet.seen);
    let is_new = |it: &Violation| matches!(it, Violation::NewKubelet { .. });
    assert!(found.iter().any(is_new), "{found:?}");
    fleet.api().versions = Some(["v1.35.12", "v1.37.3"].map(str::to_owned));
    let found = lint(&fleet.unchecked_plan(), &fleet.seen);
    assert!(matches!(found[..], [Violation::SkipsVersion { .. }]), "{found:?}");
}

/// Restarts are planned from the nodes' containers, which the simulator has.
#[test]
fn every_setting_takes_effect_or_is_refused() {
    // These concern the driver only, or select another cluster. `machines::commands_treat_…` and `firewall::` change the former.
    let mut tried = BTreeSet::from(["name", "driver", "network.tunnelPort", "network.firewall"]);
    for &(setting, before, after) in CHANGES {
        tried.insert(setting);
        let (_, effect) = EFFECTS.iter().find(|(name, _)| *name == setting).unwrap();
        let fleet = changed(before, after);
        let refused = fleet.assets.cluster.config.refused_change(&assets(before).cluster.config, false);
        // CAs are compared with the nodes' files, which the simulator has.
        let is_refused = matches!(effect, Effect::Refused(_)) && !setting.starts_with("pki.");
        assert_eq!(refused.is_some(), is_refused, "{setting}: {refused:?}");
        if *effect == Effect::Rollout {
            assert!(has_effect(before, after), "`{setting}` changes nothing");
            fleet.plan();
        }
    }
    let all: BTreeSet<_> = EFFECTS.iter().map(|(setting, _)| *setting).collect();
    assert_eq!(tried, all, "`CHANGES` needs an example of each setting");
}

/// Whether anything but the copies of the configuration differs.
fn has_effect(before: &str, after: &str) -> bool {
    let [old, new] = [before, after].map(assets);
    let is_copy = |path: &str| {
        [CLUSTER_FILE, RENDERED].contains(&path)
            || path.starts_with("manifests/")
            || path.ends_with(CLUSTER_CONFIG)
    };
    let mut files = new.files.iter().filter(|(path, _)| !is_copy(path));
    let objects = |assets: &Assets| {
        let objects = assets.objects().unwrap().into_iter().filter(|object| object.id() != configuration());
        objects.map(|object| object.value().to_string()).collect::<BTreeSet<_>>()
    };
    files.any(|(path, content)| old.files.get(path) != Some(content))
        || certificates(&old.cluster) != certificates(&new.cluster)
        || objects(&old) != objects(&new)
}
