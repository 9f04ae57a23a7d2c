//! `kayak status` and `kayak support`, for healthy clusters and for broken ones.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kayak_core::base::paths::DISK_RESERVE;
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use crate::cluster::{Cluster, FIRST, Running, eventually, scratch, succeed};
use crate::measure::assert_within;

const KUBELET_LOG: &str = "nodes/controller-0/logs/kayak/kubelet.log";

/// The checks that fail or are unknown, and why.
fn failing_checks(report: &Value) -> BTreeMap<&str, &str> {
    let checks = report["checks"].as_array().unwrap().iter().filter(|check| check["holds"] != true);
    checks
        .map(|check| (check["text"].as_str().unwrap(), check["reason"].as_str().unwrap_or_default()))
        .collect()
}

pub fn wait_until_healthy(cluster: &Cluster) {
    eventually("the cluster to be healthy", || {
        let (report, healthy) = cluster.status();
        if healthy { Ok(()) } else { Err(format!("{:?}", failing_checks(&report))) }
    });
}

pub fn status_of_healthy_cluster_is_complete(cluster: &Cluster) {
    let (report, healthy) = cluster.status();
    assert!(healthy && report["healthy"] == true && failing_checks(&report).is_empty(), "{report}");
    let text = cluster.kayak(&["status"]);
    // Warnings, such as that of a nearly full disk, are not cut.
    let fits = |line: &str| line.chars().count() <= 80 || line.starts_with('!');
    assert!(text.lines().count() < 24 && text.lines().all(fits) && text.contains(FIRST), "{text}");
    cluster.expect(0, &["status", "--verbose"], &["kube-apiserver", "RAFT INDEX", "✓ the API answers"]);
    // The log of an agent on a full disk.
    succeed(cluster.command(&["-v", "plan"]).stderr(File::create("/dev/full").unwrap()));
    assert_eq!(report["disks"][0]["has_nodes"], true, "{report}");
    assert_eq!(cluster.shell(FIRST, &["stat", "--format=%s", DISK_RESERVE]).trim(), (256 << 20).to_string());
    let node = &report["nodes"][0];
    assert!(node["kubelet"].as_str().unwrap().starts_with("v1."), "{node}");
    assert!(node["ready"] == true && node["containerd"].is_string(), "{node}");
    let components = report["components"].as_array().unwrap();
    assert!(components.iter().all(|component| component["state"] == "running"), "{components:?}");
    let names: Vec<_> = components.iter().map(|component| component["name"].as_str().unwrap()).collect();
    for name in ["etcd", "kube-apiserver", "coredns", "flannel", "kube-proxy"] {
        assert!(names.contains(&name), "{name} of {names:?}");
    }
    assert!(!names.iter().any(|name| name.contains("temporary")), "{names:?}");
    let member = &report["etcd"]["members"][0];
    assert!(report["etcd"]["leader"] == FIRST && member["leader"] == true, "{member}");
    assert!(member["healthy"] == true && member["learner"] == false && member["lag"] == 0, "{member}");
    assert!(member["raft_index"].as_u64() > Some(0) && member["db_size"].as_u64() > Some(0), "{member}");
    let servers = &report["balancers"][0]["servers"];
    assert!(servers[0]["node"] == FIRST && servers[0]["ready"] == true, "{servers}");
    let certificates = report["certificates"].as_array().unwrap();
    let days = |certificate: &Value| certificate["days"].as_i64().unwrap();
    assert!(certificates.is_sorted_by_key(days) && (300..=366).contains(&days(&certificates[0])));
    for name in ["ca", "kube-apiserver", "controller-0-kubelet", "controller-0-kubelet-serving"] {
        assert!(certificates.iter().any(|it| it["name"] == name), "{name} of {certificates:?}");
    }
}

