//! The pivot from the temporary to the self-hosted control plane, while clients send requests.

use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::client::{Client, Poller};
use crate::cluster::{Cluster, FIRST, Running, eventually, expect, kayak, scratch};
use crate::measure::{assert_within, record};

/// Its network is that of clients in pods.
const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: { name: client, namespace: default }
spec:
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  containers:
  - { name: client, image: "e2e.local/web:docker", command: [sh, -c, echo started; exec sleep 1000000] }
"#;

/// Brings the shared cluster up while clients outside and in a pod send requests.
pub fn bring_up() -> Cluster {
    let cluster = Cluster::new("e2e", 1, "");
    cluster.kayak(&["up", "--config", cluster.config(), "--until", "inject"]);
    let outside = Poller::start(&cluster, None, &cluster.api());
    cluster.load_web_image();
    cluster.apply(POD);
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod/client", "--timeout=90s"]);
    let inside = poll_in_pod(&cluster);
    cluster.up();
    outside.stop().assert_no_failures("the client outside, during the pivot");
    inside.stop().assert_no_failures("the client in a pod, during the pivot");
    cluster
}

/// Sends requests from a pod through the Service address.
pub fn poll_in_pod(cluster: &Cluster) -> Poller {
    let service = cluster.kubectl(&["get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}:443"]);
    let (client, netns) = (Client::new(cluster), cluster.pod_netns("client"));
    // The pod may start before kube-proxy has set up the address.
    eventually("the API in a pod", || {
        netns.run(|| client.send(&service, "GET /livez", "", Duration::from_secs(1)).map(drop))
    });
    Poller::start(cluster, Some(netns), &service)
}

/// [`bring_up`] has checked the clients.
pub fn clients_lose_no_request_during_pivot(cluster: &Cluster) {
    let manifests = cluster.shell(FIRST, &["ls", "/etc/kubernetes/manifests"]);
    assert_eq!(manifests.trim(), "etcd.yaml", "the temporary control plane is gone");
    let pods = cluster.kube_system(&["get", "pods", "-o", "name"]);
    assert!(!pods.contains("temporary"), "{pods}");
}

pub fn second_up_changes_nothing(cluster: &Cluster) {
    let start = Instant::now();
    cluster.assert_up_changes_nothing();
    assert_within("the second `up`", start.elapsed(), Duration::from_secs(10));
    // What automation relies on.
    let changed = scratch().join("changed.yaml");
    std::fs::write(&changed, cluster.read_config() + "podSecurity: baseline\n").unwrap();
    for (code, file) in [(0, cluster.config()), (3, changed.to_str().unwrap()), (2, "/dev/null")] {
        expect(
            code,
            cluster
                .command(&["plan", "--detailed-exitcode", "-c", "-"])
                .stdin(std::fs::File::open(file).unwrap()),
            &[],
        );
    }
    expect(2, &mut kayak(&["--cluster=e2e-none", "status", "--output=json"]), &[r#""cluster":null"#]);
}

/// Components that answer late must not be taken for hung ones.
pub fn busy_machine_restarts_no_component() {
    let cluster = Cluster::new("e2e-busy", 6, "");
    let busy = || Running(Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap());
    let loops: Vec<_> = std::iter::repeat_with(busy).take(16).collect();
    let start = Instant::now();
    cluster.up();
    assert_within("`up` beside 16 busy loops", start.elapsed(), Duration::from_mins(1));
    // Longer than a component may fail its health checks.
    sleep(Duration::from_mins(2));
    drop(loops);
    assert_node_restarted_nothing(&cluster);
}

pub fn slow_machine_needs_one_up_and_restarts_nothing() {
    let cluster = Cluster::new("e2e-slow", 37, "");
    // 12 % of a core, in the cluster's own control group.
    let limits = [("cpu/kayak/e2e-slow/cpu.cfs_quota_us", "-1"), ("kayak/e2e-slow/cpu.max", "max")];
    let limits = limits.map(|(file, none)| (Path::new("/sys/fs/cgroup").join(file), none));
    let start = Instant::now();
    let mut up = Running(cluster.command(&["up", "--config", cluster.config()]).spawn().unwrap());
    let (file, none) = eventually("the control group", || {
        limits.iter().find(|(file, _)| file.exists()).ok_or_else(|| "none yet".to_owned())
    });
    std::fs::write(file, "12000").unwrap();
    let status = up.0.wait().unwrap();
    std::fs::write(file, none).unwrap();
    record(&format!("`up` with 12 % of a core: {:.0?}", start.elapsed()));
    assert!(status.success(), "{status}");
    assert_node_restarted_nothing(&cluster);
}

fn assert_node_restarted_nothing(cluster: &Cluster) {
    assert_nothing_restarted(
        &cluster.get(&["pods", "-A"]),
        &cluster.kayak(&["node", "logs", FIRST, "agent"]),
    );
}

/// The agent's log also covers the temporary control plane, containerd and the kubelet.
pub fn assert_nothing_restarted(pods: &Value, agent_log: &str) {
    let pods = pods["items"].as_array().unwrap();
    let containers = pods.iter().flat_map(|pod| pod["status"]["containerStatuses"].as_array().unwrap());
    let restarted: Vec<_> = containers.filter(|container| container["restartCount"] != 0).collect();
    assert!(!pods.is_empty() && restarted.is_empty(), "{restarted:#?}");
    assert!(!agent_log.contains("restarting"), "{agent_log}");
}
