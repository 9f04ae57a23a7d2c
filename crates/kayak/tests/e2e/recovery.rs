//! `kayak recover` restores a control plane of which only nodes and keys are left. The cluster has the
//! home profile and little memory, in which the temporary control plane has to fit as well.

use std::process::Command;
use std::time::Instant;

use crate::cluster::{Cluster, FIRST, empty_directory, eventually, scratch, succeed};
use crate::measure::record;
use crate::settings::memory_limit;
use crate::web;

const SETTINGS: &str = "profile: home\nnodes:\n- { name: controller-0, memory: 2560Mi }\n";

/// The objects of the control plane, in an order in which the API serves until the last deletion: without the role for
/// `/readyz` no API server counts as ready.
const OBJECTS: [&[&str]; 3] = [
    &["services,secrets,configmaps,serviceaccounts,roles,rolebindings,leases,daemonsets,deployments"],
    &["clusterrolebindings,clusterroles"],
    &["replicasets,controllerrevisions,pods", "--force", "--grace-period=0"],
];

fn bring_up(name: &str, index: u8) -> Cluster {
    let cluster = Cluster::new(name, index, SETTINGS);
    cluster.up();
    cluster.load_web_image();
    web::deploy(&cluster);
    cluster.kubectl(&["create", "secret", "generic", "precious", "--from-literal=word=swordfish"]);
    cluster
}

/// The user's objects with their identities.
fn user_objects(cluster: &Cluster) -> String {
    let path = "jsonpath={range .items[*]}{.kind}/{.metadata.name}/{.metadata.uid}/{.data.word} {end}";
    cluster.kubectl(&["get", "deployments,services,secrets", "-o", path])
}

fn assert_recovered(cluster: &Cluster, objects: &str) {
    cluster.assert_plan_is_empty();
    let pods = cluster.kube_system(&["get", "pods", "-o", "name"]);
    assert!(!pods.contains("temporary-"), "{pods}");
    assert_eq!(user_objects(cluster), objects);
    eventually("the web server", || web::answers_by_name(cluster));
    let events = "cd /sys/fs/cgroup; cat memory/memory.oom_control 2>/dev/null || cat memory.events";
    let events = cluster.script(FIRST, events);
    assert!(events.lines().any(|line| line == "oom_kill 0"), "processes were killed: {events}");
}

fn delete_control_plane(cluster: &Cluster) {
    // The rights of the usual administrator are among the deleted objects.
    let kubeconfig =
        format!("--kubeconfig={}", cluster.assets().join("auth/super-admin.kubeconfig").display());
    let kubectl = [&kubeconfig, "-n", "kube-system"];
    for objects in OBJECTS {
        // The last one ends the API that it uses.
        cluster.try_kubectl(&[&kubectl[..], &["delete", "--all", "--wait=false"], objects].concat());
    }
    let left = [&kubectl[..], &["get", "daemonsets,deployments", "-o", "name"]].concat();
    cluster.wait_for(&left, str::is_empty);
}

fn assert_harmful_recoveries_are_refused(cluster: &Cluster) {
    let other = scratch().join("other-assets");
    let _ = std::fs::remove_dir_all(&other);
    cluster.kayak(&["render", "--config", cluster.config(), "-o", other.to_str().unwrap()]);
    for (flag, value, code, reason) in [
        ("--etcd-data", "/nowhere", 2, "`/nowhere` is no file"),
        ("--lost", "controller-7", 2, "there is no controller `controller-7`"),
        ("--assets", other.to_str().unwrap(), 2, "are of another cluster"),
    ] {
        cluster.expect(code, &["recover", "--yes", flag, value], &[reason, "nothing was changed"]);
    }
}

pub fn recover_restores_deleted_control_plane() {
    let cluster = bring_up("e2e-recover", 22);
    assert_eq!(memory_limit(&cluster, FIRST), (2560_u64 << 20).to_string());
    let objects = user_objects(&cluster);
    delete_control_plane(&cluster);
    cluster.expect(2, &["recover"], &["--yes"]);
    let start = Instant::now();
    cluster.kayak(&["recover", "--yes"]);
    record(&format!("recovered after the control plane was deleted: {:.1?}", start.elapsed()));
    assert_recovered(&cluster, &objects);

    assert_harmful_recoveries_are_refused(&cluster);
}

/// `--temporary` leaves the temporary control plane for repairs by hand. The machine has lost its assets.
pub fn temporary_control_plane_stays_until_the_next_up() {
    let cluster = bring_up("e2e-temporary", 23);
    let objects = user_objects(&cluster);
    let copy = empty_directory("copied-assets").join("assets");
    succeed(Command::new("cp").arg("-a").arg(cluster.assets()).arg(&copy));
    std::fs::remove_dir_all(cluster.assets()).unwrap();
    cluster.kayak(&["recover", "--temporary", "--yes", "--assets", copy.to_str().unwrap()]);
    let pods = cluster.kube_system(&["get", "pods", "-o", "name"]);
    for component in ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        assert!(pods.contains(&format!("pod/temporary-{component}-controller-0")), "{pods}");
    }
    let status = cluster.expect(1, &["status"], &["the temporary control plane is still on"]);
    let check = status.lines().find(|line| line.contains("the temporary control plane is still on")).unwrap();
    assert!(check.starts_with('✗') && check.ends_with("(`kayak up` fixes it)"), "{check}");
    cluster.up();
    assert_recovered(&cluster, &objects);
}
