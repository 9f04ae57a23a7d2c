//! Kubernetes' own tests.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::{Value, json};

use crate::cluster::{Cluster, scratch, succeed};
use crate::measure::record;

const BUILD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/build-conformance");
/// These tests need images that only a registry has: an API server of Kubernetes 1.29, and Alpine Linux.
const SKIPPED: &str = "Sample API Server|ImageVolume";

pub fn upstream_conformance_tests_pass() {
    run("[Conformance]", &["--procs=10", "--label-filter=Conformance", "--skip", SKIPPED]);
}

pub fn upstream_tests_of_network_policies_pass() {
    let has_sctp = std::path::Path::new("/proc/net/sctp").exists();
    let filter = if has_sctp { "" } else { " && !(Feature: containsAny SCTPConnectivity)" };
    run(
        "[Feature:NetworkPolicy]",
        &["--procs=3", &format!("--label-filter=Feature: containsAny NetworkPolicy{filter}")],
    );
}

/// `tag` is in the names of the tests that `arguments` select. `KAYAK_FOCUS` is a regular expression that selects some of them.
fn run(tag: &str, arguments: &[&str]) {
    let directory = scratch().join("conformance");
    succeed(Command::new(BUILD).arg(&directory));
    let cluster = Cluster::new("e2e-conformance", 42, "workers: 2\n");
    cluster.up();
    cluster.kayak(&["image", "load", directory.join("images.tar").to_str().unwrap()]);

    // ginkgo runs the serial tests one by one, after the others.
    let mut ginkgo = Command::new(directory.join("ginkgo"));
    ginkgo.args(["--no-color", "--silence-skips", "--timeout=60m", "--json-report=report.json"]);
    ginkgo.args(arguments);
    ginkgo.args(std::env::var("KAYAK_FOCUS").map(|focus| format!("--focus={focus}")));
    ginkgo.args(["./e2e.test", "--", "--provider=skeleton"]);
    ginkgo.arg("--kubeconfig").arg(cluster.assets().join("auth/kubeconfig"));
    ginkgo.arg("--kubectl-path").arg(cluster.kubectl_program());
    let status = ginkgo.current_dir(&directory).status().unwrap();

    let report = serde_json::from_slice(&std::fs::read(directory.join("report.json")).unwrap()).unwrap();
    let mut tests = by_state(&report, tag);
    let passed = tests.remove("passed").unwrap_or_default().len();
    let version: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/version"])).unwrap();
    record(&json!({ "kubernetes": version["gitVersion"], "passed": passed, "others": tests }).to_string());
    assert!(status.success() && passed > 0, "{tests:#?}");
}

/// Returns the names of the tests with a tag in ginkgo's report, by their result.
fn by_state<'a>(report: &'a Value, tag: &str) -> BTreeMap<&'a str, Vec<&'a str>> {
    let mut tests: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for test in report[0]["SpecReports"].as_array().unwrap() {
        let name = test["LeafNodeText"].as_str().unwrap();
        if name.contains(tag) {
            tests.entry(test["State"].as_str().unwrap()).or_default().push(name);
        }
    }
    tests
}
