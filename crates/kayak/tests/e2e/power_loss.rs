//! Nodes lose power and start again, with healthy and with broken control planes.

use std::process::Stdio;
use std::time::{Duration, Instant};

use kayak_core::base::paths::CONTAINERD_DATABASES;
use serde_json::Value;

use crate::cluster::{Cluster, FIRST, Running, eventually};
use crate::control_plane::API_SERVER;
use crate::measure::assert_within;
use crate::repairs::{UNDO, assert_new_pods_run, repair_by_status};
use crate::{checkpoints, image, web};

/// Starts all nodes as a boot does, and waits until every pod runs and `check` succeeds. Returns how long that took.
pub fn resume(cluster: &Cluster, since: &str, check: impl Fn() -> Result<(), String>) -> Duration {
    let start = Instant::now();
    cluster.kayak(&["resume"]);
    pods_started(cluster, since, "--selector=app.kubernetes.io/name in (coredns,flannel,kube-proxy)")
        .unwrap();
    eventually("all pods", || all_pods_started(cluster, since));
    eventually("Services", check);
    let took = start.elapsed();
    checkpoints::wait_until_inactive(cluster);
    cluster.assert_plan_is_empty();
    took
}

fn all_pods_started(cluster: &Cluster, since: &str) -> Result<(), String> {
    pods_started(cluster, since, "--selector=")
}

/// Whether all containers were started after `since`: at first the API still shows the state before the power loss.
fn pods_started(cluster: &Cluster, since: &str, selector: &str) -> Result<(), String> {
    let output = cluster.try_kubectl(&["--request-timeout=3s", "get", "pods", "-A", "-o", "json", selector]);
    let list: Value = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
    for pod in list["items"].as_array().ok_or("no list")? {
        let name = pod["metadata"]["name"].as_str().unwrap();
        if name.starts_with("checkpoint-") || pod["status"]["phase"] == "Succeeded" {
            continue;
        }
        let containers = pod["status"]["containerStatuses"].as_array().cloned().unwrap_or_default();
        let is_new = |container: &Value| {
            let started = container["state"]["running"]["startedAt"].as_str();
            container["ready"] == true && started.is_some_and(|started| started >= since)
        };
        if containers.is_empty() || !containers.iter().all(is_new) {
            return Err(format!("{name} does not run"));
        }
    }
    Ok(())
}

/// The API servers that are not terminating: pods and their nodes.
pub fn api_servers(cluster: &Cluster) -> Vec<(String, String)> {
    let pods = cluster.list(&["-n", "kube-system", "pods", "-l", "app.kubernetes.io/name=kube-apiserver"]);
    let pods = pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    pods.map(|pod| (text(&pod["metadata"]["name"]), text(&pod["spec"]["nodeName"]))).collect()
}

/// The new API servers cannot start. The old ones serve until they are deleted; then all nodes lose power, and a
/// checkpoint serves until the rollout is undone.
pub fn survive_bad_rollout(cluster: &Cluster, nodes: &[&str]) {
    let old = api_servers(cluster);
    cluster.kube_system(&["set", "image", API_SERVER, "kube-apiserver=kayak.local/nothing:v1"]);
    eventually("a new pod beside the old ones", || {
        let now = api_servers(cluster);
        let is_beside = now.len() > old.len() && old.iter().all(|pod| now.contains(pod));
        if is_beside { Ok(()) } else { Err(format!("{now:?}")) }
    });
    assert_new_pods_run(cluster, Instant::now(), "a rollout with a missing image");

    let old: Vec<_> = old.iter().map(|(pod, _)| pod.as_str()).collect();
    cluster.kube_system(&[&["delete", "pod", "--wait=false"], &old[..]].concat());
    cluster.cut_power(nodes);
    let start = Instant::now();
    let mut resume = cluster.command(&["resume", "--timeout=10"]);
    let mut resume = Running(resume.stdout(Stdio::null()).spawn().unwrap());
    cluster.wait_for(&["--request-timeout=1s", "get", "--raw", "/readyz"], |_| true);
    assert_within("the API after a bad rollout and a power loss", start.elapsed(), Duration::from_secs(30));
    assert!(!resume.0.wait().unwrap().success(), "the stored template cannot be rolled out");
    repair_by_status(cluster, &[(API_SERVER, "its pod `", UNDO)]);
}

