//! Evaluates the status of workloads and nodes.

use kayak_core::cluster::Cluster;
use kayak_core::object::ObjectId;
use serde_json::Value;

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Holds,
    /// Does not hold, with the reason.
    NotYet(String),
}

/// Counts the dead nodes of a workload that are no longer in the configuration: its pods there would never be ready.
pub(crate) fn skipped_nodes<'a>(
    cluster: &Cluster,
    workload: Option<&Value>,
    nodes: impl IntoIterator<Item = &'a Value>,
) -> i64 {
    let selector = workload.and_then(|it| it.pointer("/spec/template/spec/nodeSelector"));
    let selector: Vec<_> = selector.and_then(Value::as_object).into_iter().flatten().collect();
    let is_skipped = |node: &&Value| {
        let desired = cluster.nodes.iter().any(|desired| node["metadata"]["name"] == desired.name.as_str());
        let chosen =
            selector.iter().all(|(label, value)| node["metadata"]["labels"][label.as_str()] == **value);
        !desired && chosen && ready(Some(node)) != Verdict::Holds
    };
    nodes.into_iter().filter(is_skipped).map(|_| 1).sum()
}

/// Evaluates whether all pods of a workload have its current template and are available, except on `skipped` nodes.
pub(crate) fn rolled_out(id: &ObjectId, object: Option<&Value>, skipped: i64) -> Verdict {
    let Some(object) = object else { return Verdict::NotYet("it does not exist".into()) };
    let number = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    if number("/status/observedGeneration") < number("/metadata/generation") {
        return Verdict::NotYet("its controller has not processed it yet".into());
    }
    let (desired, existing, updated, available) = if id.kind == "DaemonSet" {
        let desired = number("/status/desiredNumberScheduled");
        (
            desired,
            number("/status/currentNumberScheduled"),
            number("/status/updatedNumberScheduled"),
            number("/status/numberAvailable"),
        )
    } else {
        let desired = number("/spec/replicas");
        (
            desired,
            number("/status/replicas"),
            number("/status/updatedReplicas"),
            number("/status/availableReplicas"),
        )
    };
    let wanted = desired - skipped;
    if wanted <= 0 && id.kind == "DaemonSet" {
        return Verdict::NotYet("no node is selected for it yet".into());
    }
    if updated < wanted {
        return Verdict::NotYet(format!("{updated} of {wanted} are up to date"));
    }
    if existing > desired {
        return Verdict::NotYet(format!("{} old pods have not ended", existing - desired));
    }
    if available < wanted {
        return Verdict::NotYet(format!("{available} of {wanted} are available"));
    }
    Verdict::Holds
}

/// Evaluates whether a kubelet has reported the node's capacity.
pub(crate) fn registered(object: Option<&Value>) -> Verdict {
    let capacity = object.and_then(|o| o.pointer("/status/allocatable/pods"));
    capacity
        .map_or_else(|| Verdict::NotYet("its kubelet has not registered it yet".into()), |_| Verdict::Holds)
}

/// Part of the kubelet's message on a node without a CNI configuration.
const NO_NETWORK: &str = "NetworkReady=false";

const REMOVED: &str = "the cluster does not have this node: it has only just joined, or it was removed; then \
                       `kayak down` removes the rest";

/// Evaluates whether a node is Ready. Without a network, the reason says who must install it.
pub(crate) fn node_ready(cluster: &Cluster, object: Option<&Value>) -> Verdict {
    if cluster.joined.is_some() && object.is_none() {
        return Verdict::NotYet(REMOVED.into());
    }
    match ready(object) {
        Verdict::NotYet(reason) if cluster.pod_network().is_none() && reason.contains(NO_NETWORK) => {
            Verdict::NotYet(format!(
                "the owner's own pod network is missing (`network.provider: none`), and the kubelet says: {reason}"
            ))
        }
        verdict => verdict,
    }
}

/// Evaluates the condition `Ready` of a node or pod.
pub(crate) fn ready(object: Option<&Value>) -> Verdict {
    let conditions = object.and_then(|o| o.pointer("/status/conditions")).and_then(Value::as_array);
    let ready = conditions.into_iter().flatten().find(|c| c["type"] == "Ready");
    match ready {
        Some(condition) if condition["status"] == "True" => Verdict::Holds,
        Some(condition) => {
            Verdict::NotYet(condition["message"].as_str().unwrap_or("it does not say why").into())
        }
        None => Verdict::NotYet("its kubelet has not reported yet".into()),
    }
}

