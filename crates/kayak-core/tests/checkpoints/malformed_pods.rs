//! Replaces random parts of pods, Secrets and ConfigMaps. Each result is accepted or refused without a panic.

use fastrand::Rng;
use kayak_core::health::cause;
use kayak_core::node::checkpoint::pod::{Kind, Sources, references};
use kayak_core::node::checkpoint::{pod, user_pods};
use serde_json::{Value, json};

const SEEDS: u64 = 30_000;

fn anything(rng: &mut Rng) -> Value {
    let known = ["main", "keys", "../..", "", "$(X)", "a/b", "\u{0}", "true", "web"];
    match rng.u8(..9) {
        0 => Value::Null,
        1 => json!(rng.bool()),
        2 => json!(rng.u64(..)),
        3 => json!(-1.5),
        4 => json!([]),
        5 => json!({}),
        6 => json!([{ "name": "main", "secret": { "secretName": "keys" }, "hostPort": rng.u64(..) }]),
        7 => json!({ "name": "main", "valueFrom": { "secretKeyRef": { "name": "keys", "key": "key" } } }),
        _ => json!(rng.choice(known)),
    }
}

/// Replaces or removes a random part.
fn change(rng: &mut Rng, value: &mut Value) {
    if rng.u8(..4) == 0 {
        *value = anything(rng);
        return;
    }
    match value {
        Value::Array(items) if !items.is_empty() => {
            let at = rng.usize(..items.len());
            if rng.u8(..8) == 0 {
                items.remove(at);
            } else {
                change(rng, &mut items[at]);
            }
        }
        Value::Object(fields) if !fields.is_empty() => {
            let key = fields.keys().nth(rng.usize(..fields.len())).unwrap().clone();
            if rng.u8(..8) == 0 {
                fields.remove(&key);
            } else {
                change(rng, &mut fields[&key]);
            }
        }
        other => *other = anything(rng),
    }
}

fn valid_pod() -> Value {
    json!({
        "metadata": {
            "name": "web", "namespace": "home", "uid": "u", "creationTimestamp": "2026-01-01",
            "annotations": { user_pods::CHECKPOINT_ANNOTATION: "true" }, "labels": { "app.kubernetes.io/name": "kube-apiserver" },
            "ownerReferences": [{ "kind": "DaemonSet", "name": "web", "controller": true }],
        },
        "spec": {
            "restartPolicy": "Always", "hostNetwork": true, "securityContext": { "fsGroup": 7 },
            "initContainers": [{ "name": "first", "envFrom": [{ "prefix": "P", "configMapRef": { "name": "map" } }] }],
            "containers": [{
                "name": "main", "ports": [{ "name": "http", "containerPort": 80, "hostPort": 80 }],
                "livenessProbe": { "httpGet": { "port": "http" }, "initialDelaySeconds": 3 },
                "lifecycle": { "preStop": { "tcpSocket": { "port": "http" } } },
                "env": [{ "name": "A", "valueFrom": { "configMapKeyRef": { "name": "map", "key": "a" } } }],
                "resources": { "limits": { "memory": "1Mi" }, "requests": { "cpu": "1" } },
                "volumeMounts": [{ "name": "keys", "mountPath": "/k" }],
            }],
            "volumes": [
                { "name": "keys", "secret": { "secretName": "keys", "defaultMode": 256,
                    "items": [{ "key": "key", "path": "p", "mode": 256 }] } },
                { "name": "both", "projected": { "sources": [{ "configMap": { "name": "map" } }] } },
            ],
        },
        "status": {
            "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }],
            "containerStatuses": [{ "containerID": "containerd://1", "lastState": { "terminated": { "exitCode": 1 } } }],
        },
    })
}

fn objects() -> [(Kind, &'static str, Value); 2] {
    [
        (Kind::Secret, "keys", json!({ "data": { "key": "a2V5" } })),
        (Kind::ConfigMap, "map", json!({ "data": { "a": "1" }, "binaryData": { "b": "AAE=" } })),
    ]
}

fn sources(objects: &[(Kind, &'static str, Value)]) -> Sources {
    let mut sources = Sources::default();
    for (kind, name, object) in objects {
        // Refused objects are missing.
        let _ = sources.add(*kind, name, object);
    }
    sources
}

#[test]
fn valid_pods_are_accepted() {
    let sources = sources(&objects());
    assert!(user_pods::resolve(&valid_pod(), "n", "/d", &sources).is_ok());
    assert!(pod::resolve(&valid_pod(), "kube-apiserver", "n", "/d", &sources).is_ok());
}

#[test]
fn malformed_pods_cause_no_panic() {
    let (mut accepted, mut refused) = (0, 0);
    for seed in 1..=SEEDS {
        let mut rng = Rng::with_seed(seed);
        let (mut pod, mut objects) = (valid_pod(), objects());
        for _ in 0..=rng.u8(..4) {
            change(&mut rng, &mut pod);
        }
        if rng.u8(..3) == 0 {
            let at = rng.usize(..objects.len());
            change(&mut rng, &mut objects[at].2);
        }
        let sources = sources(&objects);
        references(&pod);
        let identity = user_pods::Identity::of(&pod);
        assert!(identity.is_none_or(|identity| identity.key().len() < 120));
        let _ = (user_pods::is_checkpointed(&pod), user_pods::has_ended(&pod), user_pods::is_ready(&pod));
        user_pods::containers_of(&pod);
        cause::find("kube-apiserver", std::slice::from_ref(&pod));
        let own = pod::resolve(&pod, "kube-apiserver", "n", "/d", &sources);
        for resolved in [own, user_pods::resolve(&pod, "n", "/d", &sources)] {
            match resolved {
                Ok(resolved) => {
                    accepted += 1;
                    let leads_out =
                        |path: &String| path.split('/').any(|part| matches!(part, "" | "." | ".."));
                    assert!(
                        !resolved.files.keys().any(leads_out),
                        "seed {seed}: {:?}",
                        resolved.files.keys()
                    );
                }
                Err(_) => refused += 1,
            }
        }
    }
    assert!(accepted > 1000 && refused > 1000, "{accepted} accepted, {refused} refused");
}
