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

/// Whether one of the `others` may get the pod while its node restarts. Pods without a controller would be lost, and those
/// that tolerate everything would come back at once: they wait.
pub fn moves(pod: &Value, others: &[Value]) -> bool {
    let tolerations = || list(&pod["spec"]["tolerations"]);
    let tolerates_all = |one: &Value| one["operator"] == "Exists" && one.get("key").is_none();
    let repels = |taint: &Value| {
        // Kubernetes' own taints end by themselves, and a disruption budget must hold until then.
        let lasts = !taint["key"].as_str().is_some_and(|key| key.starts_with("node.kubernetes.io/"));
        let is_tolerated = tolerations().any(|toleration| toleration["key"] == taint["key"]);
        lasts && taint["effect"] != "PreferNoSchedule" && !is_tolerated
    };
    let has_place = others.iter().any(|node| !list(&node["spec"]["taints"]).any(repels));
    is_evicted(pod) && controller(pod).is_some() && !tolerations().any(tolerates_all) && has_place
}

/// Whether one of the PersistentVolumes is the pod's, and on the disk of its node.
pub fn has_local_volume(pod: &Value, volumes: &[Value]) -> bool {
    let local = volumes.iter().map(|volume| &volume["spec"]).filter(|spec| spec["local"].is_object());
    local.map(|spec| &spec["claimRef"]).any(|claim| {
        claim["namespace"] == pod["metadata"]["namespace"]
            && list(&pod["spec"]["volumes"])
                .any(|it| it["persistentVolumeClaim"]["claimName"] == claim["name"])
    })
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
        let free = [json!({})];
        assert!(
            moves(&owned_by("Job"), &free) && !moves(&json!({}), &free),
            "a restart deletes no pod for good"
        );
    }

    #[test]
    fn pod_moves_only_if_another_node_may_take_it() {
        let tainted =
            |key: &str, effect: &str| [json!({ "spec": { "taints": [{ "key": key, "effect": effect }] } })];
        let mut pod = owned_by("ReplicaSet");
        assert!(!moves(&pod, &[]) && !moves(&pod, &tainted("quiet", "NoSchedule")));
        assert!(moves(&pod, &tainted("quiet", "PreferNoSchedule")));
        assert!(moves(&pod, &tainted("node.kubernetes.io/not-ready", "NoSchedule")));
        pod["spec"] = json!({ "tolerations": [{ "key": "quiet", "operator": "Exists" }] });
        assert!(moves(&pod, &tainted("quiet", "NoSchedule")));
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
