//! The module in `terraform/`, with OpenTofu from conda-forge.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::cluster::{Cluster, empty_directory, expect, scratch, state, succeed};

fn opentofu() -> PathBuf {
    let tools = scratch().join("opentofu");
    if !tools.exists() {
        let install = ["create", "--yes", "--channel=conda-forge", "opentofu=1.11.5", "--prefix"];
        succeed(Command::new("micromamba").args(install).arg(&tools));
    }
    tools.join("bin/tofu")
}

/// Applies, changes and destroys an example, as the user who runs the cluster's commands. `variable` is `NAME=VALUE`.
pub fn try_example(example: &str, cluster: &Cluster, home: &Path, variable: &str) {
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_kayak"), home.join("bin/kayak")).unwrap();
    let (module, program) = (concat!(env!("CARGO_MANIFEST_DIR"), "/../../terraform"), opentofu());
    succeed(cluster.program(&["cp", "-r", module, "."]).current_dir(home));
    let tofu = |arguments: &[&str], words: &str| {
        let mut tofu = cluster.program(&[&[program.to_str().unwrap()], arguments].concat());
        tofu.args(["-var", variable, "-var=egress=false"])
            .current_dir(home.join("terraform/examples").join(example));
        expect(0, &mut tofu, &[words]);
    };
    let change = ["apply", "-auto-approve", "-var=pod_security=restricted"];
    tofu(&["init"], "initialized");
    tofu(&change[..2], "2 added");
    cluster.kubectl(&["create", "configmap", "kept"]);
    tofu(&change, "1 added");
    cluster.kubectl(&["get", "configmap", "kept"]);
    cluster.expect(0, &["config", "show"], &["restricted"]);
    tofu(&change, "No changes");
    // A new runner has Terraform's state, but not kayak's.
    std::fs::remove_dir_all(cluster.directory()).unwrap();
    tofu(&["destroy", "-auto-approve"], "2 destroyed");
    cluster.expect(2, &["status", "--output=json"], &[r#""cluster":null"#]);
}

pub fn module_creates_changes_and_removes_a_cluster() {
    let (cluster, directory) = (Cluster::new("e2e-tofu", 32, ""), empty_directory("terraform"));
    let module = json!({ "module": { "cluster": {
        "source": concat!(env!("CARGO_MANIFEST_DIR"), "/../../terraform"),
        "name": cluster.name,
        "command": [env!("CARGO_BIN_EXE_kayak")],
        "config": format!("${{file({:?})}}", cluster.config()),
    } } });
    std::fs::write(directory.join("main.tf.json"), module.to_string()).unwrap();
    let tofu = |arguments: &str, words: &str| {
        let mut tofu = Command::new(opentofu());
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
    let mut on_other_runner = Command::new(opentofu());
    on_other_runner.current_dir(&directory).env("KAYAK_STATE_DIR", empty_directory("runner"));
    expect(1, on_other_runner.args(["destroy", "-auto-approve"]), &["is not on this machine"]);
    cluster.kubectl(&["get", "configmap/kept"]);
    tofu("destroy -auto-approve", "1 destroyed");
    assert!(!cluster.directory().exists());
}