/// A stopped API server accepts connections and answers none.
pub fn hung_api_is_reported_and_node_commands_work_without_it(cluster: &Cluster) {
    let mut watch = cluster.command(&["status", "--watch", "--output=json"]);
    let mut watch = Running(watch.stdout(Stdio::piped()).spawn().unwrap());
    let lines = BufReader::new(watch.0.stdout.take().unwrap()).lines();
    let mut reports = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    assert_eq!(reports.next().unwrap()["healthy"], true);

    let api_server = cluster.process(FIRST, "kube-apiserver");
    kill_process(api_server, Signal::STOP).unwrap();
    let report = reports.find(|report| failing_checks(report).contains_key("the API answers")).unwrap();
    assert_eq!(report["healthy"], false);
    let node = &report["nodes"][0];
    assert!(node["ready"].is_null() && node["reason"].as_str().unwrap().contains("the API"), "{node}");
    assert!(report["components"].to_string().contains("etcd"), "the container runtime lists them: {report}");
    std::thread::scope(|scope| {
        // These two wait for the API.
        scope.spawn(|| {
            let files = support(cluster);
            assert!(files.contains_key(KUBELET_LOG), "{:?}", files.keys());
        });
        scope.spawn(|| cluster.expect(1, &["status"], &["is unhealthy"]));
        cluster.expect(0, &["--output", "json", "node", "ps", FIRST], &[r#""name":"kube-apiserver""#]);
        cluster.expect(0, &["node", "list"], &["controller-0  running"]);
        assert_eq!(cluster.kayak(&["node", "logs", FIRST, "kubelet", "--tail=5"]).lines().count(), 5);
        assert!(!cluster.kayak(&["node", "logs", FIRST]).is_empty(), "the agent's log");
        assert_eq!(cluster.shell(FIRST, &["hostname"]).trim(), FIRST);
    });

    kill_process(api_server, Signal::CONT).unwrap();
    assert!(reports.any(|report| report["healthy"] == true));
}

const CREATE: [&str; 4] = ["create", "configmap", "probe", "--dry-run=server"];

const GONE: &str = "validatingwebhookconfiguration/gone";

/// Makes a webhook without a server reject requests.
fn block(cluster: &Cluster, groups: &str, operations: &str, resources: &[&str]) {
    let rule = json!({
        "apiGroups": [groups], "apiVersions": ["*"], "operations": [operations], "resources": resources,
    });
    let webhook = json!({
        "name": "gone.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": { "service": { "namespace": "default", "name": "gone" } }, "rules": [rule],
    });
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": { "name": "gone" }, "webhooks": [webhook],
    });
    cluster.apply(&configuration.to_string());
    eventually("the webhook to block writes", || {
        let created = cluster.try_kubectl(&CREATE);
        if created.status.success() { Err("a ConfigMap could be created".into()) } else { Ok(()) }
    });
}

/// Every component answers, but no ConfigMap can be created, and then no pod either.
pub fn status_names_blocking_webhook_and_its_fix(cluster: &Cluster) {
    block(cluster, "", "CREATE", &["configmaps"]);
    wait_until_healthy(cluster);
    let warning =
        "! webhook `gone.example.com` rejects its requests: its Service `default/gone` does not exist";
    cluster.expect(0, &["status"], &[warning]);
    cluster.kayak(&["recover", "--yes"]);
    assert!(!cluster.try_kubectl(&CREATE).status.success(), "`recover` leaves the webhook of an application");

    block(cluster, "", "CREATE", &["configmaps", "pods"]);
    eventually("the webhook to reject pods", || {
        if cluster.status().1 { Err("the cluster is healthy".into()) } else { Ok(()) }
    });
    cluster.kube_system(&["delete", "pods", "--now", "-l", "app.kubernetes.io/name=coredns"]);
    let (report, healthy) = eventually("the status of the rejected pod", || {
        let (report, healthy) = cluster.status();
        let is_rejected =
            failing_checks(&report).values().any(|reason| *reason == "the API rejects its pods");
        if is_rejected { Ok((report, healthy)) } else { Err(report["checks"].to_string()) }
    });
    assert_eq!(report["problems"].as_array().unwrap().len(), 1, "{report}");
    let problem = &report["problems"][0];
    assert!(!healthy && problem["what"].to_string().contains("gone.example.com"), "{report}");
    cluster.expect(0, &["recover", "--yes"], &[problem["fix"].as_str().unwrap(), "is suspended until"]);
    cluster.wait_for(&CREATE, |_| true);
    let kept = cluster.get(&[GONE])["metadata"]["annotations"]["kayak/suspended-webhooks"].to_string();
    assert!(kept.contains("gone.example.com"), "{kept}");
    let (report, healthy) = cluster.status();
    assert!(healthy, "{report}");
    cluster.kubectl(&["delete", GONE]);
}

