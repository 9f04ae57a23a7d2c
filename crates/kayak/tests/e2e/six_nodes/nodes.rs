//! Nodes are added, drained, rebooted and removed.

use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{CONTROLLERS, LOAD_BALANCER, READS_RESUME, nodes, wait_until_complete};
use crate::client::Poller;
use crate::cluster::{Cluster, FIRST, Running, eventually};
use crate::measure::{assert_within, record};
use crate::settings::memory_limit;
use crate::web;

/// The node that is added.
const NEW: &str = "worker-3";

pub fn up_ends_when_all_configured_nodes_work(cluster: &Cluster) {
    let start = Instant::now();
    let summary = cluster.kayak(&["up"]);
    assert_within("the second `up`", start.elapsed(), Duration::from_secs(5));
    let has = |text: &str, name: &str, states: &[&str]| {
        let is_listed =
            |line: &str| line.starts_with(name) && states.iter().any(|state| line.contains(state));
        assert!(text.lines().any(is_listed), "{name} is not {states:?}: {text}");
    };
    for component in ["kube-controller-manager", "kube-scheduler", "etcd"] {
        has(&summary, component, &[" 3 "]);
    }
    for node in nodes() {
        has(&summary, node, &[" running  yes "]);
    }
    let members = cluster.kayak(&["etcd", "members"]);
    for node in CONTROLLERS {
        has(&members, node, &[" leader ", " follower "]);
    }
    wait_until_complete(cluster);

    for node in cluster.list(&["nodes"]) {
        let name = node["metadata"]["name"].as_str().unwrap();
        let taints = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
        let taint = taints.iter().find(|taint| taint["key"] == "node-role.kubernetes.io/control-plane");
        let effect = taint.and_then(|taint| taint["effect"].as_str());
        assert_eq!(effect, CONTROLLERS.contains(&name).then_some("PreferNoSchedule"), "{name}: {taints:?}");
    }
    let pods = cluster.list(&["-n", "kube-system", "pods"]);
    for component in ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        let pods = pods.iter().filter(|pod| pod["spec"]["containers"][0]["name"] == component);
        let mut nodes: Vec<_> = pods.map(|pod| pod["spec"]["nodeName"].as_str().unwrap()).collect();
        nodes.sort_unstable();
        assert_eq!(nodes, CONTROLLERS, "the nodes of {component}");
    }
    assert_eq!(memory_limit(cluster, "worker-2"), "2147483648");
}

/// Pods that prefer the new node, and lose data when they leave it.
const GUESTS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: { name: guests, namespace: default }
spec:
  replicas: 2
  selector: { matchLabels: { app: guests } }
  template:
    metadata: { labels: { app: guests } }
    spec:
      terminationGracePeriodSeconds: 0
      automountServiceAccountToken: false
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            preference: { matchExpressions: [{ key: kubernetes.io/hostname, operator: In, values: [worker-3] }] }
      volumes: [{ name: scratch, emptyDir: {} }]
      containers:
      - { name: web, image: "e2e.local/web:docker", volumeMounts: [{ name: scratch, mountPath: /scratch }] }
"#;

pub fn worker_is_added_drained_and_removed_when_dead(cluster: &Cluster) {
    let before = cluster.containers_started();
    cluster.kayak(&["up", "--workers", "4"]);
    let mut after = cluster.containers_started();
    after.retain(|pod, _| before.contains_key(pod));
    assert_eq!(after, before, "the new node restarts no container");
    cluster.load_web_image();
    cluster.apply(GUESTS);
    cluster.kubectl(&["rollout", "status", "deployment/guests", "--timeout=60s"]);
    let guests = || {
        let on_new = format!("--field-selector=spec.nodeName={NEW}");
        cluster.list(&["pods", "-l", "app=guests", &on_new]).len()
    };
    assert_eq!(guests(), 2);

    set_disruption_budget(cluster, 2);
    let reasons = ["disruption budget guests needs 2", "loses the data in its emptyDir scratch", "uncordon"];
    cluster.expect(1, &["node", "drain", NEW, "--timeout", "4"], &reasons);
    assert_eq!(guests(), 2, "the budget was respected");
    set_disruption_budget(cluster, 1);
    cluster.kayak(&["node", "drain", NEW]);
    assert_eq!(guests(), 0);
    cluster.kubectl(&["delete", "deployment/guests", "poddisruptionbudget/guests"]);

    cluster.cut_power(&[NEW]);
    record(&format!("the dead node was removed after {:.1?}", remove(cluster, NEW)));
    // Only the last nodes of a role can be removed, and no label makes a controller of a worker without `mayControl`.
    cluster.expect(2, &["node", "remove", "worker-0", "--yes"], &[]);
    let label = cluster.try_kubectl(&["label", "node", "worker-0", "node-role.kubernetes.io/control-plane="]);
    assert!(String::from_utf8_lossy(&label.stderr).contains("`mayControl: true`"), "{label:?}");
}

