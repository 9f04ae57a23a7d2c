//! The label promotes and demotes configured workers.

use crate::cluster::{Cluster, FIRST, eventually};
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
