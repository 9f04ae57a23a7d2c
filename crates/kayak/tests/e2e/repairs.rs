//! kayak's own workloads are broken or deleted. The cluster keeps working, and `kayak status` names the command that
//! repairs them.

use std::time::{Duration, Instant};

use kayak_core::node::checkpoint::is_checkpoint;

use crate::cluster::{Cluster, FIRST, eventually, show};
use crate::control_plane::API_SERVER;
use crate::measure::{assert_within, record};
use crate::status::wait_until_healthy;
use crate::{checkpoints, web};

const MANAGER: &str = "deployment/kube-controller-manager";
const SCHEDULER: &str = "deployment/kube-scheduler";
const PROXY: &str = "daemonset/kube-proxy";
const FLANNEL: &str = "daemonset/flannel";
const COREDNS: &str = "deployment/coredns";

pub const UNDO: &str = "kubectl -n kube-system rollout undo NAME";
const REVERT: &str = "kayak up --revert NAME";
const UP: &str = "kayak up";

/// Waits until a new pod runs: API, controller manager, scheduler, kubelet and pod network work.
pub fn assert_new_pods_run(cluster: &Cluster, since: Instant, what: &str) {
    let kubectl = |arguments: &[&str], expected: &str| {
        eventually(what, || {
            let output = cluster.try_kubectl(&[&["--request-timeout=2s"], arguments].concat());
            let is_expected = String::from_utf8_lossy(&output.stdout).contains(expected);
            if output.status.success() && is_expected { Ok(()) } else { Err(show(&output)) }
        });
    };
    kubectl(&["create", "deployment", "probe", "--image=e2e.local/web:docker"], "");
    kubectl(&["get", "deployment", "probe", "-o", "jsonpath={.status.readyReplicas}"], "1");
    assert_within(&format!("{what}: a new pod"), since.elapsed(), Duration::from_secs(30));
    kubectl(&["delete", "deployment", "probe", "--now"], "");
}

