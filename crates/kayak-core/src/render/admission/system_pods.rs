//! Settings of `kube-system` that would reject the control plane's pods.

use serde_json::json;

use super::{Rule, resources};

/// Their effect comes late: at the next restart or rollout, when the control plane's pods are created again.
pub(super) fn limits() -> Rule<'static> {
    let resource = "request.resource.resource == 'namespaces'";
    let label = "object.metadata.?labels.orValue({})[?'pod-security.kubernetes.io/enforce'].orValue('')";
    Rule {
        name: "kayak-system-pods",
        requests: vec![resources(
            "",
            "v1",
            &["limitranges", "namespaces", "resourcequotas"],
            &["CREATE", "UPDATE"],
        )],
        selector: Some((
            "namespaceSelector",
            json!({ "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } }),
        )),
        expression: format!("{resource} && {label} == 'privileged'"),
        message: "'`kube-system` needs Pod Security `privileged`, and no LimitRange or ResourceQuota: they would reject \
                  pods of the control plane'"
            .into(),
        ..Rule::default()
    }
}
