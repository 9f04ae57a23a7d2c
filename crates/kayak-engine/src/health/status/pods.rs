//! Compares the pods of each node's container runtime with those that the API has for the node.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use kayak_core::health::fix::Fix;
use kayak_core::node::pods::PodRow;
use serde_json::Value;

use super::ask::{Answers, ApiAnswer};
use super::problems::{Problem, names, pod_name, text};

/// Seconds that a pod may take to start or to end.
const GRACE: u64 = 120;

pub(super) fn find(api: &ApiAnswer, answers: &Answers, now: Timestamp) -> Vec<Problem> {
    let Ok(listed) = api.pods.known() else { return Vec::new() };
    let runtimes = answers.nodes.keys().filter_map(|node| Some((node, answers.pods(node).ok()?)));
    runtimes.flat_map(|(node, running)| of_node(node, running, listed, now)).collect()
}

fn of_node(node: &str, sandboxes: &[PodRow], listed: &[Value], now: Timestamp) -> Vec<Problem> {
    let listed: Vec<_> = listed.iter().filter(|pod| text(pod, "/spec/nodeName") == node).collect();
    let known: BTreeSet<_> = listed.iter().map(|pod| text(pod, "/metadata/uid")).collect();
    let existing: BTreeSet<_> = sandboxes.iter().map(|pod| pod.uid.as_str()).collect();
    let running = sandboxes.iter().filter(|pod| pod.running);
    // After its start, a node has only young pods.
    let started = running.clone().map(|pod| pod.age_seconds).max().unwrap_or(0);

    let unknown = running
        .filter(|pod| pod.age_seconds > GRACE && is_from_api(&pod.uid) && !known.contains(pod.uid.as_str()))
        .map(|pod| format!("{}/{}", pod.namespace, pod.name))
        .collect();
    let missing = listed
        .iter()
        .filter(|pod| {
            let uid = text(pod, "/metadata/uid");
            let created = text(pod, "/metadata/creationTimestamp").parse::<Timestamp>();
            let age = created.map_or(0, |created| now.as_second().saturating_sub(created.as_second()));
            let runs =
                text(pod, "/status/phase") == "Running" && pod["metadata"]["deletionTimestamp"].is_null();
            let is_mirror = pod.pointer("/metadata/annotations/kubernetes.io~1config.mirror").is_some();
            runs && !is_mirror && !existing.contains(uid) && age > GRACE.cast_signed() && started > GRACE
        })
        .map(|pod| pod_name(pod))
        .collect();
    [
        ("still runs pods that the API does not have", unknown),
        ("does not run pods that are Running in the API", missing),
    ]
    .into_iter()
    .filter(|(_, pods): &(_, Vec<String>)| !pods.is_empty())
    .map(|(what, pods)| Problem {
        what: format!("node `{node}` {what}: {}", names(pods)),
        since: None,
        fix: Some(Fix::reboot(node)),
    })
    .collect()
}

/// The API server makes random UIDs (version 4 of RFC 9562). Static pods and checkpoints have others, and may run
/// without the API's knowledge.
fn is_from_api(uid: &str) -> bool {
    uid.split('-').nth(2).is_some_and(|part| part.starts_with('4'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const A: &str = "11111111-1111-4111-8111-111111111111";
    const B: &str = "22222222-2222-4222-8222-222222222222";

    fn sandbox(uid: &str, age_seconds: u64) -> PodRow {
        let (namespace, name) = ("web".into(), uid[..1].into());
        PodRow { namespace, name, uid: uid.into(), running: true, age_seconds, containers: Vec::new() }
    }

    #[test]
    fn pods_that_only_runtime_or_api_has_are_reported_after_a_while() {
        let now: Timestamp = "2026-01-01T12:00:00Z".parse().unwrap();
        let pod = |uid: &str, created: &str, phase: &str| {
            json!({
                "metadata": { "namespace": "web", "name": uid[..1], "uid": uid, "creationTimestamp": created },
                "spec": { "nodeName": "n" },
                "status": { "phase": phase },
            })
        };
        let (old, new) = ("2026-01-01T11:00:00Z", "2026-01-01T11:59:00Z");
        let unknown = "node `n` still runs pods that the API does not have: web/1";
        let missing = "node `n` does not run pods that are Running in the API: web/2";
        let mut terminating = pod(B, old, "Running");
        terminating["metadata"]["deletionTimestamp"] = json!(new);
        let mut mirror = pod(B, old, "Running");
        mirror["metadata"]["annotations"] = json!({ "kubernetes.io/config.mirror": "5d1a" });
        let static_pod = "0123456789abcdef0123456789abcdef";
        let checkpoint = "11111111-1111-8111-8111-111111111111";
        let table: [(&[PodRow], &[Value], &[&str]); 9] = [
            (&[sandbox(A, 900)], &[pod(A, old, "Running")], &[]),
            (&[sandbox(A, 900)], &[], &[unknown]),
            (&[sandbox(A, 60)], &[], &[]),
            (&[sandbox(static_pod, 900), sandbox(checkpoint, 900)], &[], &[]),
            (&[sandbox(A, 900)], &[pod(A, old, "Running"), pod(B, old, "Running")], &[missing]),
            (&[sandbox(A, 900)], &[pod(A, old, "Running"), pod(B, new, "Running")], &[]),
            (&[sandbox(A, 900)], &[pod(A, old, "Running"), pod(B, old, "Pending")], &[]),
            (&[sandbox(A, 900)], &[pod(A, old, "Running"), terminating, mirror], &[]),
            (&[sandbox(A, 60)], &[pod(A, old, "Running"), pod(B, old, "Running")], &[]),
        ];
        for (sandboxes, listed, expected) in table {
            let found: Vec<_> = of_node("n", sandboxes, listed, now).into_iter().map(|it| it.what).collect();
            assert_eq!(found, expected, "{sandboxes:?} {listed:?}");
        }
    }
}