/// The webhook also rejects leases, and the status of nodes and pods.
pub fn cluster_starts_although_a_webhook_rejects_everything(cluster: &Cluster) {
    block(cluster, "*", "*", &["*/*"]);
    cluster.cut_power(&[FIRST]);
    cluster.expect(0, &["resume"], &["the webhooks of `gone` are ignored until their server runs"]);
    wait_until_healthy(cluster);
    cluster.expect(0, &["status"], &["webhook `gone.example.com` checks nothing"]);
    cluster.kubectl(&["delete", GONE]);
}

/// CoreDNS runs, but no pod reaches it.
pub fn status_names_missing_dns_service_and_its_fix(cluster: &Cluster) {
    cluster.kube_system(&["delete", "service/kube-dns"]);
    let fix = eventually("the status to report DNS", || {
        let (report, healthy) = cluster.status();
        let problems = report["problems"].as_array().unwrap();
        let dns = problems.iter().find(|it| it["what"].to_string().contains("DNS does not work"));
        let fix = dns.filter(|_| !healthy).and_then(|it| it["fix"].as_str());
        fix.map(str::to_owned).ok_or_else(|| report["problems"].to_string())
    });
    cluster.kayak(&fix.split(' ').skip(1).collect::<Vec<_>>());
    wait_until_healthy(cluster);
}

/// All processes of the node are stopped, so that nothing in it answers.
pub fn status_answers_although_a_node_hangs(cluster: &Cluster) {
    let processes = cluster.processes(FIRST);
    let signal = |signal| {
        for &process in &processes {
            // Some have ended since.
            let _ = kill_process(process, signal);
        }
    };
    signal(Signal::STOP);
    let start = Instant::now();
    let (report, healthy) = cluster.status();
    let took = start.elapsed();
    signal(Signal::CONT);
    assert_within("the status of a hung node", took, Duration::from_secs(5));
    let node = &report["nodes"][0];
    assert!(!healthy && node["state"] == "Running" && node["ready"].is_null(), "{node}");
    assert!(node["troubles"].to_string().contains("the agent"), "{node}");
    assert!(report["etcd"]["members"][0]["healthy"].is_null(), "{report}");
    assert!(report["balancers"][0]["reason"].is_string(), "{report}");
    assert_eq!(failing_checks(&report).len(), report["checks"].as_array().unwrap().len(), "{report}");
    wait_until_healthy(cluster);
}

pub fn assert_stopped_node_is_reported(cluster: &Cluster) {
    let (report, healthy) = cluster.status();
    assert!(!healthy && report["nodes"][0]["state"] == "Stopped", "{report}");
    let files = support(cluster);
    for error in ["the node does not run", "the API does not answer"] {
        assert!(files["errors.txt"].contains(error), "{}", files["errors.txt"]);
    }
    let etcd = files.keys().any(|name| name.contains("logs/pods/kube-system_etcd"));
    assert!(etcd && files.contains_key("nodes/controller-0/console.log"), "{:?}", files.keys());
}

/// Runs `kayak support` and returns its files by their names.
fn support(cluster: &Cluster) -> BTreeMap<String, String> {
    let file = scratch().join("support.tar.zst");
    cluster.kayak(&["support", "-o", file.to_str().unwrap()]);
    let bytes = zstd::decode_all(File::open(&file).unwrap()).unwrap();
    let mut archive = tar::Archive::new(bytes.as_slice());
    let entries = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let path = entry.path().unwrap().to_str().unwrap().to_owned();
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes).unwrap();
        (path.split_once('/').unwrap().1.to_owned(), String::from_utf8_lossy(&bytes).into_owned())
    });
    entries.collect()
}

