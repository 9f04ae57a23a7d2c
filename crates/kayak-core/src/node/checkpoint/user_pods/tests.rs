use serde_json::json;

use super::super::pod::Kind;
use super::*;

fn pod(spec: &Value) -> Value {
    let mut pod = json!({
        "metadata": {
            "name": "web-0", "namespace": "home", "uid": "5d1a", "annotations": { CHECKPOINT_ANNOTATION: "true" },
            "ownerReferences": [{ "kind": "StatefulSet", "name": "web", "controller": true }],
        },
        "spec": {
            "restartPolicy": "Always", "terminationGracePeriodSeconds": 30, "priority": 0,
            "containers": [{
                "name": "main", "image": "i:1",
                "ports": [{ "name": "http", "containerPort": 8080 }],
                "livenessProbe": { "httpGet": { "port": "http" }, "initialDelaySeconds": 90 },
                "resources": { "requests": { "cpu": "1" }, "limits": { "memory": "64Mi" } },
            }],
        },
    });
    for (field, value) in spec.as_object().unwrap() {
        pod["spec"][field] = value.clone();
    }
    pod
}

fn of_daemon_set(name: &str) -> Value {
    let mut pod = pod(&json!({}));
    pod["metadata"]["name"] = json!(name);
    pod["metadata"]["ownerReferences"] = json!([{ "kind": "DaemonSet", "name": "web", "controller": true }]);
    pod
}

fn refused(spec: &Value) -> String {
    resolve(&pod(spec), "n-1", "/d", &Sources::default()).err().expect("it is refused").to_string()
}

#[test]
fn identity_is_the_pod_or_its_daemon_set() {
    let own = Identity::of(&pod(&json!({}))).unwrap();
    assert_eq!(own.to_string(), "home/web-0");
    assert!(own.is_of("home", "web-0") && !own.is_of("home", "web-00") && !own.is_of("other", "web-0"));
    let set = Identity::of(&of_daemon_set("web-x7k2p")).unwrap();
    assert_eq!(set, Identity::of(&of_daemon_set("web-aaaaa")).unwrap());
    assert!(set.is_of("home", "web-x7k2p"));
    assert!(["web", "web-", "web-a-b", "webs-x7k2p"].iter().all(|pod| !set.is_of("home", pod)));
    let named_alike = Identity { of_daemon_set: false, ..set.clone() };
    assert_ne!(set.key(), named_alike.key());
    assert_ne!(set.uid("n-1"), set.uid("n-2"));
    let long = Identity { name: format!("{}.b", "a".repeat(99)), ..named_alike };
    assert_eq!(long.key().len(), 99 + 1 + 12, "{}", long.key());
}

#[test]
fn only_annotated_pods_have_checkpoints() {
    assert!(is_checkpointed(&pod(&json!({}))));
    for (annotation, value) in [
        (CHECKPOINT_ANNOTATION, "false"),
        ("kubernetes.io/config.source", "file"),
        ("kubernetes.io/config.mirror", "digest"),
    ] {
        let mut pod = pod(&json!({}));
        pod["metadata"]["annotations"][annotation] = json!(value);
        assert!(!is_checkpointed(&pod), "{annotation}");
    }
    let mut bare = pod(&json!({}));
    bare["metadata"]["annotations"] = Value::Null;
    assert!(!is_checkpointed(&bare));
}

#[test]
fn checkpoint_runs_like_its_pod_without_blocking_others() {
    let made = resolve(&pod(&json!({})), "n-1", "/d", &Sources::default()).unwrap();
    let own = Identity::of(&pod(&json!({}))).unwrap();
    assert_eq!(made.pod["metadata"]["name"], format!("checkpoint-{}", own.key()));
    assert_eq!(made.pod["metadata"]["namespace"], "home");
    assert_eq!(made.pod["metadata"]["uid"], own.uid("n-1"));
    assert_eq!(made.pod["metadata"]["annotations"], json!({ "kayak/checkpoint-of": "web-0" }));
    assert!(!is_checkpointed(&made.pod));
    let spec = &made.pod["spec"];
    assert_eq!(spec["hostname"], "web-0");
    assert_eq!(spec["terminationGracePeriodSeconds"], 30);
    assert!(spec.get("priorityClassName").is_none());
    let container = &spec["containers"][0];
    assert!(container.get("ports").is_none());
    assert_eq!(container["livenessProbe"], json!({ "httpGet": { "port": 8080 }, "initialDelaySeconds": 90 }));
    assert_eq!(
        container["resources"],
        json!({ "limits": { "memory": "64Mi" }, "requests": { "memory": "0" } })
    );
    let on_host = resolve(&pod(&json!({ "hostNetwork": true })), "n-1", "/d", &Sources::default()).unwrap();
    assert!(on_host.pod["spec"].get("hostname").is_none());
}

#[test]
fn secrets_become_files() {
    let mut sources = Sources::default();
    sources.add(Kind::Secret, "keys", &json!({ "data": { "key": "a2V5" } })).unwrap();
    let spec = json!({ "volumes": [{ "name": "keys", "secret": { "secretName": "keys" } }] });
    let made = resolve(&pod(&spec), "n-1", "/d", &sources).unwrap();
    assert_eq!(made.files["files/keys/key"].content, b"key");
    assert_eq!(made.pod["spec"]["volumes"][0]["hostPath"]["path"], "/d/files/keys");
}

#[test]
fn refusals_name_the_cause() {
    let main = |more: Value| {
        let mut main = json!({ "name": "main" });
        main.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({ "containers": [main] })
    };
    let volume = |volume: Value| json!({ "volumes": [volume] });
    let token = json!({ "serviceAccountToken": { "path": "token" } });
    let key = json!({ "name": "KEY", "valueFrom": { "secretKeyRef": { "name": "s", "key": "k" } } });
    let cases = [
        (json!({ "restartPolicy": "OnFailure" }), "`restartPolicy` is OnFailure"),
        (json!({ "imagePullSecrets": [{ "name": "pull" }] }), "`imagePullSecrets`"),
        (
            volume(json!({ "name": "api", "projected": { "sources": [token] } })),
            "`api` is a service account token",
        ),
        (volume(json!({ "name": "data", "persistentVolumeClaim": {} })), "`data` is a persistentVolumeClaim"),
        (volume(json!({ "name": "data", "csi": {} })), "`data` is a csi"),
        (main(json!({ "env": [key] })), "`KEY`"),
        (main(json!({ "envFrom": [{ "secretRef": { "name": "all" } }] })), "`all`"),
        (main(json!({ "ports": [{ "containerPort": 80, "hostPort": 8080 }] })), "`hostPort` 8080"),
        (main(json!({ "resources": { "limits": { "example.org/gpu": "1" } } })), "`example.org/gpu`"),
    ];
    for (spec, wanted) in cases {
        let text = refused(&spec);
        assert!(text.contains(wanted), "{text}");
    }
    // On the node's network `hostPort` has no effect.
    let mut spec = main(json!({ "ports": [{ "containerPort": 80, "hostPort": 80 }] }));
    spec["hostNetwork"] = json!(true);
    assert!(refuse(&pod(&spec)).is_ok());
}
