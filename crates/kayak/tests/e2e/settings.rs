//! Settings of `cluster.yaml` take effect where they should, among them a pod network that the user installs.

use std::fs;
use std::path::Path;

use serde_json::json;

use crate::cluster::{Cluster, FIRST, empty_directory, eventually};
use crate::control_plane::API_SERVER;
use crate::status::wait_until_healthy;

const SETTINGS: &str = r#"  provider: none
components:
  kube-apiserver:
    extraArgs: { event-ttl: 2h, audit-log-maxsize: 33 }
    env: { GOGC: 77 }
    resources: { requests: { cpu: 150m }, limits: { memory: 2Gi } }
  etcd: { extraArgs: { max-wals: 3 }, env: { GOGC: 78 } }
  kube-proxy: { config: { metricsBindAddress: "127.0.0.1:10251" } }
  coredns: { env: { GOGC: 79 } }
kubelet:
  config: { maxPods: 50 }
  env: { GOGC: 76 }
nodes:
  - name: controller-0
    labels: { example.com/disk: ssd }
    taints: [{ key: example.com/quiet, value: night, effect: PreferNoSchedule }]
    memory: 6Gi
"#;

const TAINT: &str = "{ key: example.com/quiet, value: night, effect: PreferNoSchedule }";

/// Devices that containers do not have by default. Every machine has one of them.
const DEVICES: [&str; 3] = ["/dev/net/tun", "/dev/fuse", "/dev/loop-control"];

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: { name: visitor }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  nodeSelector: { example.com/disk: ssd }
  containers:
  - name: main
    image: e2e.local/web:docker
    command: [sh, -c, "cat /read/file && echo from a pod > /write/file; echo > /read/file || echo kept; test -c /device && echo a device"]
    securityContext: { privileged: true }
    volumeMounts:
    - { name: read, mountPath: /read, readOnly: true }
    - { name: write, mountPath: /write }
    - { name: device, mountPath: /device }
  volumes:
  - { name: read, hostPath: { path: /srv/read, type: Directory } }
  - { name: write, hostPath: { path: /srv/write, type: Directory } }
  - { name: device, hostPath: { path: DEVICE, type: CharDevice } }
"#;

pub fn settings_take_effect() {
    let (read, write) = (empty_directory("read"), empty_directory("write"));
    fs::write(read.join("file"), "of the machine\n").unwrap();
    let device = DEVICES.into_iter().find(|path| Path::new(path).exists()).expect("the machine has a device");
    let mounts = format!(
        "    devices: [{device}]\n    mounts:\n      - {{ host: {}, node: /srv/read }}\n      - {{ host: {}, node: /srv/write, writable: true }}\n",
        read.display(),
        write.display()
    );
    let cluster = Cluster::new("e2e-settings", 5, &format!("{SETTINGS}{mounts}"));
    cluster.up();
    install_pod_network(&cluster);
    assert_components_have_their_settings(&cluster);
    assert_node_has_its_settings(&cluster);

    cluster.load_web_image();
    cluster.apply(&POD.replace("DEVICE", device));
    cluster.wait_for(&["logs", "visitor"], |log| {
        ["of the machine", "kept", "a device"].iter().all(|word| log.contains(word))
    });
    assert_eq!(fs::read_to_string(write.join("file")).unwrap(), "from a pod\n");
    let write_in_node = ["node", "shell", FIRST, "--", "sh", "-c", "echo > /srv/read/file"];
    assert!(!cluster.command(&write_in_node).output().unwrap().status.success(), "the mount is read-only");

    assert_missing_mount_is_refused(&cluster);
    assert_taints_follow_the_configuration(&cluster);
    drop(cluster);
    assert!(read.join("file").exists(), "`down` keeps the files of the machine");
}

fn assert_plan_is_empty(cluster: &Cluster) {
    eventually("an empty plan", || match cluster.kayak(&["plan", "--config", cluster.config()]) {
        plan if plan.starts_with("nothing to do") => Ok(()),
        plan => Err(plan),
    });
}

/// Without a pod network `up` ends, and `status` says what is missing. Then the simplest possible network is installed.
fn install_pod_network(cluster: &Cluster) {
    let workloads = cluster.kube_system(&["get", "daemonsets", "-o", "name"]);
    assert!(workloads.contains("kube-proxy") && !workloads.contains("flannel"), "{workloads}");
    eventually("the reason in the status", || {
        let node = cluster.status().0["nodes"][0].clone();
        let reason = node["reason"].as_str().unwrap_or_default();
        let is_missing = reason.starts_with("the owner's own pod network is missing");
        if node["ready"] == false && is_missing { Ok(()) } else { Err(node.to_string()) }
    });
    assert_plan_is_empty(cluster);

    let range = cluster.kubectl(&["get", "node", FIRST, "-o", "jsonpath={.spec.podCIDR}"]);
    let ipam = json!({ "type": "host-local", "ranges": [[{ "subnet": range }]], "routes": [{ "dst": "0.0.0.0/0" }] });
    let plugins = json!([{ "type": "ptp", "ipam": ipam }, { "type": "portmap" }]);
    let list = json!({ "cniVersion": "1.0.0", "name": "custom", "plugins": plugins });
    cluster.script(FIRST, &format!("echo '{list}' > /etc/cni/net.d/05-custom.conflist"));
    cluster.kubectl(&["wait", "--for=condition=Ready", "node", "--all", "--timeout=60s"]);
    cluster.wait_for_rollout("deployment/coredns");
    wait_until_healthy(cluster);
}

