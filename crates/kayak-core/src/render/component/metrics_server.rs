//! metrics-server, which answers `kubectl top` and autoscalers.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use super::flags::{STRONG_CIPHERS, flags};
use super::spec::{Component, Probe, Probes, Workload};
use crate::base::names::{METRICS_API, METRICS_SERVER};
use crate::base::paths::{config_dir, secret_dir};
use crate::object::{Object, account_with_rights, object, service};
use crate::pki::{Authority, FRONT_PROXY_CLIENT, KeyStore, MissingKey, Secret};

const PORT: u16 = 8443;

pub(super) fn component(image: &str, keys: &KeyStore) -> Result<Component, MissingKey> {
    let file = |name: &str| format!("{}/{name}", secret_dir(METRICS_SERVER));
    let command = flags(
        "/metrics-server",
        &[
            ("secure-port", &PORT.to_string()),
            ("profiling", "false"),
            ("tls-cert-file", &file("tls.crt")),
            ("tls-private-key-file", &file("tls.key")),
            ("tls-cipher-suites", &STRONG_CIPHERS.join(",")),
            // It would exit if it started before kube-proxy, and could not look up the next two in the API.
            ("authentication-skip-lookup", "true"),
            ("requestheader-client-ca-file", &file("front-proxy-ca.crt")),
            ("requestheader-allowed-names", FRONT_PROXY_CLIENT),
            ("kubelet-certificate-authority", &format!("{}/ca.crt", config_dir(METRICS_SERVER))),
            ("kubelet-preferred-address-types", "InternalIP"),
            ("metric-resolution", "15s"),
        ],
    );
    // `/readyz` would delay `kayak up` until the second scrape.
    let probe = || Some(Probe::Https("/livez", PORT));
    Ok(Component {
        secrets: secrets(keys)?,
        probes: Probes { startup: probe(), ready: None, live: probe() },
        ports: vec![("https", "TCP", PORT)],
        cpu: 20,
        // Only controllers have its key. Each runs one: while none answers, no namespace can be deleted.
        ..Component::on_pod_network(METRICS_SERVER, image, Workload::ControllerDaemonSet, command, keys)?
    })
}

pub(crate) fn secrets(keys: &KeyStore) -> Result<BTreeMap<String, Secret>, MissingKey> {
    let mut files = keys.pair_files("tls", METRICS_SERVER)?;
    files.insert("front-proxy-ca.crt".into(), keys.ca_file(Authority::FrontProxy)?);
    Ok(files)
}

pub(super) fn objects(keys: &KeyStore) -> Result<Vec<Object>, MissingKey> {
    let mut objects = account_with_rights(
        METRICS_SERVER,
        &json!([
            { "apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"] },
            { "apiGroups": [""], "resources": ["nodes", "pods"], "verbs": ["get", "list", "watch"] },
            { "apiGroups": ["authentication.k8s.io"], "resources": ["tokenreviews"], "verbs": ["create"] },
            { "apiGroups": ["authorization.k8s.io"], "resources": ["subjectaccessreviews"], "verbs": ["create"] },
        ]),
    );
    objects.push(service(
        METRICS_SERVER,
        json!({ "ports": [{ "name": "https", "protocol": "TCP", "port": 443, "targetPort": PORT }] }),
    ));
    objects.push(object(json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": {
            "name": format!("kayak:{METRICS_SERVER}:view"),
            "labels": { "rbac.authorization.k8s.io/aggregate-to-view": "true" },
        },
        "rules": [{ "apiGroups": ["metrics.k8s.io"], "resources": ["nodes", "pods"], "verbs": ["get", "list"] }],
    })));
    objects.push(object(json!({
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": { "name": METRICS_API },
        "spec": {
            "group": "metrics.k8s.io",
            "version": "v1beta1",
            "groupPriorityMinimum": 100,
            "versionPriority": 100,
            "service": { "namespace": "kube-system", "name": METRICS_SERVER },
            "caBundle": BASE64.encode(keys.ca(Authority::Kubernetes)?),
        },
    })));
    Ok(objects)
}
