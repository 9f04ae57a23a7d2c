//! Skipper, the ingress controller. Its source is in `components/skipper`.

use serde_json::json;

use super::spec::{Component, Probe, Probes, Workload};
use crate::base::names::SKIPPER;
use crate::object::{Object, account_with_rights, object, service};
use crate::pki::{KeyStore, MissingKey};

pub(super) fn component(image: &str, keys: &KeyStore) -> Result<Component, MissingKey> {
    let probe = || Some(Probe::Http("/", 8081, None));
    Ok(Component {
        probes: Probes { startup: probe(), ready: None, live: probe() },
        ports: vec![("http", "TCP", 8080), ("https", "TCP", 8443)],
        drain: 5,
        // Its token reads all Secrets, so no worker may get it.
        ..Component::on_pod_network(
            SKIPPER,
            image,
            Workload::ControllerDaemonSet,
            vec!["/skipper".into()],
            keys,
        )?
    })
}

pub(super) fn objects() -> Vec<Object> {
    let mut objects = account_with_rights(
        SKIPPER,
        &json!([
            { "apiGroups": [""], "resources": ["secrets", "services"], "verbs": ["list", "watch"] },
            { "apiGroups": [""], "resources": ["events"], "verbs": ["create"] },
            { "apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"] },
            { "apiGroups": ["networking.k8s.io"], "resources": ["ingresses"], "verbs": ["list", "watch"] },
            { "apiGroups": ["networking.k8s.io"], "resources": ["ingresses/status"], "verbs": ["update"] },
        ]),
    );
    let port =
        |name: &str, port: u16| json!({ "name": name, "protocol": "TCP", "port": port, "targetPort": name });
    objects.push(service(
        SKIPPER,
        json!({
            "type": "LoadBalancer",
            "ipFamilyPolicy": "PreferDualStack",
            // Keeps the addresses of clients.
            "externalTrafficPolicy": "Local",
            "ports": [port("http", 80), port("https", 443)],
        }),
    ));
    objects.push(object(json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "IngressClass",
        "metadata": { "name": SKIPPER, "annotations": { "ingressclass.kubernetes.io/is-default-class": "true" } },
        "spec": { "controller": "zalando.org/skipper" },
    })));
    objects
}
