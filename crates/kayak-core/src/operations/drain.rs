//! The effect of draining a node on its pods.

use serde_json::Value;

use crate::object::list;

/// Whether a drain evicts the pod. DaemonSets would replace their pods at once, and static pods belong to the
/// kubelet.
pub fn is_evicted(pod: &Value) -> bool {
    let is_mirror = pod.pointer("/metadata/annotations/kubernetes.io~1config.mirror").is_some();
    let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    let is_of_daemon_set = controller(pod).is_some_and(|owner| owner["kind"] == "DaemonSet");
    !is_mirror && !has_ended && !is_of_daemon_set
}

/// Whether another node gets the pod while its node restarts. Pods without a controller would be lost, and those that
/// tolerate everything would come back at once: they wait.
pub fn moves(pod: &Value) -> bool {
    let tolerates_all = |one: &Value| one["operator"] == "Exists" && one.get("key").is_none();
    is_evicted(pod) && controller(pod).is_some() && !list(&pod["spec"]["tolerations"]).any(tolerates_all)
}

/// Describes what is lost with the pod.
pub fn loss(pod: &Value) -> Option<String> {
    let volumes = list(&pod["spec"]["volumes"]).filter(|volume| volume.get("emptyDir").is_some());
    let volumes: Vec<_> = volumes.filter_map(|volume| volume["name"].as_str()).collect();
    let data = (!volumes.is_empty()).then(|| format!("the data in its emptyDir {}", volumes.join(", ")));
    let itself =
        controller(pod).is_none().then(|| "the pod, since no controller creates it again".to_owned());
    let all: Vec<_> = itself.into_iter().chain(data).collect();
    (!all.is_empty()).then(|| all.join(", and "))
}

fn controller(pod: &Value) -> Option<&Value> {
    list(&pod["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn owned_by(kind: &str) -> Value {
        json!({ "metadata": { "ownerReferences": [{ "kind": kind, "controller": true }] } })
    }

    #[test]
    fn pods_of_the_node_and_ended_pods_stay() {
        let mut ended = owned_by("Job");
        ended["status"] = json!({ "phase": "Succeeded" });
        let mirror = json!({ "metadata": { "annotations": { "kubernetes.io/config.mirror": "x" } } });
        for pod in [owned_by("DaemonSet"), ended, mirror] {
            assert!(!is_evicted(&pod), "{pod}");
        }
        assert!(is_evicted(&owned_by("Job")) && is_evicted(&json!({})));
        assert!(moves(&owned_by("Job")) && !moves(&json!({})), "a restart deletes no pod for good");
    }

    #[test]
    fn loss_names_the_data_and_pods_without_a_controller() {
        let mut pod = owned_by("ReplicaSet");
        assert_eq!(loss(&pod), None);
        pod["spec"] = json!({ "volumes": [
            { "name": "cache", "emptyDir": {} }, { "name": "x", "configMap": {} }, { "name": "tmp", "emptyDir": {} },
        ] });
        assert_eq!(loss(&pod).unwrap(), "the data in its emptyDir cache, tmp");
        pod["metadata"] = json!({});
        assert!(
            loss(&pod).unwrap().starts_with("the pod, since no controller creates it again, and the data")
        );
    }
}
