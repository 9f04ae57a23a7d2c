//! The control plane consists of ordinary objects, with which kubectl works as usual.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use crate::client::Poller;
use crate::cluster::{Cluster, FIRST, Running, expect, kayak, succeed};
use crate::pivot::poll_in_pod;
use crate::settings::with_etcd_flag;
use crate::writer::without_failed_requests;

pub const API_SERVER: &str = "daemonset/kube-apiserver";

const ETCDCTL: &str = "etcdctl --cacert=/etc/kubernetes/secrets/etcd/ca.crt \
                       --cert=/etc/kubernetes/secrets/etcd/health-client.crt \
                       --key=/etc/kubernetes/secrets/etcd/health-client.key --endpoints=https://127.0.0.1:2379";

/// Runs etcdctl on a controller. The kubelet may recreate the mirror pod up to a minute after its deletion.
pub fn etcdctl(cluster: &Cluster, node: &str, arguments: &[&str]) -> String {
    let pod = format!("etcd-{node}");
    let exec: Vec<_> =
        ["-n", "kube-system", "exec", &pod, "--"].into_iter().chain(ETCDCTL.split(' ')).collect();
    cluster.wait_for(&[&exec[..], arguments].concat(), |output| !output.trim().is_empty())
}

pub fn control_plane_consists_of_ordinary_objects(cluster: &Cluster) {
    let names = cluster.kube_system(&["get", "daemonsets,deployments", "-o", "name"]);
    let mut names: Vec<_> = names.lines().collect();
    names.sort_unstable();
    assert_eq!(
        names,
        [
            "daemonset.apps/flannel",
            "daemonset.apps/kube-apiserver",
            "daemonset.apps/kube-proxy",
            "daemonset.apps/metrics-server",
            "deployment.apps/coredns",
            "deployment.apps/kube-controller-manager",
            "deployment.apps/kube-scheduler",
            "deployment.apps/local-path-provisioner",
        ]
    );
    let owner = ["get", "pod", "etcd-controller-0", "-o", "jsonpath={.metadata.ownerReferences[0].kind}"];
    assert_eq!(cluster.kube_system(&owner), "Node", "etcd is a static pod");
    assert_components_are_healthy(cluster);
    let taints = cluster.kubectl(&["get", "node", FIRST, "-o", "jsonpath={.spec.taints}"]);
    assert_eq!(taints, "", "the only node accepts workloads");
    // Ends with 1 if an object differs from its manifest.
    cluster.kubectl(&["diff", "-f", cluster.assets().join("manifests").to_str().unwrap()]);
}

fn assert_components_are_healthy(cluster: &Cluster) {
    let status = cluster.kubectl(&["get", "componentstatuses", "--no-headers"]);
    assert_eq!(status.lines().filter(|line| line.contains(" Healthy ")).count(), 3, "{status}");
}

pub fn logs_exec_and_port_forward_reach_api_server(cluster: &Cluster) {
    assert!(!cluster.kube_system(&["logs", API_SERVER, "--tail=5"]).trim().is_empty());
    let version = cluster.kube_system(&["exec", API_SERVER, "--", "kube-apiserver", "--version"]);
    assert!(version.starts_with("Kubernetes v1.36."), "{version}");
    let mut forward = cluster.kubectl_command(&["-n", "kube-system", "port-forward", API_SERVER, ":6443"]);
    let mut forward = Running(forward.stdout(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    // Kept open: kubectl writes a line for each connection, and ends if nothing reads them.
    let mut output = BufReader::new(forward.0.stdout.take().unwrap());
    output.read_line(&mut line).unwrap();
    // Forwarding from 127.0.0.1:40001 -> 6443
    let address = line.split_whitespace().nth(2).unwrap_or_else(|| panic!("{line}"));
    let (ip, port) = address.rsplit_once(':').unwrap();
    let mut probe =
        kayak(&["probe", "--path=/livez", "--server-name=kubernetes", "--address", ip, "--port", port]);
    succeed(probe.arg("--ca").arg(cluster.assets().join("tls/ca.crt")));
}

pub fn secrets_are_encrypted_in_etcd(cluster: &Cluster) {
    cluster.kubectl(&["create", "secret", "generic", "hidden", "--from-literal=word=plainly-readable"]);
    let mut get = cluster.kubectl_command(&["-n", "kube-system", "exec", "etcd-controller-0", "--"]);
    get.args(ETCDCTL.split(' ')).args(["get", "/registry/secrets/default/hidden"]);
    let stored = expect(0, &mut get, &["k8s:enc:secretbox:v1:"]);
    assert!(!stored.contains("plainly-readable"), "{stored}");
    cluster.kubectl(&["delete", "secret", "hidden"]);
}

/// `set image` and `rollout undo`, as for any other workload.
pub fn clients_lose_no_request_while_api_server_rolls_out_and_back(cluster: &Cluster) {
    let path = "jsonpath={.spec.template.spec.containers[0].image}";
    let image = cluster.kube_system(&["get", API_SERVER, "-o", path]);
    let (tag, digest) = image.split_once('@').expect("the image is referred to by digest");
    assert!(tag.starts_with("kayak.local/kubernetes:v") && digest.starts_with("sha256:"), "{image}");
    let other = "kayak.local/kubernetes:other";
    cluster.shell(FIRST, &["ctr", "--namespace=k8s.io", "images", "tag", "--force", tag, other]);
    let (inside, outside) = (poll_in_pod(cluster), Poller::start(cluster, None, &cluster.api()));
    cluster.kube_system(&["set", "image", API_SERVER, &format!("kube-apiserver={other}")]);
    cluster.wait_for_rollout(API_SERVER);
    cluster.kube_system(&["rollout", "undo", API_SERVER]);
    cluster.wait_for_rollout(API_SERVER);
    outside.stop().assert_no_failures("the client outside, during rollouts");
    inside.stop().assert_no_failures("the client in a pod, during rollouts");
    assert_components_are_healthy(cluster);
}

pub fn clients_lose_no_request_while_etcd_gets_a_new_flag(cluster: &Cluster) {
    let config = cluster.read_config();
    let with_flag = with_etcd_flag(&config, "max-txn-ops: 200");
    without_failed_requests(cluster, "etcd-flag", || {
        for (config, has_flag) in [(&with_flag, true), (&config, false)] {
            cluster.write_config(config);
            cluster.up();
            let flags = std::fs::read_to_string(format!(
                "/proc/{}/cmdline",
                cluster.process(FIRST, "etcd ").as_raw_nonzero()
            ));
            assert_eq!(flags.unwrap().contains("--max-txn-ops=200"), has_flag);
            let mirror = [
                "-n",
                "kube-system",
                "get",
                "pod",
                "etcd-controller-0",
                "-o",
                "jsonpath={.status.phase}{..args}",
            ];
            cluster.wait_for(&mirror, |pod| {
                pod.starts_with("Running") && pod.contains("--max-txn-ops=200") == has_flag
            });
        }
    });
}
