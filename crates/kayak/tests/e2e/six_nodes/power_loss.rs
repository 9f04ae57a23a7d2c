//! Most or all nodes lose power.

use std::time::{Duration, Instant};

use super::{CONTROLLERS, WORKERS, nodes, wait_until_complete};
use crate::checkpoints;
use crate::cluster::{Cluster, FIRST, eventually};
use crate::drill::drill;
use crate::measure::{assert_within, record};
use crate::power_loss::{resume, survive_bad_rollout};
use crate::web;

fn wait_until_kept(cluster: &Cluster) {
    for node in CONTROLLERS {
        checkpoints::wait_until_kept_on(cluster, node);
    }
}

/// Asks the web server of the next worker by name, from a pod on each worker.
fn workers_reach_each_other(cluster: &Cluster) -> Result<(), String> {
    WORKERS.iter().zip(WORKERS.iter().cycle().skip(1)).try_for_each(|(node, next)| {
        web::fetch_in_pod(cluster, &format!("web-{node}"), &format!("web-{next}.default.svc.cluster.local"))
    })
}

pub fn all_nodes_recover_from_power_loss(cluster: &Cluster) {
    wait_until_kept(cluster);
    let drilled = drill(cluster, &["cold-start"]).remove(0);
    let healthy = Instant::now();
    eventually("Services", || workers_reach_each_other(cluster));
    let took = drilled.seconds("/well").unwrap() + healthy.elapsed();
    assert_within("Services after a power loss", took, drilled.seconds("/promised/well").unwrap());
    checkpoints::wait_until_inactive(cluster);
    wait_until_complete(cluster);
    cluster.assert_plan_is_empty();
}

/// Their kubelets ask for the API less and less often.
pub fn workers_that_boot_minutes_before_controllers_join(cluster: &Cluster) {
    wait_until_kept(cluster);
    let since = cluster.cut_power(&nodes());
    for node in WORKERS {
        cluster.start_node(node);
    }
    std::thread::sleep(Duration::from_mins(3));
    let took = resume(cluster, &since, || workers_reach_each_other(cluster));
    assert_within("the start of controllers after the workers", took, Duration::from_secs(75));
    wait_until_complete(cluster);
}

pub fn recover_rebuilds_etcd_after_two_controllers_are_lost(cluster: &Cluster) {
    let pod = || cluster.kubectl(&["get", "pod", "web-worker-1", "-o", "jsonpath={.metadata.uid}"]);
    let before = pod();
    let [_, lost @ ..] = CONTROLLERS;
    cluster.cut_power(&lost);
    eventually("the report of the lost majority", || {
        let output = cluster.command(&["status"]).output().unwrap();
        let status = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = "✗ etcd on `controller-0` is not a healthy member:";
        if status.lines().any(|it| it.starts_with(line)) { Ok(()) } else { Err(status) }
    });
    for node in lost {
        std::fs::remove_dir_all(cluster.directory().join("nodes").join(node)).unwrap();
    }
    let start = Instant::now();
    cluster.kayak(&["recover", "--lost", &lost.join(","), "--yes"]);
    record(&format!("recovered after the loss of two controllers: {:.1?}", start.elapsed()));
    wait_until_complete(cluster);
    checkpoints::wait_until_inactive(cluster);
    cluster.assert_plan_is_empty();
    assert_eq!(pod(), before, "pods of workers keep running");
    cluster.load_web_image();
    web::wait_until_ready(cluster);
}

pub fn bad_rollout_and_power_loss_leave_an_api_on_three_controllers(cluster: &Cluster) {
    wait_until_kept(cluster);
    survive_bad_rollout(cluster, &nodes());
    assert_eq!(cluster.agent_status(FIRST).checkpoints.len(), 3);
    wait_until_complete(cluster);
}
