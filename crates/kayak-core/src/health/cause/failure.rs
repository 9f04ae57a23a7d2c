//! Decides when a pod can no longer start with its configuration, so that it is useless to wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use super::{Trouble, own, text, trouble, why_it_ended};
use crate::base::names::{ETCD, TEMPORARY_PREFIX};
use crate::node::checkpoint::user_pods::is_ready;
use crate::node::pods::PodRow;

/// A container that fails this often in a row, with the same message, will not start.
const RESTARTS: u32 = 3;
/// The time in which it does so. A container that waits for another component runs longer before it fails.
const WINDOW: Duration = Duration::from_secs(30);

/// What containers log that cannot reach another one yet.
const WAITING: [&str; 5] = ["refused", "timeout", "timed out", "deadline exceeded", "unreachable"];

/// A pod that does not start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    uid: String,
    pod: String,
    /// `None` if no container was created, for example because its image is missing.
    restarts: Option<u32>,
    /// The last line that the container logged, or the kubelet's reason.
    line: String,
}

/// Starts with the line that names the cause.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (`{}` cannot start)", self.line, self.pod)
    }
}

/// Finds failing static pods of etcd and the temporary control plane, without which there is no API.
pub fn of_runtime(pods: &[PodRow]) -> Vec<Failure> {
    let running = pods.iter().filter(|pod| pod.running && pod.namespace == "kube-system");
    let containers = running.flat_map(|pod| pod.containers.iter().map(move |container| (pod, container)));
    let chosen = containers.filter(|(pod, it)| pod.name.starts_with(TEMPORARY_PREFIX) || it.name == ETCD);
    let failure = |(pod, container): (&PodRow, &crate::node::pods::ContainerRow)| {
        let exit = container.exit.as_ref().filter(|exit| exit.code != 0)?;
        Some(Failure {
            uid: pod.uid.clone(),
            pod: pod.name.clone(),
            restarts: Some(container.restarts),
            line: why_it_ended(&exit.reason, &exit.message),
        })
    };
    chosen.filter_map(failure).collect()
}

/// Finds failing pods of a workload's current template. Others are about to be replaced.
pub fn of_workload(workload: &Value, pods: &[Value]) -> Vec<Failure> {
    const TEMPLATES: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];
    if workload["status"]["observedGeneration"] != workload["metadata"]["generation"] {
        return Vec::new();
    }
    let template = |pod: &Value| TEMPLATES.map(|label| pod["metadata"]["labels"][label].clone());
    let own: Vec<_> = own(text(workload, "/metadata/name"), pods).collect();
    let newest = own.iter().max_by_key(|pod| text(pod, "/metadata/creationTimestamp"));
    let current = newest.map(|pod| template(pod));
    let failure = |pod: &Value| {
        let container = &pod["status"]["containerStatuses"][0];
        // A node may still join or get room for a pod that is not scheduled yet.
        let can_fail = container.is_object() && container["state"]["running"].is_null();
        let Trouble { ended, line, .. } = trouble(pod).filter(|_| can_fail)?;
        let restarts = container["restartCount"].as_u64().and_then(|count| count.try_into().ok());
        Some(Failure {
            uid: text(pod, "/metadata/uid").into(),
            pod: text(pod, "/metadata/name").into(),
            restarts: restarts.filter(|_| ended),
            line,
        })
    };
    let failing = own.into_iter().filter(|pod| Some(template(pod)) == current && !is_ready(pod));
    failing.filter_map(failure).collect()
}

impl Failure {
    /// Returns `None` unless the API has a rule against the pod. Other errors, such as those of webhooks, may be temporary.
    pub fn of_event(event: &Value) -> Option<Self> {
        let line = text(event, "/message");
        line.contains(" is forbidden: ").then(|| Self {
            uid: text(event, "/involvedObject/uid").into(),
            pod: text(event, "/involvedObject/name").into(),
            restarts: None,
            line: line.trim_start_matches("Error creating: ").into(),
        })
    }

    fn waits(&self) -> bool {
        self.restarts.is_some() && WAITING.iter().any(|word| self.line.contains(word))
    }

    /// The message without times and process ids. The kubelet's reasons for one missing image differ.
    fn kind(&self) -> String {
        let line = self.line.chars().filter(|character| !character.is_ascii_digit());
        if self.restarts.is_some() { line.collect() } else { String::new() }
    }
}

/// The failures that were seen while waiting: when, and after how many restarts.
#[derive(Debug, Default)]
pub struct Failures(BTreeMap<(String, String), (Duration, u32)>);

