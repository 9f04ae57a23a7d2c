//! The label promotes and demotes configured nodes.

use std::process::Command;

use crate::cluster::{Cluster, FIRST, empty_directory, eventually, succeed};
use crate::settings::with_etcd_flag;
use crate::status::wait_until_healthy;

const MAY_CONTROL: &str =
    "nodes: [{ name: worker-0, mayControl: true }, { name: worker-1, mayControl: true }]\n";

impl Cluster {
    /// Waits until a node's etcd member votes, and its API server is ready.
    pub fn wait_until_voter(&self, node: &str) {
        eventually("a new controller", || {
            let status = self.agent_status(node);
            let votes = status
                .etcd
                .iter()
                .any(|own| own.healthy && own.members.iter().any(|it| it.name == node && !it.learner));
            let instances = status.frontends.get("kube-apiserver");
            let serves = instances.into_iter().flatten().any(|it| it.ready && it.node.is_none());
            if votes && serves { Ok(()) } else { Err(format!("{:?} {:?}", status.etcd, status.troubles)) }
        });
    }
}

pub fn workers_are_controllers_while_they_have_the_label() {
    let cluster = Cluster::new("e2e-promotion", 44, "workers: 2\n");
    let label = |node, value: &str| {
        let label = format!("node-role.kubernetes.io/control-plane{value}");
        cluster.wait_for(&["label", "--overwrite", "node", node, &label], |_| true);
    };
    let assert_members = |count| {
        wait_until_healthy(&cluster);
        assert_eq!(cluster.agent_status(FIRST).etcd.unwrap().members.len(), count);
        cluster.assert_plan_is_empty();
    };
    cluster.up();
    let without = cluster.read_config();
    cluster.write_config(&format!("{without}{MAY_CONTROL}"));
    cluster.up();
    for node in ["worker-0", "worker-1"] {
        label(node, "=");
        cluster.wait_until_voter(node);
    }
    assert_members(3);

    cluster.write_config(&without);
    cluster.expect(2, &["up", "--config", cluster.config()], &["is a controller by its label"]);
    let without = with_etcd_flag(&without, "max-wals: 3");
    cluster.write_config(&format!("{without}{MAY_CONTROL}"));
    cluster.up();
    let flags =
        cluster.kube_system(&["get", "pod", "etcd-worker-1", "-o", "jsonpath={.spec.containers[0].args}"]);
    assert!(flags.contains("max-wals=3"), "{flags}");

    // The only configured controller loses its disk.
    cluster.kubectl(&["create", "configmap", "kept"]);
    cluster.kayak(&["stop"]);
    std::fs::remove_dir_all(cluster.directory().join("nodes").join(FIRST)).unwrap();
    cluster.up();
    cluster.kubectl(&["get", "configmap", "kept"]);
    assert_members(3);

    label("worker-0", "-");
    eventually("the removal of the keys", || {
        let left = cluster
            .script("worker-0", "ls /etc/kubernetes/static/pki /var/lib/etcd/member 2>/dev/null; true");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    assert_members(2);
    cluster.expect(1, &["node", "reboot", "worker-1"], &["no majority"]);
    let one = MAY_CONTROL.replace(", { name: worker-1, mayControl: true }", "");
    cluster.write_config(&format!("{}{one}", without.replace("workers: 2", "workers: 1")));
    cluster.kayak(&["up", "--config", cluster.config(), "--remove", "node/worker-1", "--yes"]);
    assert_members(1);
    cluster.kayak(&["node", "reboot", FIRST]);
}

pub fn controllers_are_workers_while_they_lack_the_label() {
    const LABEL: &str = "node-role.kubernetes.io/control-plane";
    let cluster = Cluster::new("e2e-demotion", 47, "controllers: 3\n");
    let assert_members = |count| {
        wait_until_healthy(&cluster);
        assert_eq!(cluster.agent_status("controller-1").etcd.unwrap().members.len(), count);
        cluster.assert_plan_is_empty();
    };
    // For a moment, the API server that ends may answer.
    let wait_for_report = |words: &str| {
        eventually("a report of the label", || {
            let report = cluster.status().0.to_string();
            if report.contains(words) { Ok(()) } else { Err(report) }
        });
    };
    cluster.up();
    cluster.script(FIRST, "mkdir -p /var/volumes/kept");
    let before = empty_directory("before-demotion").join("assets").display().to_string();
    succeed(Command::new("cp").arg("-a").arg(cluster.directory().join("assets")).arg(&before));
    cluster.kubectl(&["label", "node", FIRST, &format!("{LABEL}-")]);
    wait_for_report("`kayak up` makes it a worker");
    cluster.kayak(&["up"]);
    cluster.kayak(&["status"]);
    assert_members(2);
    let private = "grep -rl 'PRIVATE KEY' /etc/kubernetes /var/lib/kayak; ls -d /var/lib/etcd /var/volumes/*";
    assert_eq!(cluster.script(FIRST, &format!("({private}) 2>/dev/null; true")).trim(), "/var/volumes/kept");
    let on_first = format!("--field-selector=spec.nodeName={FIRST}");
    let pods = cluster.kube_system(&["get", "pods", "-o", "name", &on_first]);
    assert!(!["etcd", "apiserver", "manager", "scheduler"].iter().any(|it| pods.contains(it)), "{pods}");

    // The node stays a worker with old assets, without an API, and after its object was deleted.
    cluster.expect(2, &["start", "--assets", &before], &["would give it the keys"]);
    cluster.kubectl(&["delete", "node", FIRST]);
    cluster.kayak(&["stop"]);
    cluster.up();
    assert_members(2);

    // This demotion is interrupted while the other member still needs the vote.
    cluster.kubectl(&["label", "node", "controller-2", &format!("{LABEL}-")]);
    cluster.kayak(&["up", "--until", "inject"]);
    cluster.cut_power(&[FIRST, "controller-1", "controller-2"]);
    cluster.kayak(&["resume"]);
    assert_members(1);
    cluster.kubectl(&["label", "node", "controller-1", &format!("{LABEL}-")]);
    wait_for_report("--revert node/controller-1");
    cluster.expect(2, &["up"], &["has to stay", "--revert node/controller-1"]);
    cluster.kayak(&["up", "--revert", "node/controller-1"]);
    cluster.expect(2, &["up", "--controllers", "1"], &["no controller would be left"]);

    cluster.kubectl(&["label", "node", FIRST, &format!("{LABEL}=")]);
    cluster.kayak(&["up", "--revert", "node/controller-2"]);
    assert_members(3);
}