/// Sets how many guests must be available, and waits until evictions follow that.
fn set_disruption_budget(cluster: &Cluster, available: u32) {
    cluster.apply(&format!(
        "apiVersion: policy/v1\nkind: PodDisruptionBudget\nmetadata: {{ name: guests, namespace: default }}\n\
         spec: {{ minAvailable: {available}, selector: {{ matchLabels: {{ app: guests }} }} }}\n"
    ));
    eventually("the disruption budget", || {
        let budget = cluster.get(&["poddisruptionbudget", "guests"]);
        let status = &budget["status"];
        let is_current = status["observedGeneration"] == budget["metadata"]["generation"];
        let is_set = is_current && status["disruptionsAllowed"] == 2 - available;
        if is_set { Ok(()) } else { Err(status.to_string()) }
    });
}

fn remove(cluster: &Cluster, node: &str) -> Duration {
    let start = Instant::now();
    cluster.kayak(&["node", "remove", node, "--yes"]);
    let took = start.elapsed();
    let list: Value = serde_json::from_str(&cluster.kayak(&["node", "list", "--output", "json"])).unwrap();
    assert!(!list.as_array().unwrap().iter().any(|row| row["name"] == node), "{list}");
    assert!(!cluster.try_kubectl(&["get", "node", node]).status.success());
    cluster.assert_plan_is_empty();
    took
}

pub fn controllers_are_removed_alive_and_dead_and_added_again(cluster: &Cluster) {
    let [.., last] = CONTROLLERS;
    for is_alive in [true, false] {
        if !is_alive {
            cluster.cut_power(&[last]);
        }
        assert_within("the removal of a controller", remove(cluster, last), Duration::from_secs(30));
        let etcd = cluster.agent_status(FIRST).etcd.unwrap();
        let members: Vec<_> = etcd.members.iter().map(|member| member.name.as_str()).collect();
        assert!(etcd.healthy && members.len() == 2 && !members.contains(&last), "{etcd:?}");
        cluster.expect(1, &["node", "reboot", "worker-0", "controller-1"], &["no majority"]);
        cluster.kayak(&["node", "add", "--controller"]);
        web::start_on_nodes(cluster, &nodes());
        wait_until_complete(cluster);
    }
}

/// Each node is drained and rebooted once, although the first run is blocked by a budget, and the second one is killed.
pub fn reboot_series_continues_after_interruption(cluster: &Cluster) {
    let series = cluster.directory().join("reboot.json");
    let [worker, controller] = ["worker-1", "controller-1"];
    let before = [worker, controller].map(|node| cluster.init_process(node));
    cluster.load_web_image();
    cluster.apply(&GUESTS.replace(NEW, worker));
    cluster.kubectl(&["rollout", "status", "deployment/guests", "--timeout=60s"]);
    let on_worker = format!("--field-selector=spec.nodeName={worker}");
    let guests = || cluster.list(&["pods", "-l", "app=guests", &on_worker]).len();
    set_disruption_budget(cluster, 2);
    cluster.expect(1, &["node", "reboot", worker, controller, "--timeout=10"], &["budget guests", "--now"]);
    assert_eq!((guests(), cluster.init_process(worker)), (2, before[0]));

    set_disruption_budget(cluster, 1);
    let mut reboot = cluster.command(&["node", "reboot"]);
    let reboot = Running(reboot.stderr(Stdio::null()).spawn().unwrap());
    eventually("the reboot of the first node", || match std::fs::read_to_string(&series) {
        Ok(left) if left == r#"["controller-1"]"# => Ok(()),
        left => Err(format!("{left:?}")),
    });
    drop(reboot);
    let rebooted = cluster.init_process(worker);
    assert_ne!(rebooted, before[0]);
    assert_eq!((guests(), &cluster.get(&["node", worker])["spec"]["unschedulable"]), (0, &Value::Null));
    cluster.kubectl(&["delete", "deployment/guests", "poddisruptionbudget/guests"]);

    let poller = Poller::start(cluster, Some(cluster.node_netns("worker-0")), LOAD_BALANCER);
    cluster.kayak(&["node", "reboot"]);
    let seen = poller.stop();
    record(&format!("failures while a controller rebooted: {:?}", seen.failures));
    assert_within("responses during the reboot of a controller", seen.gap, READS_RESUME);
    assert_ne!(cluster.init_process(controller), before[1]);
    assert_eq!(cluster.init_process(worker), rebooted);
    assert!(!series.exists());
    wait_until_complete(cluster);
    cluster.expect(2, &["node", "reboot"], &[]);
}
