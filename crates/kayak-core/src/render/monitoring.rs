//! What a Prometheus in the cluster needs: an account, targets and alerts.

use serde_json::{Value, json};

use crate::base::names::{
    ETCD, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER, KUBELET, MONITORING_ACCOUNT,
};
use crate::base::ports::{KUBELET_PORT, METRICS_PORT};
use crate::config::{Config, ControllerLabel};
use crate::object::{Object, cluster_role, cluster_role_binding, object};

/// A rule file of Prometheus. `monitoring/alerts_test.yaml` tests each rule.
pub const ALERTS: &str = include_str!("monitoring/alerts.yaml");
/// The name under which the configuration refers to [`ALERTS`].
pub const ALERTS_FILE: &str = "alerts.yml";
const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub(crate) fn objects(config: &Config) -> Option<Vec<Object>> {
    let (namespace, name) = (config.metrics.prometheus_namespace.as_ref()?, MONITORING_ACCOUNT);
    let rules = json!([
        { "nonResourceURLs": ["/metrics"], "verbs": ["get"] },
        { "apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"] },
        // Every node sees the token, so it must not read pods with their environment variables.
        { "apiGroups": [""], "resources": ["nodes"], "verbs": ["list", "watch"] },
    ]);
    Some(vec![
        object(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } })),
        object(
            json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": name, "namespace": namespace } }),
        ),
        cluster_role(name, &rules),
        cluster_role_binding(
            name,
            name,
            &json!({ "kind": "ServiceAccount", "name": name, "namespace": namespace }),
        ),
    ])
}

/// Returns a complete `prometheus.yml`.
pub fn prometheus_config(controllers: &ControllerLabel) -> Value {
    let behind_agent = |name, label| job(name, METRICS_PORT, &format!("/metrics/{name}"), label);
    let mut jobs = vec![
        job("kayak", METRICS_PORT, "/metrics", None),
        job(KUBELET, KUBELET_PORT, "/metrics", None),
        job("cadvisor", KUBELET_PORT, "/metrics/cadvisor", None),
        behind_agent(KUBE_PROXY, None),
    ];
    jobs.extend(
        [ETCD, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER]
            .map(|name| behind_agent(name, Some(controllers))),
    );
    json!({ "global": { "scrape_interval": "30s" }, "rule_files": [ALERTS_FILE], "scrape_configs": jobs })
}

/// Scrapes all nodes, or those with a label. The label `instance` is the name of the node.
fn job(name: &str, port: u16, path: &str, label: Option<&ControllerLabel>) -> Value {
    let mut nodes = json!({ "role": "node" });
    if let Some(ControllerLabel { name, value }) = label {
        nodes["selectors"] = json!([{ "role": "node", "label": format!("{name}={value}") }]);
    }
    json!({
        "job_name": name,
        "scheme": "https",
        "metrics_path": path,
        "authorization": { "credentials_file": format!("{ACCOUNT_DIR}/token") },
        "tls_config": { "ca_file": format!("{ACCOUNT_DIR}/ca.crt") },
        "kubernetes_sd_configs": [nodes],
        "relabel_configs": [
            { "source_labels": ["__address__"], "regex": "(.+):[0-9]+", "replacement": format!("$1:{port}"), "target_label": "__address__" },
        ],
    })
}
