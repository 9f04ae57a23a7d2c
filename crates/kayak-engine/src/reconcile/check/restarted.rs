//! Whether the system pods of a node that restarted are ready again.

use kayak_core::base::chain::chain;
use kayak_core::node::pods::State;
use kayak_core::object::{MANAGED_BY, Object, ObjectId};
use kube::api::ListParams;
use serde_json::Value;

use super::LOOK;
use crate::api::rollout::{Verdict, ready};
use crate::api::{self, handle};
use crate::cluster::ClusterHandle;

/// Compares the API's report with the node's container runtime. Times would depend on the clocks of two machines.
pub(super) async fn pods(cluster: &ClusterHandle, node: &str) -> Verdict {
    let pods = match listed(cluster, node).await {
        Ok(pods) if pods.is_empty() => return Verdict::Holds,
        Ok(pods) => pods,
        Err(reason) => return Verdict::NotYet(reason),
    };
    if let Some(pod) = pods.iter().find(|pod| ready(Some(pod)) != Verdict::Holds) {
        return Verdict::NotYet(format!("{} is not ready", name(pod)));
    }
    let rows = match cluster.pods(node, 0).await {
        Ok(rows) => rows,
        Err(reason) => return Verdict::NotYet(reason),
    };
    let containers = rows.iter().flat_map(|pod| &pod.containers);
    let running: Vec<_> =
        containers.filter(|it| it.state == State::Running).map(|it| it.id.as_str()).collect();
    match pods.iter().find(|pod| is_outdated(pod, &running)) {
        Some(pod) => Verdict::NotYet(format!("the kubelet has not reported {} yet", name(pod))),
        None => Verdict::Holds,
    }
}

/// Lists the node's pods of the desired workloads.
async fn listed(cluster: &ClusterHandle, node: &str) -> Result<Vec<Value>, String> {
    let ids = cluster.objects().map_err(|error| chain(&error))?.iter().map(Object::id);
    let workloads: Vec<_> = ids.filter(|id| id.api_version == "apps/v1").map(|id| id.name).collect();
    let pods = handle(cluster.client(), &ObjectId::in_system("v1", "Pod", ""));
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let Ok(list) = tokio::time::timeout(5 * LOOK, pods.list(&on_node)).await else {
        return Err("the API does not answer".into());
    };
    let list = list.map_err(|error| format!("the API does not answer: {error}"))?;
    Ok(list.into_iter().map(api::whole).filter(|pod| is_wanted(pod, &workloads)).collect())
}

/// Checkpoints have the labels of their workloads, charts may use the same names, and pods that have ended stay listed.
fn is_wanted(pod: &Value, workloads: &[String]) -> bool {
    let metadata = &pod["metadata"];
    workloads.iter().any(|name| metadata["labels"]["app.kubernetes.io/name"] == name.as_str())
        && metadata["labels"][MANAGED_BY] == "kayak"
        && matches!(metadata["ownerReferences"][0]["kind"].as_str(), Some("DaemonSet" | "ReplicaSet"))
        && metadata["deletionTimestamp"].is_null()
        && !matches!(pod["status"]["phase"].as_str(), Some("Failed" | "Succeeded"))
}

/// Whether the API shows a container that is not among the `running` IDs.
fn is_outdated(pod: &Value, running: &[&str]) -> bool {
    let containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
    let mut ids = containers.filter_map(|container| container["containerID"].as_str());
    ids.any(|id| !running.contains(&id.trim_start_matches("containerd://")))
}

fn name(pod: &Value) -> &str {
    pod["metadata"]["name"].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn report_from_before_the_restart_is_outdated() {
        let pod = json!({ "status": { "containerStatuses": [{ "containerID": "containerd://old" }] } });
        assert!(is_outdated(&pod, &["new"]));
        assert!(!is_outdated(&pod, &["old", "new"]));
    }

    #[test]
    fn only_pods_that_workloads_need_are_waited_for() {
        let is_wanted = |name: &str, owner: &str, phase: &str| {
            let (name, manager) = name.split_once(" of ").unwrap_or((name, "kayak"));
            let labels = json!({ "app.kubernetes.io/name": name, "app.kubernetes.io/managed-by": manager });
            let metadata = json!({ "labels": labels, "ownerReferences": [{ "kind": owner }] });
            is_wanted(&json!({ "metadata": metadata, "status": { "phase": phase } }), &["coredns".into()])
        };
        assert!(is_wanted("coredns", "ReplicaSet", "Pending"));
        assert!(!is_wanted("coredns", "ReplicaSet", "Failed"));
        assert!(!is_wanted("coredns", "Node", "Running"));
        assert!(!is_wanted("coredns of Helm", "ReplicaSet", "Running"));
        assert!(!is_wanted("other", "ReplicaSet", "Running"));
    }
}
