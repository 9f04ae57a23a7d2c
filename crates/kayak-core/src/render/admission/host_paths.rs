//! Warns of a `hostPath` that probably means the machine, as [`crate::config::host_paths::is_unlisted`] decides it.

use serde_json::json;

use super::{Rule, resources};
use crate::cluster::Cluster;
use crate::config::host_paths::{MACHINE_TREES, NODE_DIRECTORIES, NODE_TREES, listed};

/// The API server cannot see the machine's files, nor the node of a new pod. So the policy warns of every path that no node
/// lists, and `kayak status` of those that exist.
pub(super) fn unlisted(cluster: &Cluster) -> Rule<'static> {
    const WRITES: [&str; 2] = ["CREATE", "UPDATE"];
    let listed: Vec<_> = cluster
        .config
        .nodes
        .iter()
        .flat_map(listed)
        .map(|path| path.as_str().trim_end_matches('/'))
        .collect();
    let is_below =
        |trees: &[&str]| format!("{}.exists(tree, (path + '/').startsWith(tree + '/'))", json!(trees));
    let unlisted = format!(
        "variables.paths.filter(path, !(path in {} || ({} && !{}) || {}))",
        json!(NODE_DIRECTORIES),
        is_below(&NODE_TREES),
        is_below(&MACHINE_TREES),
        if listed.is_empty() { "false".into() } else { is_below(&listed) },
    );
    let spec = "dyn(object).spec.?jobTemplate.spec.orValue(dyn(object).spec)";
    // A PersistentVolume has the fields of a pod's volume.
    let volumes = "request.resource.resource == 'persistentvolumes' ? dyn([variables.spec]) : \
                   variables.spec.?template.spec.orValue(variables.spec).?volumes.orValue([])";
    let paths = "variables.volumes.filter(it, has(it.hostPath) || has(it.local))\
                 .map(it, string(has(it.hostPath) ? it.hostPath.path : it.local.path))";
    Rule {
        name: "kayak-host-paths",
        requests: vec![
            resources("", "v1", &["pods", "persistentvolumes"], &["CREATE"]),
            resources("apps", "v1", &["daemonsets", "deployments", "statefulsets"], &WRITES),
            resources("batch", "v1", &["cronjobs", "jobs"], &WRITES),
        ],
        selector: Some((
            "namespaceSelector",
            json!({ "matchExpressions": [
                { "key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["kube-system"] },
            ] }),
        )),
        // Their warnings would only fill logs.
        conditions: vec![(
            "is-not-a-controller-or-node",
            "!request.userInfo.?groups.orValue([]).exists(group, group in ['system:serviceaccounts:kube-system', 'system:nodes'])"
                .into(),
        )],
        variables: vec![
            ("spec", spec.into()),
            ("volumes", volumes.into()),
            ("paths", paths.into()),
            ("unlisted", unlisted),
        ],
        expression: "size(variables.unlisted) == 0".into(),
        message: "variables.unlisted.map(path, '`' + path + '` is a path in the node; for that of the machine, add `' + \
                  (path.startsWith('/dev/') ? 'devices: [' + path + ']' : 'mounts: [{ host: ' + path + ', writable: true }]') + \
                  '` below `nodes`').join('; ')"
            .into(),
        warns: true,
        ..Rule::default()
    }
}