pub fn base64(text: &str) -> String {
    let path = scratch().join("to-encode");
    std::fs::write(&path, text).unwrap();
    succeed(Command::new("base64").arg("--wrap=0").arg(path))
}

/// The cluster's secrets with their source, in every form in which they could appear in a text.
fn secrets(cluster: &Cluster) -> Vec<(String, String)> {
    let keys = std::fs::read_dir(cluster.assets().join("tls")).unwrap().map(|entry| entry.unwrap().path());
    let keys = keys.filter(|path| path.extension().is_some_and(|extension| extension == "key"));
    let read =
        |path: std::path::PathBuf| (path.display().to_string(), std::fs::read_to_string(path).unwrap());
    let mut texts: Vec<_> = keys.map(read).collect();
    let kubelet = "/var/lib/kubelet/pki/kubelet-client-current.pem";
    texts.push((kubelet.into(), cluster.shell(FIRST, &["sed", "-n", "/BEGIN.*PRIVATE/,/END/p", kubelet])));
    texts.push(("a token".into(), cluster.kubectl(&["create", "token", "default"])));
    assert!(texts.len() > 10, "the keys were found");
    let mut forms = Vec::new();
    for (source, text) in texts {
        forms.push((source.clone(), base64(&text)));
        for line in text.lines().filter(|line| !line.starts_with('-')) {
            forms.extend([(source.clone(), line.to_owned()), (source.clone(), base64(line))]);
        }
    }
    forms.retain(|(_, form)| form.len() >= 16);
    forms
}

pub fn support_archive_contains_logs_but_no_secrets(cluster: &Cluster) {
    let secrets = secrets(cluster);
    cluster.kubectl(&["create", "secret", "generic", "hidden", "--from-literal=word=plainly-readable"]);
    // A log that is collected contains all secrets.
    let log = scratch().join("leaky.log");
    let lines: Vec<_> = secrets.iter().map(|(source, form)| format!("{source} {form} end\n")).collect();
    std::fs::write(&log, lines.concat()).unwrap();
    let log_in_node = "/var/log/kayak/leaky.log";
    let mut copy = cluster.command(&["node", "shell", FIRST, "--", "tee", log_in_node]);
    succeed(copy.stdin(File::open(&log).unwrap()));
    let files = support(cluster);
    cluster.shell(FIRST, &["rm", log_in_node]);
    cluster.kubectl(&["delete", "secret", "hidden"]);
    assert!(files["api/secrets.txt"].contains("hidden"), "{}", files["api/secrets.txt"]);
    assert!(!files.values().any(|text| text.contains("plainly-readable")));
    for name in [
        "versions.txt",
        "configuration.json",
        "status.json",
        "plan.txt",
        "errors.txt",
        "machine/memory.txt",
        "nodes/controller-0/agent.json",
        "nodes/controller-0/nft.txt",
        "nodes/controller-0/processes.txt",
        "nodes/controller-0/routes.txt",
        KUBELET_LOG,
        "api/nodes.yaml",
        "api/events.txt",
    ] {
        assert!(files.get(name).is_some_and(|text| !text.is_empty()), "{name} of {:?}", files.keys());
    }
    assert!(files["nodes/controller-0/processes.txt"].contains(" kubelet"), "processes are listed by name");
    for component in ["etcd", "kube-apiserver", "coredns"] {
        let is_log = |name: &String| name.contains("logs/pods/kube-system_") && name.contains(component);
        assert!(files.keys().any(is_log), "{component} of {:?}", files.keys());
    }
    let leaky = &files["nodes/controller-0/logs/kayak/leaky.log"];
    assert_eq!(leaky.matches("(removed)").count(), leaky.lines().count(), "{leaky}");
    for (name, text) in &files {
        for (source, form) in &secrets {
            assert!(!text.contains(form.as_str()), "{name} contains a part of {source}");
        }
    }
}
