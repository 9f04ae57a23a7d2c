//! The examples of docs/applications.md: Prometheus and rsyslog.

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::process::Command;

use kayak_core::render::monitoring::ALERTS;
use serde_json::Value;

use super::{HOME, REPOSITORY, TOOLS, file};
use crate::cluster::{Cluster, TIMEOUT, eventually, expect, succeed};

fn example(name: &str, image: &str) -> String {
    std::fs::read_to_string(format!("{REPOSITORY}/docs/examples/{name}.yaml")).unwrap().replace(image, TOOLS)
}

pub fn prometheus_scrapes_all_components(cluster: &Cluster) {
    let tests = format!("{REPOSITORY}/crates/kayak-core/src/render/monitoring/alerts_test.yaml");
    succeed(Command::new(file("promtool")).args(["test", "rules", &tests]));
    assert_eq!(
        std::fs::read_to_string(tests).unwrap().matches("alertname=").count(),
        ALERTS.matches("- alert:").count()
    );

    cluster.kayak(&["backup", &file(""), "--passphrase-file", &file("tls.key")]);
    cluster.apply(&cluster.kayak(&["monitoring"]));
    cluster.apply(&example("prometheus", "docker.io/prom/prometheus"));
    let url =
        |path: &str| format!("/api/v1/namespaces/monitoring/pods/prometheus-0:9090/proxy/api/v1/{path}");
    // Four jobs on each of two nodes, and four on the controller.
    cluster.wait_for(&["get", "--raw", &url("targets")], |targets| {
        targets.matches(r#""health":"up""#).count() == 12
    });
    let names: Value =
        serde_json::from_str(&cluster.kubectl(&["get", "--raw", &url("label/__name__/values")])).unwrap();
    let expressions = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    let words = expressions.flat_map(|text| text.split(|it: char| it != '_' && !it.is_alphanumeric()));
    for metric in words.filter(|word| word.contains('_') && *word != "histogram_quantile") {
        assert!(names["data"].as_array().unwrap().contains(&metric.into()), "no target has `{metric}`");
    }

    let stranger =
        format!("Authorization: Bearer {}", cluster.kubectl(&["create", "token", "default"]).trim());
    for (header, status) in [("Accept: */*", "401"), ("Authorization: Bearer x", "403"), (&stranger, "403")] {
        let mut curl = HOME.server.command("curl");
        expect(
            22,
            curl.args(["-fsSk", "--noproxy", "*", "-H", header, "https://10.253.30.2:7445/metrics/etcd"]),
            &[status],
        );
    }
}

pub fn collector_sends_the_logs_of_all_nodes(cluster: &Cluster) {
    let server = HOME.desktop.run(|| TcpListener::bind("192.0.2.2:514").unwrap());
    server.set_nonblocking(true).unwrap();
    cluster
        .apply(&example("rsyslog", "docker.io/rsyslog/rsyslog").replace("syslog.example.com", "192.0.2.2"));
    let mut missing = vec![
        "worker-0 pod: /var/log/pods/default_redis-0",
        "worker-0 node: /var/log/kayak/kubelet",
        "controller-0 audit:",
    ];
    while !missing.is_empty() {
        let (stream, _) =
            eventually(&format!("{missing:?}"), || server.accept().map_err(|error| error.to_string()));
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        for line in BufReader::new(stream).lines().take(100_000).map(Result::unwrap) {
            missing.retain(|text| !line.contains(text));
            let node = line.split_whitespace().nth(3).unwrap();
            if !missing.iter().any(|text| text.starts_with(node)) {
                break;
            }
        }
    }
    cluster.kubectl(&["delete", "namespace", "logging", "--wait=false"]);
}