pub fn bad_rollout_keeps_old_api_server_serving_and_survives_power_loss(cluster: &Cluster) {
    checkpoints::wait_until_kept(cluster);
    survive_bad_rollout(cluster, &[FIRST]);
}

/// The API has no pods of the control plane any more. The newest checkpoint is damaged, and files of containerd and kubelet
/// are empty.
pub fn node_recovers_with_damaged_files_and_without_control_plane_pods(cluster: &Cluster) {
    web::deploy(cluster);
    checkpoints::wait_until_kept(cluster);
    let damage =
        "cd /var/lib/kayak/checkpoints/kube-apiserver && mkdir .000099-0.new && echo '{' > current/pod.json";
    cluster.script(FIRST, damage);
    let components = "app.kubernetes.io/name in (kube-apiserver,kube-controller-manager,kube-scheduler)";
    cluster.kube_system(&["delete", "pod", "--force", "--grace-period=0", "-l", components]);
    let var = cluster.directory().join("nodes").join(FIRST).join("var");
    let [database, copy] = ["lib/containerd", "lib/kayak/containerd"]
        .map(|directory| var.join(directory).join(CONTAINERD_DATABASES[0]));
    let pods = var.join("lib/kubelet/allocated_pods_state");
    eventually("a copy of containerd's database", || {
        let copy = std::fs::read(&copy).map_err(|error| error.to_string())?;
        if String::from_utf8_lossy(&copy).contains(image::WEB) { Ok(()) } else { Err("it is old".into()) }
    });
    let since = cluster.cut_power(&[FIRST]);
    std::fs::write(database, "").unwrap();
    std::fs::write(pods, "").unwrap();
    resume(cluster, &since, || web::answers_by_name(cluster));
}

/// Nothing replaces pods without a controller, so the kubelet must not reject one in favour of a checkpoint.
pub fn full_node_keeps_all_pods_after_a_power_loss() {
    let cluster = Cluster::new("e2e-full", 43, "");
    cluster.up();
    cluster.load_web_image();
    let spec = format!("{{ containers: [{{ name: web, image: '{}' }}] }}", image::WEB);
    let pod = |number| {
        format!("---\napiVersion: v1\nkind: Pod\nmetadata: {{ name: web-{number} }}\nspec: {spec}\n")
    };
    cluster.apply(&(0..110).map(pod).collect::<Vec<_>>().concat());
    let running = ["get", "pods", "-A", "--field-selector=status.phase=Running", "-o", "name"];
    let before = cluster.wait_for(&running, |pods| pods.lines().count() == 110);
    eventually("the pending pods in the status", || {
        let (report, is_healthy) = cluster.status();
        let problems = report["problems"].to_string();
        if !is_healthy && problems.contains("Too many pods") { Ok(()) } else { Err(problems) }
    });
    checkpoints::wait_until_kept(&cluster);

    let since = cluster.cut_power(&[FIRST]);
    let start = Instant::now();
    let mut resume = Running(cluster.command(&["resume"]).stdout(Stdio::null()).spawn().unwrap());
    cluster
        .wait_for(&["--request-timeout=2s", "annotate", "--overwrite", "node", FIRST, "written=yes"], |_| {
            true
        });
    let first_write = start.elapsed();
    assert!(resume.0.wait().unwrap().success());
    cluster.wait_for(&running, |pods| pods == before);
    assert_eq!(
        cluster.kubectl(&["get", "pods", "-A", "--field-selector=status.phase=Failed", "-o", "name"]),
        ""
    );
    cluster.kubectl(&["delete", "pods", "--field-selector=spec.nodeName="]);
    eventually("all pods", || all_pods_started(&cluster, &since));
    assert_within(
        "the first write after the power loss of a full node",
        first_write,
        Duration::from_secs(15),
    );
}
