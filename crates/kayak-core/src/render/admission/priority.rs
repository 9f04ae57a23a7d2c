//! Pods that preempt others. Kubernetes lets every namespace use the system's priority classes.

use serde_json::json;

use super::{Rule, resources};
use crate::cluster::Cluster;
use crate::config::PodSecurity;

/// Where Pod Security is enforced, users are not trusted with nodes. Their pods may not preempt CoreDNS, nor keep a new API
/// server from being scheduled. Network and storage drivers need these classes, and run in `privileged` namespaces.
pub(super) fn system_priorities(cluster: &Cluster) -> Rule<'static> {
    const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
    let selected = match cluster.config.pod_security {
        PodSecurity::Privileged => {
            json!({ "key": ENFORCE, "operator": "In", "values": ["baseline", "restricted"] })
        }
        // `NotIn` selects namespaces without the label too.
        PodSecurity::Baseline | PodSecurity::Restricted => {
            json!({ "key": ENFORCE, "operator": "NotIn", "values": ["privileged"] })
        }
    };
    Rule {
        name: "kayak-priorities",
        requests: vec![resources("", "v1", &["pods"], &["CREATE"])],
        selector: Some(("namespaceSelector", json!({ "matchExpressions": [selected] }))),
        conditions: vec![(
            "has-a-system-priority",
            "object.spec.?priorityClassName.orValue('').startsWith('system-')".into(),
        )],
        message: format!(
            "'pods in namespace `' + request.namespace + '` may not have a system priority: its label `{ENFORCE}` is \
             not `privileged`'"
        ),
        ..Rule::default()
    }
}
