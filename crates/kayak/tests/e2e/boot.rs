//! A machine with systemd starts and stops its cluster.

use std::collections::BTreeSet;

use crate::machine::Machine;

const UNIT: &str = "kayak-boot.service";

pub fn enabled_cluster_starts_at_boot() {
    let mut machine = Machine::new();
    let before = machine.files();
    machine.write("/root/cluster.yaml", "name: boot\nnetwork: { egress: false }\n");
    machine.kayak(&["up", "--config", "/root/cluster.yaml"]);
    kubectl(&machine, &["create", "configmap", "kept"]);
    assert_eq!(machine.files(), before, "a cluster changes nothing outside its directories");

    machine.kayak(&["enable"]);
    let path = |line: &String| line.split(' ').next().unwrap().to_owned();
    let added: BTreeSet<_> = machine.files().difference(&before).map(path).collect();
    let unit = format!("/etc/systemd/system/{UNIT}");
    let link = format!("/etc/systemd/system/multi-user.target.wants/{UNIT}");
    assert_eq!(added, BTreeSet::from([unit.clone(), link]));
    machine.run(&["systemd-analyze", "verify", "--man=no", &unit]);
    assert!(machine.kayak(&["--output", "json", "enable"]).contains(r#""written":[]"#));
    assert_eq!(
        machine.run(&["systemctl", "is-active", UNIT]).trim(),
        "active",
        "the first shutdown stops it"
    );

    machine.reboot();
    assert_eq!(machine.run(&["systemctl", "is-active", UNIT]).trim(), "active");
    assert_eq!(kubectl(&machine, &["get", "configmap", "kept", "-o", "name"]).trim(), "configmap/kept");
    let nodes = kubectl(&machine, &["get", "nodes", "--no-headers"]);
    assert!(nodes.contains(" Ready "), "{nodes}");

    machine.run(&["systemctl", "stop", UNIT]);
    machine.assert_nothing_runs();
    machine.kayak(&["disable"]);
    assert_eq!(machine.files(), before, "nothing starts the cluster at the next boot");

    machine.kayak(&["resume"]);
    machine.kayak(&["enable"]);
    machine.kayak(&["disable"]);
    kubectl(&machine, &["get", "configmap", "kept"]);

    machine.kayak(&["enable"]);
    machine.kayak(&["down", "--yes"]);
    assert_eq!(machine.run(&["systemctl", "list-units", "--all", "--no-legend", "kayak-*"]), "");
    assert_eq!(machine.files(), before, "`down` disables the cluster");
    assert_eq!(machine.run(&["find", "/srv/kayak", "-maxdepth", "1", "-name", "state"]), "");
}

/// Runs kubectl without kayak, which would need a started cluster.
fn kubectl(machine: &Machine, arguments: &[&str]) -> String {
    let directory = "/srv/kayak/state/boot";
    let kubeconfig = format!("--kubeconfig={directory}/assets/auth/kubeconfig");
    machine.run(&[&[&format!("{directory}/bin/kubectl"), kubeconfig.as_str()], arguments].concat())
}
