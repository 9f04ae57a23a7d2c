//! The module in `terraform/`, with OpenTofu from conda-forge.

use std::process::Command;

use serde_json::json;

use crate::cluster::{Cluster, empty_directory, expect, state, succeed};

pub fn module_creates_changes_and_removes_a_cluster() {
    let (cluster, directory) = (Cluster::new("e2e-tofu", 32, ""), empty_directory("terraform"));
    let tools = directory.join("conda");
    succeed(
        Command::new("micromamba")
            .args(["create", "--yes", "--channel=conda-forge", "opentofu=1.11.5", "--prefix"])
            .arg(&tools),
    );
    let module = json!({ "module": { "cluster": {
        "source": concat!(env!("CARGO_MANIFEST_DIR"), "/../../terraform"),
        "name": cluster.name,
        "command": [env!("CARGO_BIN_EXE_kayak")],
        "config": format!("${{file({:?})}}", cluster.config()),
    } } });
    std::fs::write(directory.join("main.tf.json"), module.to_string()).unwrap();
    let tofu = |arguments: &str, words: &str| {
        let mut tofu = Command::new(tools.join("bin/tofu"));
        expect(
            0,
            tofu.current_dir(&directory).env("KAYAK_STATE_DIR", state()).args(arguments.split(' ')),
            &[words],
        );
    };
    tofu("init", "initialized");
    tofu("apply -auto-approve", "2 added");
    cluster.kubectl(&["create", "configmap", "kept"]);
    cluster
        .write_config(&(cluster.read_config() + "nodes: [{ name: controller-0, labels: { disk: ssd } }]\n"));
    tofu("apply -auto-approve", "1 added");
    cluster.expect(
        0,
        &["kubectl", "get", "configmap/kept", "node/controller-0", "--show-labels"],
        &["disk=ssd"],
    );
    tofu("apply -auto-approve", "No changes");
    tofu("destroy -auto-approve", "2 destroyed");
    assert!(!cluster.directory().exists());
}
