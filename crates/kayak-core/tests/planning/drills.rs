//! Faults of `kayak drill`: their targets, and whether a cluster survives them.

use std::collections::{BTreeMap, BTreeSet};

use kayak_core::base::paths::{BINARY, NODE_CONFIG};
use kayak_core::cluster::Cluster;
use kayak_core::operations::drill::{FAULTS, Fault, Injection, Places, Refusal, Repair};
use kayak_core::plan::{Check, ContainerState, Observed, Violation};
use kayak_core::render::assets::Content;
use serde_json::Value;

use crate::common::assets;
use crate::fleet::Fleet;

fn cluster(controllers: u32, workers: u32) -> Cluster {
    crate::common::cluster(&format!("controllers: {controllers}\nworkers: {workers}"))
}

/// All nodes run with checkpoints, except those in `down`.
fn seen(controllers: u32, workers: u32, down: &[&str]) -> Observed {
    let mut fleet = Fleet::absent(&format!("controllers: {controllers}\nworkers: {workers}"));
    fleet.set_nodes(ContainerState::Running);
    fleet.seen.nodes.values_mut().for_each(|node| node.checkpoints = node.member);
    for node in down {
        fleet.node(node).container = ContainerState::Stopped;
    }
    fleet.seen
}

/// All components run, and those of the second controller lead.
fn places(cluster: &Cluster) -> Places {
    let all: BTreeSet<_> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let controllers: BTreeSet<_> = cluster.controllers().map(|node| node.name.clone()).collect();
    let leader = controllers.iter().nth(1).or(controllers.first()).unwrap();
    let runs = |name: &str| (name.to_owned(), controllers.clone());
    let holds = |name: &str| (name.to_owned(), format!("{leader}_12-34"));
    let mut runs: BTreeMap<_, _> =
        ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd", "coredns"].map(runs).into();
    runs.extend(["kube-proxy", "flannel"].map(|name| (name.to_owned(), all.clone())));
    let holders = ["kube-controller-manager", "kube-scheduler"].map(holds).into();
    Places { leader: Some(leader.clone()), runs, holders }
}

fn refused(cluster: &Cluster, seen: &Observed) -> BTreeMap<&'static str, String> {
    let refused = |fault: &'static Fault| {
        let nodes = fault.at(cluster, &places(cluster), None).unwrap();
        Some((fault.name, fault.refused(&nodes, seen)?.to_string()))
    };
    FAULTS.iter().filter_map(refused).collect()
}

/// The command lines of all programs on a controller.
fn commands() -> Vec<String> {
    let all = assets("");
    let files = all.node_files("controller-0");
    let read = |path: &str| -> Value {
        let Content::File(text) = files[path] else { panic!("{path} is a link") };
        serde_saphyr::from_str(std::str::from_utf8(text).unwrap()).unwrap()
    };
    let mut pods = vec![read("/etc/kubernetes/manifests/etcd.yaml")["spec"].clone()];
    pods.extend(all.objects().unwrap().iter().map(|it| it.value()["spec"]["template"]["spec"].clone()));
    let containers = pods.iter().filter_map(|pod| pod["containers"].as_array()).flatten().cloned();
    let units = read(NODE_CONFIG)["units"].as_array().unwrap().clone();
    let command = |it: Value| {
        let parts = ["command", "args"].into_iter().filter_map(|part| it[part].as_array()).flatten();
        parts.filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    };
    units.into_iter().chain(containers).map(command).chain([format!("{BINARY} agent")]).collect()
}

#[test]
fn killed_programs_exist() {
    let commands = commands();
    for fault in FAULTS {
        if let Injection::KillUnit(program) | Injection::KillComponent(_, program) = fault.injection {
            // kayak's entry point becomes the program in its arguments.
            let is_it = |command: &String| format!(" {command} ").contains(&format!(" {program} "));
            assert!(commands.iter().any(is_it), "{program} is not in {commands:#?}");
        }
    }
}

