//! What to write instead of the settings of k3s, whose `config.yaml` people start from.

use serde_json::{Value, json};

use super::form::{self, nested};
use super::path::Path;
use super::schema::Subschema;

/// Settings of k3s, and the settings that take the same values.
const RENAMED: [(&str, &str); 11] = [
    ("cluster-cidr", "network.pods"),
    ("service-cidr", "network.services"),
    ("cluster-domain", "network.domain"),
    ("flannel-backend", "network.backend"),
    ("default-local-storage-path", "storage.path"),
    ("kube-apiserver-arg", "components.kube-apiserver.extraArgs"),
    ("kube-controller-manager-arg", "components.kube-controller-manager.extraArgs"),
    ("kube-scheduler-arg", "components.kube-scheduler.extraArgs"),
    ("kube-proxy-arg", "components.kube-proxy.extraArgs"),
    ("etcd-arg", "components.etcd.extraArgs"),
    ("kubelet-arg", "kubelet.extraArgs"),
];

/// Returns a hint for an unknown setting at the top level.
pub(super) fn instead_of(name: &str, value: &Value, schema: Subschema<'_>) -> Option<String> {
    let hint = match name {
        "tls-san" => names_and_addresses(value),
        "disable" => disabled(value),
        "flannel-iface" | "node-ip" => "write `network: { mode: host, interface: NAME }`".into(),
        "node-label" => "write `nodes: [{ name: controller-0, labels: { NAME: VALUE } }]`".into(),
        "node-taint" => {
            "write `nodes: [{ name: controller-0, taints: [{ key: NAME, effect: NoSchedule }] }]`".into()
        }
        "server" | "token" => {
            "write `join: true` on the first machine, and run `kayak join` on the others".into()
        }
        "write-kubeconfig" | "write-kubeconfig-mode" => {
            "remove it; `kayak kubeconfig` writes your kubeconfig".into()
        }
        "cluster-init" | "secrets-encryption" => "remove it; kayak always does that".into(),
        _ => {
            let (_, path) = RENAMED.into_iter().find(|(former, _)| *former == name)?;
            let value = match value {
                Value::String(_) if !path.ends_with("extraArgs") => value.clone(),
                _ => form::corrected(schema.find(&Path::to(path))?, value)?,
            };
            format!("write `{}`", nested(path, &value))
        }
    };
    Some(format!("this is a setting of k3s: {hint}"))
}

fn words(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().flat_map(words).collect(),
        _ => value.as_str().into_iter().flat_map(|text| text.split(',')).map(str::trim).collect(),
    }
}

fn names_and_addresses(value: &Value) -> String {
    let (addresses, names): (Vec<_>, Vec<_>) =
        words(value).into_iter().partition(|word| word.parse::<std::net::IpAddr>().is_ok());
    let mut api = json!({});
    if !addresses.is_empty() {
        api["extraAddresses"] = json!(addresses);
    }
    if !names.is_empty() || addresses.is_empty() {
        api["extraNames"] = json!(names);
    }
    format!("write `{}`", nested("api", &api))
}

fn disabled(value: &Value) -> String {
    let hint = |part: &str| match part {
        "traefik" => "kayak has no Traefik, and `ingress: { enabled: false }` is the default".to_owned(),
        "servicelb" => "write `network: { loadBalancer: { enabled: false } }`".into(),
        "local-storage" => "write `storage: { enabled: false }`".into(),
        "metrics-server" => "write `metrics: { server: false }`".into(),
        other => format!("`{other}` cannot be disabled"),
    };
    let hints = ["remove it".to_owned()].into_iter().chain(words(value).into_iter().map(hint));
    hints.collect::<Vec<_>>().join("; ")
}
