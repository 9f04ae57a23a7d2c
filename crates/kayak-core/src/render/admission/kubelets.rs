//! Fields that NodeRestriction lets a kubelet choose, but on which other nodes and Services rely.

use super::{Rule, resources};
use crate::base::names::{CHECKPOINT_PREFIX, ETCD, TEMPORARY_PREFIX};
use crate::object::{APPLIED, FIELDS};

fn is_a_node() -> (&'static str, String) {
    ("is-a-node", "'system:nodes' in request.userInfo.?groups.orValue([])".into())
}

/// The controller manager assigns pod ranges. A kubelet that registers its node with a range of its choice would get the
/// packets for these pods from all other nodes.
pub(super) fn pod_ranges() -> Rule<'static> {
    let same = |field: &str, none: &str| {
        let of = |object: &str| format!("{object}.spec.?{field}.orValue({none})");
        format!("{} == (oldObject == null ? {none} : {})", of("object"), of("oldObject"))
    };
    Rule {
        name: "kayak-pod-ranges",
        requests: vec![resources("", "v1", &["nodes"], &["CREATE", "UPDATE"])],
        conditions: vec![is_a_node()],
        expression: format!("{} && {}", same("podCIDR", "''"), same("podCIDRs", "[]")),
        message: "'a node may not choose its pod range (`spec.podCIDR`)'".into(),
        ..Rule::default()
    }
}

/// kayak records in annotations which labels and taints it has applied. With forged ones it would remove a node's taints.
pub(super) fn applied_fields() -> Rule<'static> {
    let same = |name: &str| {
        let of =
            |object: &str| format!("{object}.metadata.?annotations.orValue({{}})[?'{name}'].orValue('')");
        format!("{} == (oldObject == null ? '' : {})", of("object"), of("oldObject"))
    };
    Rule {
        name: "kayak-applied-fields",
        requests: vec![resources("", "v1", &["nodes", "nodes/status"], &["CREATE", "UPDATE"])],
        conditions: vec![is_a_node()],
        expression: format!("{} && {}", same(APPLIED), same(FIELDS)),
        message: format!("'a node may not change the annotations `{APPLIED}` and `{FIELDS}`'"),
        ..Rule::default()
    }
}

/// A kubelet registers its static pods in any namespace. With labels of its choice they could become endpoints of any
/// Service.
pub(super) fn static_pods() -> Rule<'static> {
    const NAME: &str = "app.kubernetes.io/name";
    Rule {
        name: "kayak-static-pods",
        requests: vec![resources("", "v1", &["pods"], &["CREATE"])],
        conditions: vec![is_a_node()],
        expression: format!(
            "object.metadata.?labels.orValue({{}}).all(name, name == 'app.kubernetes.io/managed-by' || \
             (name == 'component' && object.metadata.labels[name] == '{ETCD}') || \
             (name == '{NAME}' && object.metadata.labels[name].matches('^({ETCD}$|{TEMPORARY_PREFIX}|{CHECKPOINT_PREFIX})')))"
        ),
        message: "'a static pod may not have labels that a Service could select'".into(),
        ..Rule::default()
    }
}