fn assert_components_have_their_settings(cluster: &Cluster) {
    // Command lines and environments of all processes, one a line.
    let script =
        "for p in /proc/[0-9]*; do cat $p/cmdline $p/environ 2>/dev/null | tr '\\0\\n' '  '; echo; done";
    let processes = cluster.script(FIRST, script);
    for (name, words) in [
        ("kube-apiserver ", &["--event-ttl=2h", "--audit-log-maxsize=33", "GOGC=77"][..]),
        ("etcd ", &["--max-wals=3", "GOGC=78"]),
        ("/coredns ", &["GOGC=79"]),
        ("/usr/local/bin/kubelet ", &["GOGC=76"]),
    ] {
        let process = processes.lines().find(|line| line.starts_with(name));
        let process = process.unwrap_or_else(|| panic!("{name} does not run: {processes}"));
        for word in words {
            assert!(process.contains(word), "{name} lacks {word}: {process}");
        }
    }
    let resources = "jsonpath={.spec.template.spec.containers[0].resources}";
    let resources = cluster.kube_system(&["get", API_SERVER, "-o", resources]);
    let expected = json!({ "limits": { "memory": "2Gi" }, "requests": { "cpu": "150m", "memory": "256Mi" } });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&resources).unwrap(), expected);
    // 127.0.0.1:10251 in the notation of the kernel.
    let sockets = cluster.shell(FIRST, &["cat", "/proc/net/tcp"]);
    assert!(sockets.contains("0100007F:280B"), "kube-proxy's metrics have another address: {sockets}");
}

fn assert_node_has_its_settings(cluster: &Cluster) {
    let kubelet = cluster.kubectl(&["get", "--raw", "/api/v1/nodes/controller-0/proxy/configz"]);
    assert!(kubelet.contains("\"maxPods\":50"), "{kubelet}");
    let path = r"jsonpath={.metadata.labels.example\.com/disk}";
    assert_eq!(cluster.kubectl(&["get", "node", FIRST, "-o", path]), "ssd");
    assert_eq!(own_taints(cluster), "example.com/quiet");
    assert_eq!(memory_limit(cluster, FIRST), "6442450944");
    let capacity = ["get", "node", FIRST, "-o", "jsonpath={.status.capacity.memory}"];
    assert_eq!(cluster.kubectl(&capacity), "6Gi", "the scheduler must not use more than the limit");
}

/// Kubernetes adds taints with other effects for some seconds after a kubelet has started.
fn own_taints(cluster: &Cluster) -> String {
    cluster.kubectl(&[
        "get",
        "node",
        FIRST,
        "-o",
        "jsonpath={.spec.taints[?(@.effect=='PreferNoSchedule')].key}",
    ])
}

/// Adds a flag of etcd to the configuration of a cluster.
pub fn with_etcd_flag(config: &str, flag: &str) -> String {
    format!("{config}components: {{ etcd: {{ extraArgs: {{ {flag} }} }} }}\n")
}

/// The limit of a node's control group, which the node sees as its root, in bytes.
pub fn memory_limit(cluster: &Cluster, node: &str) -> String {
    let limit = cluster
        .script(node, "cd /sys/fs/cgroup; cat memory/memory.limit_in_bytes 2>/dev/null || cat memory.max");
    limit.trim().to_owned()
}

/// Otherwise the running node would be stopped for the new mount, and could not start again.
fn assert_missing_mount_is_refused(cluster: &Cluster) {
    let config = cluster.read_config();
    cluster.write_config(&format!("{config}      - {{ host: /nowhere/at/all }}\n"));
    let words = ["path-missing", "nodes[0].mounts[2].host: /nowhere/at/all"];
    cluster.expect(2, &["up", "--config", cluster.config()], &words);
    cluster.write_config(&config);
    assert_plan_is_empty(cluster);
}

/// A taint that the user removed stays away, and one that is no longer configured is removed.
fn assert_taints_follow_the_configuration(cluster: &Cluster) {
    let config = cluster.read_config();
    let up_with = |taints: &str| {
        cluster.write_config(&config.replace(TAINT, taints));
        cluster.up();
        own_taints(cluster)
    };
    cluster.kubectl(&["taint", "node", FIRST, "example.com/quiet-"]);
    let more = "{ key: example.com/more, effect: PreferNoSchedule }";
    assert_eq!(up_with(&format!("{TAINT}, {more}")), "example.com/more");
    assert_eq!(up_with(""), "");
    assert_plan_is_empty(cluster);
}

pub fn first_worker_strands_no_volume() {
    let cluster = Cluster::new("e2e-growth", 37, "");
    let wait_for_page = |expected: &str| {
        cluster.wait_for(&["exec", "notes-0", "--", "cat", "/data/index.html"], |page| page == expected);
    };
    cluster.up();
    cluster.load_web_image();
    cluster.apply(crate::workloads::NOTES);
    wait_for_page("started\n");
    cluster.kayak(&["node", "add"]);
    cluster.kubectl(&["delete", "pod", "notes-0"]);
    wait_for_page("started\nstarted\n");
    cluster.kubectl(&["run", "new", "--image", crate::image::WEB]);
    cluster.wait_for(&["get", "pod", "new", "-o", "jsonpath={.spec.nodeName}"], |node| node == "worker-0");

    cluster.write_config(&(cluster.read_config() + "workers: 1\ncontrollersRunPods: false\n"));
    cluster.up();
    cluster.kubectl(&["delete", "pod", "notes-0"]);
    crate::cluster::until_printed("`controllersRunPods: false` keeps pods off", || {
        cluster.command(&["status"])
    });
}
