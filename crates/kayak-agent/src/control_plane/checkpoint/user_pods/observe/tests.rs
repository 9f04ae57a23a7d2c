use kayak_core::node::checkpoint::user_pods::CHECKPOINT_ANNOTATION;
use serde_json::json;

use super::*;

const CHECKPOINT: &str = "checkpoint-uid";

fn container(id: &str, pod: &str, name: &str, running: bool) -> Container {
    let labels = [
        (POD_NAMESPACE, "home"),
        (POD_NAME, pod),
        (POD_UID, if pod.starts_with("checkpoint-") { CHECKPOINT } else { pod }),
        (CONTAINER_NAME, name),
    ];
    let state = if running { ContainerState::ContainerRunning } else { ContainerState::ContainerExited };
    Container {
        id: id.into(),
        state: state.into(),
        labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..Container::default()
    }
}

/// Returns the API's object of a pod with two containers.
fn pod(ready: bool, ids: [&str; 2]) -> Value {
    let statuses: Vec<_> =
        ids.iter().map(|id| json!({ "containerID": format!("containerd://{id}") })).collect();
    let ready = if ready { "True" } else { "False" };
    json!({
        "metadata": { "namespace": "home", "name": "web", "uid": "web", "annotations": { CHECKPOINT_ANNOTATION: "true" } },
        "spec": { "containers": [{ "name": "a" }, { "name": "b" }] },
        "status": {
            "phase": "Running",
            "conditions": [{ "type": "Ready", "status": ready }],
            "containerStatuses": statuses,
        },
    })
}

fn web() -> Identity {
    Identity { namespace: "home".into(), name: "web".into(), of_daemon_set: false }
}

fn own_state(containers: &[Container], pod: Option<&Value>, old: &[&str]) -> Own {
    let old = old.iter().map(|&id| id.to_owned()).collect();
    own(&containers_of_pod(&web(), CHECKPOINT, containers), pod, &old).0
}

#[test]
fn pod_is_healthy_if_the_api_has_the_status_of_its_running_containers() {
    let both = [container("1", "web", "a", true), container("2", "web", "b", true)];
    let state = |ready, ids| own_state(&both, Some(&pod(ready, ids)), &[]);
    let running = |healthy| Own::Running { healthy, kept: false };
    assert_eq!(state(true, ["1", "2"]), running(true));
    assert_eq!(state(false, ["1", "2"]), running(false));
    assert_eq!(state(true, ["1", "9"]), running(false), "the status is from before the node restarted");
    assert_eq!(own_state(&both, None, &[]), running(false), "without an API");
}

#[test]
fn only_new_containers_show_that_the_pod_has_started() {
    let api = pod(true, ["1", "2"]);
    assert_eq!(own_state(&[], Some(&api), &[]), Own::Missing);
    let ended = [container("1", "web", "a", false)];
    assert_eq!(own_state(&ended, Some(&api), &["1"]), Own::Missing);
    assert_eq!(own_state(&ended, None, &["1"]), Own::Missing);
    assert_eq!(own_state(&ended, None, &[]), Own::Started);
    let half = [container("1", "web", "a", true)];
    assert_eq!(own_state(&half, Some(&api), &[]), Own::Started);
    let others = [container("3", "checkpoint-web", "a", true), container("4", "webs", "a", true)];
    assert_eq!(own_state(&others, Some(&api), &[]), Own::Missing);
    assert!(checkpoint_runs(CHECKPOINT, &others) && !checkpoint_runs(CHECKPOINT, &half));
}

#[test]
fn pod_is_gone_only_if_the_api_says_so() {
    let here = pod(true, ["1", "2"]);
    assert_eq!(binding(&web(), None), Binding::Unknown);
    assert_eq!(binding(&web(), Some(&[])), Binding::Gone);
    assert_eq!(binding(&web(), Some(std::slice::from_ref(&here))), Binding::Bound);
    let changed = |path: &str, value: Value| {
        let mut pod = here.clone();
        *pod.pointer_mut(path).unwrap() = value;
        binding(&web(), Some(&[pod]))
    };
    assert_eq!(changed("/status/phase", json!("Failed")), Binding::Gone);
    assert_eq!(changed("/metadata/annotations", json!({})), Binding::Gone);
    assert_eq!(changed("/metadata/name", json!("other")), Binding::Gone);
}

#[test]
fn pod_that_is_being_deleted_counts_only_without_a_new_one() {
    let named = |uid: &str, created: &str, deleted: Value| {
        json!({
            "metadata": {
                "namespace": "home", "name": format!("web-{uid}"), "uid": uid, "annotations": { CHECKPOINT_ANNOTATION: "true" },
                "creationTimestamp": created, "deletionTimestamp": deleted,
                "ownerReferences": [{ "kind": "DaemonSet", "name": "web", "controller": true }],
            },
        })
    };
    let set = Identity { of_daemon_set: true, ..web() };
    let old = named("old", "2026-01-01", json!("2026-01-03"));
    let new = named("new", "2026-01-02", Value::Null);
    let pods = [old.clone(), new];
    assert_eq!(bound(&set, &pods).unwrap()["metadata"]["uid"], "new");
    assert_eq!(bound(&set, &[old]).unwrap()["metadata"]["uid"], "old");
}