impl Failures {
    /// Takes the failures of one moment. Returns one that will not end by waiting.
    pub fn lasting(&mut self, now: Duration, failures: Vec<Failure>) -> Option<Failure> {
        // A container that fails runs now and then, but one that was not created has not failed until now.
        let not_created: BTreeSet<_> =
            failures.iter().filter(|it| it.restarts.is_none()).map(|it| it.uid.clone()).collect();
        self.0.retain(|(uid, kind), _| !kind.is_empty() || not_created.contains(uid));
        failures.into_iter().filter(|failure| !failure.waits()).find(|failure| {
            let restarts = failure.restarts.unwrap_or(0);
            let first = self.0.entry((failure.uid.clone(), failure.kind())).or_insert((now, restarts));
            let is_old = now.saturating_sub(first.0) > WINDOW;
            if failure.restarts.is_none() {
                return is_old;
            }
            if is_old {
                *first = (now, restarts);
            }
            restarts >= first.1.saturating_add(RESTARTS)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::node::pods::{ContainerRow, Exit, State};

    fn temporary(restarts: u32, message: &str) -> PodRow {
        let exit = Exit { code: 1, reason: "Error".into(), message: message.into() };
        let container = ContainerRow {
            name: "kube-apiserver".into(),
            id: "1".into(),
            state: State::Exited,
            restarts,
            age_seconds: 0,
            image: "kubernetes".into(),
            exit: Some(exit),
            log: Vec::new(),
        };
        PodRow {
            namespace: "kube-system".into(),
            name: format!("{TEMPORARY_PREFIX}kube-apiserver"),
            uid: "1".into(),
            running: true,
            age_seconds: 0,
            containers: vec![container],
        }
    }

    /// Returns when the failures end a wait: each is a time and what is seen then.
    fn ends(seen: Vec<(u64, Vec<Failure>)>) -> Option<(u64, String)> {
        let mut failures = Failures::default();
        seen.into_iter().find_map(|(at, now)| {
            let lasting = failures.lasting(Duration::from_secs(at), now)?;
            Some((at, lasting.to_string()))
        })
    }

    #[test]
    fn unknown_flag_ends_the_wait_after_a_few_attempts() {
        let failing = |at: u64| {
            let restarts = u32::try_from(at / 6).unwrap();
            (at, of_runtime(&[temporary(restarts, "Error: unknown flag: --no-such-flag")]))
        };
        let text = "unknown flag: --no-such-flag (`temporary-kube-apiserver` cannot start)";
        assert_eq!(ends((0..20).map(|n| failing(n * 5)).collect()), Some((20, text.into())));
    }

    #[test]
    fn component_that_waits_for_another_one_does_not_end_the_wait() {
        let seen = |seconds: u64, message: &str| {
            let restarts = |at: u64| u32::try_from(at / seconds).unwrap();
            let at = (0..40).map(|n| n * 5);
            ends(at.map(|at| (at, of_runtime(&[temporary(restarts(at), message)]))).collect())
        };
        assert_eq!(seen(15, "no leader"), None);
        assert_eq!(seen(6, "dial tcp 10.0.0.2:2379: connect: connection refused"), None);
        let changing = |at: u64| {
            let message = if at < 15 { "no endpoint" } else { "forbidden" };
            (at, of_runtime(&[temporary(u32::try_from(at / 6).unwrap(), message)]))
        };
        assert_eq!(ends((0..6).map(|n| changing(n * 5)).collect()), None);
    }

    fn pod(name: &str, template: &str, state: &Value) -> Value {
        json!({
            "metadata": { "name": name, "uid": name, "creationTimestamp": name, "labels": {
                "app.kubernetes.io/name": "coredns", "pod-template-hash": template,
            } },
            "status": { "containerStatuses": [{ "state": state, "restartCount": 9 }] },
        })
    }

    fn workload(observed: u32) -> Value {
        json!({ "metadata": { "name": "coredns", "generation": 2 }, "status": { "observedGeneration": observed } })
    }

    #[test]
    fn missing_image_ends_the_wait_later() {
        let waits = |at: u64| {
            let reason = if at.is_multiple_of(2) { "ErrImagePull" } else { "ImagePullBackOff" };
            let state = json!({ "waiting": { "reason": reason, "message": "not found" } });
            (at, of_workload(&workload(2), &[pod("new", "b", &state)]))
        };
        let text = "ImagePullBackOff: not found (`new` cannot start)";
        assert_eq!(ends((0..20).map(|n| waits(n * 5)).collect()), Some((35, text.into())));
        assert_eq!(ends(vec![waits(0), (5, Vec::new()), waits(40), waits(45)]), None);
    }

    #[test]
    fn only_failing_pods_of_the_current_template_count() {
        let fails = json!({ "terminated": { "exitCode": 1, "message": "unknown flag" } });
        let count = |observed, pods: &[Value]| of_workload(&workload(observed), pods).len();
        assert_eq!(count(2, &[pod("1", "a", &fails)]), 1);
        assert_eq!(count(1, &[pod("1", "a", &fails)]), 0, "the controller has not seen the new template");
        assert_eq!(count(2, &[pod("1", "a", &fails), pod("2", "b", &json!({ "running": {} }))]), 0);
        assert_eq!(count(2, &[pod("1", "a", &fails), pod("2", "b", &fails), pod("3", "b", &fails)]), 2);
        let mut starts = pod("1", "a", &json!({ "running": {} }));
        starts["status"]["containerStatuses"][0]["lastState"] = fails;
        assert_eq!(count(2, &[starts]), 0);
    }
}
