//! The running cluster judged by the CIS Kubernetes Benchmark, and its audit log.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::cluster::{Cluster, FIRST, eventually};

pub fn cis_benchmark_reports_no_unexplained_failure(cluster: &Cluster) {
    // Ends with 1 otherwise, and names the checks.
    let report = cluster.kayak(&["audit", "--cis", "--output", "json"]);
    let report: Value = serde_json::from_str(&report).unwrap();
    let checks = report["checks"].as_array().unwrap();
    assert_eq!(checks.len(), 131, "{report}");
    let passed = checks.iter().filter(|check| check["result"] == "pass").count();
    assert!(passed >= 85, "only {passed} pass: {report}");
    let failed =
        checks.iter().filter(|check| check["result"] == "fail").filter_map(|check| check["id"].as_str());
    let accepted = kayak_core::health::cis::ACCEPTED.iter().flat_map(|accepted| accepted.checks).copied();
    // Its exception is for `network.policies: false`.
    assert!(checks.iter().any(|check| check["id"] == "5.3.1" && check["result"] == "pass"), "{report}");
    let accepted = accepted.filter(|check| *check != "5.3.1");
    assert_eq!(
        failed.collect::<BTreeSet<_>>(),
        accepted.collect(),
        "the default cluster needs each exception"
    );
}

pub fn audit_log_records_watches_of_secrets(cluster: &Cluster) {
    cluster.kubectl(&["get", "--raw", "/api/v1/namespaces/kube-public/secrets?watch=true&timeoutSeconds=1"]);
    eventually("the watch in the audit log", || {
        let log = ["grep", "namespaces/kube-public/secrets", "/var/log/kubernetes/audit.log"];
        let log = cluster.shell(FIRST, &log);
        let mut entries = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let is_watch =
            |entry: Value| entry["verb"] == "watch" && entry["user"]["username"] == "kubernetes-admin";
        if entries.any(is_watch) { Ok(()) } else { Err(log) }
    });
}