#[test]
fn faults_that_cost_the_majority_are_refused() {
    let names = |controllers, workers, down: &[&str]| {
        let refused = refused(&cluster(controllers, workers), &seen(controllers, workers, down));
        refused.into_keys().collect::<Vec<_>>()
    };
    let message = "it would remove etcd on `controller-0` from the cluster and leave etcd without a majority";
    assert_eq!(refused(&cluster(1, 0), &seen(1, 0, &[])), [("member-loss", message.to_owned())].into());
    assert_eq!(names(2, 1, &[]), ["etcd", "member-loss", "node"]);
    assert_eq!(names(3, 1, &[]), [""; 0]);
    assert_eq!(names(3, 1, &["controller-2"]), ["etcd", "member-loss", "node"]);
    let worker = ["worker-0".to_owned()];
    assert_eq!(Fault::named("node").unwrap().refused(&worker, &seen(2, 1, &[])), None);
}

#[test]
fn bad_rollouts_need_a_checkpoint() {
    let mut seen = seen(1, 0, &[]);
    seen.nodes.get_mut("controller-0").unwrap().checkpoints = false;
    let refused = refused(&cluster(1, 0), &seen);
    let names: Vec<_> = refused.keys().copied().collect();
    assert_eq!(names, ["bad-etcd-ca", "bad-flag", "bad-image", "member-loss"]);
    assert!(refused["bad-flag"].starts_with("`controller-0` has no checkpoint"), "{refused:?}");
}

#[test]
fn faults_hit_leaders_unless_a_node_is_named() {
    let cluster = cluster(3, 2);
    let places = places(&cluster);
    let at = |name: &str, node| Fault::named(name).unwrap().at(&cluster, &places, node);
    let one = |node: &str| Ok(vec![node.to_owned()]);
    for leader in ["etcd", "node", "member-loss", "kube-scheduler", "kube-controller-manager"] {
        assert_eq!(at(leader, None), one("controller-1"), "{leader}");
    }
    assert_eq!(at("kube-apiserver", None), one("controller-0"));
    assert_eq!(at("kubelet", None), one("worker-1"));
    assert_eq!(at("kube-proxy", None), one("worker-1"));
    assert_eq!(at("cold-start", None).unwrap().len(), 5);
    assert_eq!(at("bad-flag", None).unwrap().len(), 3);

    assert_eq!(at("node", Some("worker-0")), one("worker-0"));
    assert_eq!(at("etcd", Some("worker-0")), Err(Refusal::NotThere("worker-0".into())));
    assert_eq!(at("node", Some("worker-9")), Err(Refusal::NotThere("worker-9".into())));
    assert_eq!(at("cold-start", Some("worker-0")), Err(Refusal::WholeCluster));
    let nowhere = Fault::named("flannel").unwrap().at(&cluster, &Places::default(), None);
    assert_eq!(nowhere, Err(Refusal::Nowhere));
}

#[test]
fn only_dangerous_faults_can_be_forced() {
    let violation = Violation::LosesQuorum { step: "x".into() };
    assert!(Refusal::NotSurvived(violation).may_be_forced());
    assert!(Refusal::NoCheckpoint("a".into()).may_be_forced());
    assert!(!Refusal::WholeCluster.may_be_forced() && !Refusal::NotThere("a".into()).may_be_forced());
}

#[test]
fn every_fault_has_checks_for_its_recovery() {
    let cluster = cluster(3, 1);
    for fault in FAULTS {
        assert_eq!(Fault::named(fault.name), Some(fault));
        let nodes = fault.at(&cluster, &places(&cluster), None).unwrap();
        assert!(!fault.back(&cluster, &nodes).is_empty(), "{}", fault.name);
    }
    let node = Fault::named("node").unwrap();
    let (worker, controller) = (["worker-0".to_owned()], ["controller-0".to_owned()]);
    let waits_for_etcd =
        |nodes| node.back(&cluster, nodes).iter().any(|check| matches!(check, Check::Member(_)));
    assert!(!waits_for_etcd(&worker) && waits_for_etcd(&controller));
    assert_eq!(node.repair(), Repair::Resume);
    assert!(node.keeps_serving(&cluster, &controller));
    assert!(!node.keeps_serving(&self::cluster(1, 1), &controller));
    assert!(!node.keeps_serving(&self::cluster(2, 0), &controller));
}