/// A workload that does not run, a part of the reason in `kayak status`, and the command that it names; `NAME` stands for
/// the workload.
pub type Broken = (&'static str, &'static str, &'static str);

/// Waits until `kayak status` names the expected commands, and runs each once.
pub fn repair_by_status(cluster: &Cluster, workloads: &[Broken]) {
    let mut commands = eventually("the causes", || {
        let (report, _) = cluster.status();
        let command = |(workload, part, fix): &Broken| {
            let (kind, name) = workload.split_once('/').unwrap();
            let text = format!("{kind}/kube-system/{name} is rolled out");
            let mut checks = report["checks"].as_array().unwrap().iter();
            let check = checks.find(|check| check["text"] == text.as_str());
            let check = check.ok_or("the check is missing")?;
            let fix = fix.replace("NAME", workload);
            let is_named = check["reason"].to_string().contains(part) && check["fixes"][0] == fix.as_str();
            if is_named { Ok(fix) } else { Err(check.to_string()) }
        };
        workloads.iter().map(command).collect::<Result<Vec<_>, String>>()
    });
    commands.dedup();
    for command in commands {
        let start = Instant::now();
        let arguments: Vec<_> = command.split(' ').collect();
        match arguments.split_first().unwrap() {
            (&"kubectl", arguments) => drop(cluster.kubectl(arguments)),
            (&"kayak", arguments) => drop(cluster.kayak(arguments)),
            other => panic!("{other:?}"),
        }
        record(&format!("{command}: {:.1?}", start.elapsed()));
    }
    for (workload, ..) in workloads {
        cluster.wait_for_rollout(workload);
    }
    assert_repaired(cluster);
}

fn assert_repaired(cluster: &Cluster) {
    wait_until_healthy(cluster);
    checkpoints::wait_until_inactive(cluster);
    cluster.assert_plan_is_empty();
}

fn add_unknown_flag(cluster: &Cluster, workload: &str) {
    let patch = r#"[{"op":"add","path":"/spec/template/spec/containers/0/args/-","value":"--no-such-flag"}]"#;
    cluster.kube_system(&["patch", workload, "--type=json", "-p", patch]);
}

fn set_missing_image(cluster: &Cluster, workload: &str) {
    let (_, container) = workload.split_once('/').unwrap();
    cluster.kube_system(&["set", "image", workload, &format!("{container}=kayak.local/nothing:v1")]);
}

pub fn status_names_the_command_that_repairs_each_workload(cluster: &Cluster) {
    web::deploy(cluster);
    checkpoints::wait_until_kept(cluster);
    let all = [MANAGER, SCHEDULER, API_SERVER, PROXY, FLANNEL, COREDNS];
    let start = Instant::now();
    cluster.kube_system(&[&["delete"], &all[..]].concat());
    assert_new_pods_run(cluster, start, "all workloads of kayak deleted");
    repair_by_status(cluster, &all.map(|workload| (workload, "it does not exist", UP)));
    eventually("the name of a Service", || web::answers_by_name(cluster));

    for workload in [MANAGER, SCHEDULER, PROXY] {
        add_unknown_flag(cluster, workload);
    }
    for workload in [FLANNEL, COREDNS] {
        set_missing_image(cluster, workload);
    }
    assert_new_pods_run(cluster, Instant::now(), "unknown flags and missing images");
    let failing = [MANAGER, SCHEDULER, PROXY].map(|workload| (workload, "ends with code", UNDO));
    let waiting = [FLANNEL, COREDNS].map(|workload| (workload, "waits: ", UNDO));
    repair_by_status(cluster, &[&failing[..], &waiting].concat());
}

/// Where `rollout undo` would not help, `kayak up --revert` does.
pub fn revert_repairs_workloads_without_a_good_revision(cluster: &Cluster) {
    checkpoints::wait_until_kept(cluster);
    // One after another, since `up` waits for all workloads.
    for workload in [MANAGER, SCHEDULER] {
        let start = Instant::now();
        cluster.kube_system(&["scale", workload, "--replicas=0"]);
        assert_new_pods_run(cluster, start, &format!("{workload} scaled to 0"));
        repair_by_status(cluster, &[(workload, ".spec.replicas is 0 instead of 1", REVERT)]);
    }

    add_unknown_flag(cluster, PROXY);
    // A template that its controller has not seen becomes no revision.
    let generations = "jsonpath={.metadata.generation} {.status.observedGeneration}";
    cluster.wait_for(&["-n", "kube-system", "get", PROXY, "-o", generations], |both| {
        both.split_once(' ').is_some_and(|(current, seen)| current == seen)
    });
    set_missing_image(cluster, PROXY);
    cluster.kube_system(&["rollout", "undo", PROXY]);
    assert!(!cluster.status().1, "the revision before is broken, too");
    cluster.kayak(&["up", "--revert", PROXY]);
    assert_repaired(cluster);
}

/// The new Node has no label of controllers until `kayak up` applies it. Until then the control plane runs from checkpoints.
pub fn deleted_node_is_registered_again(cluster: &Cluster) {
    checkpoints::wait_until_kept(cluster);
    let start = Instant::now();
    cluster.kubectl(&["delete", "node", FIRST]);
    let ready = "jsonpath={.status.conditions[?(@.type=='Ready')].status}";
    cluster.wait_for(&["get", "node", FIRST, "-o", ready], |status| status == "True");
    record(&format!("the node was Ready after its object was deleted: {:.1?}", start.elapsed()));
    assert_new_pods_run(cluster, Instant::now(), "the Node deleted");
    // There is a moment without an API, after the DaemonSet has removed its pod.
    eventually("the API server's checkpoint", || {
        let instances = cluster.agent_status(FIRST).frontends.remove("kube-apiserver").unwrap_or_default();
        let serves = instances.iter().any(|it| it.ready && is_checkpoint(&it.pod));
        if serves { Ok(()) } else { Err(format!("{instances:?}")) }
    });
    eventually("the cause in the status", || {
        let status = show(&cluster.command(&["status"]).output().unwrap());
        if status.contains("has no label") && status.contains("(`kayak up` fixes it)") {
            Ok(())
        } else {
            Err(status)
        }
    });
    cluster.kayak(&["recover", "--yes"]);
    assert_repaired(cluster);
    // The kubelet rejected the pods that need the label. Their controllers have replaced them, but keep them.
    cluster.kube_system(&["delete", "pods", "--field-selector=status.phase=Failed"]);
}