#[cfg(test)]
mod tests {
    use kayak_core::config::NetworkProvider;
    use serde_json::json;

    use super::*;
    use crate::health::status::tests::cluster;

    fn id(kind: &str) -> ObjectId {
        ObjectId::in_system("apps/v1", kind, "x")
    }

    fn not_yet(kind: &str, object: &Value) -> String {
        match rolled_out(&id(kind), Some(object), 0) {
            Verdict::NotYet(reason) => reason,
            Verdict::Holds => panic!("holds"),
        }
    }

    #[test]
    fn daemon_set_without_nodes_is_not_rolled_out() {
        let object = json!({ "metadata": { "generation": 1 }, "status": { "observedGeneration": 1, "desiredNumberScheduled": 0 } });
        assert_eq!(not_yet("DaemonSet", &object), "no node is selected for it yet");
    }

    #[test]
    fn deployment_is_rolled_out_when_all_old_pods_have_ended() {
        let mut object = json!({
            "metadata": { "generation": 2 }, "spec": { "replicas": 1 },
            "status": { "observedGeneration": 1, "replicas": 1, "updatedReplicas": 0, "availableReplicas": 1 },
        });
        assert_eq!(not_yet("Deployment", &object), "its controller has not processed it yet");
        object["status"]["observedGeneration"] = json!(2);
        assert_eq!(not_yet("Deployment", &object), "0 of 1 are up to date");
        object["status"]["replicas"] = json!(2);
        object["status"]["updatedReplicas"] = json!(1);
        assert_eq!(not_yet("Deployment", &object), "1 old pods have not ended");
        object["status"]["replicas"] = json!(1);
        assert_eq!(rolled_out(&id("Deployment"), Some(&object), 0), Verdict::Holds);
    }

    #[test]
    fn missing_pod_network_is_explained() {
        let message = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady";
        let conditions = json!([{ "type": "Ready", "status": "False", "message": message }]);
        let node = json!({ "status": { "conditions": conditions } });
        let judged = |cluster: &Cluster| match node_ready(cluster, Some(&node)) {
            Verdict::NotYet(reason) => reason,
            Verdict::Holds => panic!("holds"),
        };
        let mut cluster = cluster(1, 0);
        assert_eq!(judged(&cluster), message);
        cluster.config.network.provider = NetworkProvider::None;
        assert!(
            judged(&cluster).starts_with("the owner's own pod network is missing"),
            "{}",
            judged(&cluster)
        );
    }

    #[test]
    fn dead_nodes_that_are_no_longer_configured_do_not_count() {
        let node = |name: &str, ready: &str, labels: Value| {
            let conditions = json!([{ "type": "Ready", "status": ready }]);
            json!({ "metadata": { "name": name, "labels": labels }, "status": { "conditions": conditions } })
        };
        let nodes = [
            node("controller-0", "False", json!({ "role": "c" })),
            node("controller-1", "Unknown", json!({ "role": "c" })),
            node("worker-0", "Unknown", json!({})),
            node("worker-1", "True", json!({})),
        ];
        let everywhere = json!({ "spec": { "template": { "spec": {} } } });
        let somewhere = json!({ "spec": { "template": { "spec": { "nodeSelector": { "role": "c" } } } } });
        let skipped = |workload: &Value| skipped_nodes(&cluster(1, 0), Some(workload), &nodes);
        assert_eq!((skipped(&everywhere), skipped(&somewhere)), (2, 1));

        let object = json!({ "metadata": { "generation": 1 }, "status": {
            "observedGeneration": 1, "desiredNumberScheduled": 3, "currentNumberScheduled": 3,
            "updatedNumberScheduled": 2, "numberAvailable": 2,
        } });
        assert_eq!(not_yet("DaemonSet", &object), "2 of 3 are up to date");
        assert_eq!(rolled_out(&id("DaemonSet"), Some(&object), 1), Verdict::Holds);
    }
}
