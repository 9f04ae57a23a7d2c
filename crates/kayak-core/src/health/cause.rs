//! Finds out from the API why a workload does not run, and which command fixes it.

mod failure;

pub use failure::{Failure, Failures, of_runtime, of_workload};

use serde_json::Value;

use crate::base::names::KUBE_APISERVER;
use crate::health::fix::Fix;
use crate::node::checkpoint::user_pods::is_ready;
use crate::object::ObjectId;
use crate::object::fields::Change;
use crate::plan::Edit;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause {
    /// A clause such as "its pod `x` waits: ErrImagePull".
    pub reason: String,
    /// The command that fixes it.
    pub remedy: String,
}

/// Why healthy containers wait while they start.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];
/// The longest message of a container, in characters.
const MESSAGE: usize = 240;

/// Finds out why a control-plane component does not serve on a node, from the node's pods.
pub fn find(component: &str, pods: &[Value]) -> Cause {
    let workload = if component == KUBE_APISERVER { "daemonset" } else { "deployment" };
    let newest = own(component, pods).max_by_key(|pod| text(pod, "/metadata/creationTimestamp"));
    let Some(pod) = newest else {
        return Cause {
            reason: "it has no pod on this node".into(),
            remedy: Fix::revert(&format!("{workload}/{component}")).into(),
        };
    };
    let reason = trouble(pod).map(|trouble| trouble.of(pod));
    let reason =
        reason.unwrap_or_else(|| format!("its pod `{}` does not serve", text(pod, "/metadata/name")));
    Cause { reason, remedy: Fix::undo(&format!("{workload}/{component}")).into() }
}

/// The pods of a component's workload, except terminating ones: those cause no failure, and if the workload was
/// deleted there is no revision to return to.
fn own<'a>(component: &str, pods: &'a [Value]) -> impl Iterator<Item = &'a Value> {
    pods.iter().filter(move |pod| {
        let metadata = &pod["metadata"];
        let is_static = metadata["ownerReferences"][0]["kind"] == "Node";
        let is_of_it = metadata["labels"]["app.kubernetes.io/name"] == component;
        is_of_it && !is_static && metadata["deletionTimestamp"].is_null()
    })
}

/// Why a pod does not run.
struct Trouble {
    /// Whether a container ran.
    ended: bool,
    /// Such as "ends with code 1".
    what: String,
    /// The container's last message, or the kubelet's.
    line: String,
}

impl Trouble {
    fn of(&self, pod: &Value) -> String {
        format!("its pod `{}` {}: {}", text(pod, "/metadata/name"), self.what, self.line)
    }
}

/// Why a pod does not run, if the API shows it.
fn trouble(pod: &Value) -> Option<Trouble> {
    let container = &pod["status"]["containerStatuses"][0];
    let ended = [&container["state"]["terminated"], &container["lastState"]["terminated"]];
    let ended = ended.into_iter().find(|ended| ended.is_object());
    let waiting = &container["state"]["waiting"];
    let is_starting = STARTING.contains(&text(waiting, "/reason"));
    // The container's message says more than the kubelet's `CrashLoopBackOff`.
    match ended {
        Some(ended) => {
            let line = why_it_ended(text(ended, "/reason"), text(ended, "/message"));
            Some(Trouble { ended: true, what: format!("ends with code {}", ended["exitCode"]), line })
        }
        None if waiting.is_object() && !is_starting => {
            let words = [text(waiting, "/reason"), &last_line(text(waiting, "/message"))].map(str::to_owned);
            let words: Vec<_> = words.into_iter().filter(|word| !word.is_empty()).collect();
            Some(Trouble { ended: false, what: "waits".into(), line: words.join(": ") })
        }
        None => {
            let reason = unschedulable(pod).map(|(reason, _)| reason.to_owned());
            reason.map(|line| Trouble { ended: false, what: "waits".into(), line })
        }
    }
}

/// Returns the last line of a container's message. Without one, the runtime's reason is left.
fn why_it_ended(reason: &str, message: &str) -> String {
    match last_line(message) {
        // The container logged something else last.
        _ if reason == "OOMKilled" => "it ran out of memory".into(),
        line if line.is_empty() => reason.into(),
        line => error_of(&line).into(),
    }
}

/// Returns the error in a line such as `E0101 12:00:00.000000  1 run.go:72] "command failed" err="…"`.
fn error_of(line: &str) -> &str {
    let logged = line.split_once("] ").filter(|(head, _)| head.contains(".go:")).map(|(_, logged)| logged);
    let error = logged.and_then(|logged| logged.split_once(" err=\"")?.1.rsplit_once('"'));
    error.map_or(line.trim_start_matches("Error: "), |(error, _)| error)
}

/// Returns why the scheduler finds no node for a pod, and since when.
pub fn unschedulable(pod: &Value) -> Option<(&str, &str)> {
    let conditions = pod["status"]["conditions"].as_array()?;
    let scheduled = conditions.iter().find(|condition| condition["type"] == "PodScheduled")?;
    let message = text(scheduled, "/message");
    // Further sentences are about preemption.
    let reason = message.split_once(". ").map_or(message, |(reason, _)| reason);
    (scheduled["reason"] == "Unschedulable").then(|| (reason, text(scheduled, "/lastTransitionTime")))
}

/// Finds out why the newest pod of a workload that is not ready does not run.
pub fn of_pods(workload: &str, pods: &[Value]) -> Option<String> {
    of_newest(own(workload, pods))
}

/// Finds out why the newest of these pods that is not ready does not run.
pub fn of_newest<'a>(pods: impl Iterator<Item = &'a Value>) -> Option<String> {
    let unready = pods.filter(|pod| !is_ready(pod));
    let newest = unready.max_by_key(|pod| text(pod, "/metadata/creationTimestamp"))?;
    Some(trouble(newest)?.of(newest))
}

/// A workload of the cluster that is not healthy.
#[derive(Debug, Clone, Copy)]
pub struct Workload<'a> {
    pub id: &'a ObjectId,
    /// The object in the API, if it exists.
    pub live: Option<&'a Value>,
    /// Edits by others, or why they are unknown.
    pub edits: Result<&'a [Edit], &'a str>,
    /// The pods of its namespace.
    pub pods: &'a [Value],
}

impl Workload<'_> {
    /// Adds to `reason` why the pods do not run, and what was edited.
    pub fn explain(&self, reason: &str) -> String {
        if self.live.is_none() {
            return reason.into();
        }
        let mut parts = vec![reason.to_owned()];
        parts.extend(of_pods(&self.id.name, self.pods));
        parts.extend(self.edits_of_spec().map(edited));
        parts.extend(self.edits.err().map(|unknown| format!("its edits are unknown: {unknown}")));
        parts.join("; ")
    }

    /// `rollout undo` needs a previous template, and restores nothing else. Without known edits there is no fix.
    pub fn fix(&self) -> Option<Fix> {
        let Some(live) = self.live else { return Some(Fix::up()) };
        let name = format!("{}/{}", self.id.kind.to_lowercase(), self.id.name);
        let in_template = |edit: &Edit| edit.change.field.starts_with(".spec.template.");
        self.edits_of_spec().next()?;
        let is_undone = self.edits_of_spec().all(in_template) && has_previous(live);
        Some(if is_undone { Fix::undo(&name) } else { Fix::revert(&name) })
    }

    fn edits_of_spec(&self) -> impl Iterator<Item = &Edit> {
        let edits = self.edits.unwrap_or_default().iter();
        edits.filter(|edit| edit.change.field.starts_with(".spec."))
    }
}

/// Finds the newest of these `FailedCreate` events about a workload: the API rejected its pods. Events of a Deployment name
/// its ReplicaSet, whose name has a suffix.
pub fn rejection<'a>(workload: &str, events: &'a [Value]) -> Option<&'a Value> {
    let concerns = |event: &&Value| {
        let rest = text(event, "/involvedObject/name").strip_prefix(workload);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    };
    events.iter().filter(concerns).max_by_key(|event| text(event, "/lastTimestamp"))
}

/// Whether a DaemonSet or Deployment has fewer pods of its current template than it needs.
pub fn lacks_pods(workload: &Value) -> bool {
    let number = |pointer: &str| workload.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let needed = number("/status/desiredNumberScheduled") + number("/spec/replicas");
    number("/status/updatedNumberScheduled") + number("/status/updatedReplicas") < needed
}

/// Whether a workload is scaled to 0, so that "all replicas are ready" says nothing.
pub fn is_emptied(desired: &Value, live: &Value) -> bool {
    let replicas = |object: &Value| object.pointer("/spec/replicas").and_then(Value::as_i64);
    replicas(live) == Some(0) && replicas(desired) > Some(0)
}

/// Whether a workload has a previous pod template.
fn has_previous(live: &Value) -> bool {
    let annotations = &live["metadata"]["annotations"];
    let counts = ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];
    let count = |name: &str| annotations[name].as_str().and_then(|count| count.parse::<u64>().ok());
    counts.into_iter().find_map(count).is_some_and(|count| count > 1)
}

/// Longer values, such as lists of flags, are not shown.
const SHORT: usize = 60;

fn edited(edit: &Edit) -> String {
    let Change { field, from, to } = &edit.change;
    let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "nothing".into());
    let (from, to) = (value(from), value(to));
    let by = edit.by.as_ref().map(|by| format!(", by `{by}`")).unwrap_or_default();
    if from.len().max(to.len()) > SHORT {
        return format!("{field} was edited{by}");
    }
    format!("{field} is {from} instead of {to}{by}")
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn last_line(text: &str) -> String {
    let line = text.lines().rev().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    line.chars().take(MESSAGE).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, created: &str, status: &Value) -> Value {
        json!({
            "metadata": {
                "name": name, "creationTimestamp": created,
                "labels": { "app.kubernetes.io/name": "kube-apiserver" },
            },
            "status": { "containerStatuses": [status] },
        })
    }

    #[test]
    fn newest_pod_gives_the_reason_and_rollout_undo_is_the_remedy() {
        let healthy = pod("old", "2026-01-01", &json!({ "state": { "running": {} } }));
        let message = "usage\nError: unknown flag: --no-such-flag\n\n";
        let crashes = json!({
            "state": { "waiting": { "reason": "CrashLoopBackOff", "message": "back-off 5s" } },
            "lastState": { "terminated": { "exitCode": 1, "message": message } },
        });
        let found = find("kube-apiserver", &[pod("new", "2026-01-02", &crashes), healthy]);
        assert_eq!(found.reason, "its pod `new` ends with code 1: unknown flag: --no-such-flag");
        assert_eq!(found.remedy, "kubectl -n kube-system rollout undo daemonset/kube-apiserver");
        let waits = json!({ "state": { "waiting": { "reason": "ErrImagePull", "message": "not found" } } });
        let found = find("kube-apiserver", &[pod("new", "2026-01-02", &waits)]);
        assert_eq!(found.reason, "its pod `new` waits: ErrImagePull: not found");
        let begins = json!({ "state": { "waiting": { "reason": "ContainerCreating" } } });
        let found = find("kube-apiserver", &[pod("new", "2026-01-02", &begins)]);
        assert_eq!(found.reason, "its pod `new` does not serve");
        let silent = json!({ "state": { "running": {} } });
        let found = find("kube-apiserver", &[pod("new", "2026-01-02", &silent)]);
        assert_eq!(found.reason, "its pod `new` does not serve");
    }

    #[test]
    fn terminating_pods_are_ignored() {
        let mut ends = pod("api", "2026-01-01", &json!({ "state": { "running": {} } }));
        ends["metadata"]["deletionTimestamp"] = json!("2026-01-02");
        let found = find("kube-apiserver", &[ends]);
        assert_eq!(found.remedy, "kayak up --revert daemonset/kube-apiserver");
    }

    fn explained(live: Option<&Value>, edits: &[Edit], pods: &[Value]) -> (String, Option<Fix>) {
        let id = ObjectId::in_system("apps/v1", "DaemonSet", "kube-apiserver");
        let workload = Workload { id: &id, live, edits: Ok(edits), pods };
        (workload.explain("0 of 1 are available"), workload.fix())
    }

    fn edit(field: &str, to: &str) -> Edit {
        let change = Change { field: field.into(), from: Some("x".into()), to: Some(to.into()) };
        Edit { change, by: Some("kubectl-set".into()) }
    }

    fn of_template(count: &str) -> Value {
        json!({ "metadata": { "annotations": { "deprecated.daemonset.template.generation": count } } })
    }

    #[test]
    fn edited_template_is_undone_if_there_is_a_previous_one() {
        let waiting = json!({ "state": { "waiting": { "reason": "ErrImagePull" } } });
        let pods = [pod("new", "2026-01-02", &waiting)];
        let edits = [edit(".spec.template.spec.image", "y")];
        let reason = "0 of 1 are available; its pod `new` waits: ErrImagePull; .spec.template.spec.image is x instead of y, \
                      by `kubectl-set`";
        let (undo, revert) = (Fix::undo("daemonset/kube-apiserver"), Fix::revert("daemonset/kube-apiserver"));
        assert_eq!(explained(Some(&of_template("2")), &edits, &pods), (reason.into(), Some(undo)));
        assert_eq!(explained(Some(&of_template("1")), &edits, &pods), (reason.into(), Some(revert.clone())));
        let both = [edits[0].clone(), edit(".spec.updateStrategy.type", &"y".repeat(SHORT + 1))];
        let (both, fix) = explained(Some(&of_template("2")), &both, &pods);
        assert_eq!(fix, Some(revert));
        assert!(both.contains("; .spec.updateStrategy.type was edited, by `kubectl-set`"), "{both}");
    }

    #[test]
    fn without_edits_there_is_no_remedy() {
        let ready = json!({ "state": { "running": {} }, "lastState": { "terminated": { "exitCode": 1 } } });
        let mut healthy = pod("healthy", "2026-01-02", &ready);
        healthy["status"]["conditions"] = json!([{ "type": "Ready", "status": "True" }]);
        let label = [edit(".metadata.labels.mine", "y")];
        let found = explained(Some(&of_template("2")), &label, &[healthy]);
        assert_eq!(found, ("0 of 1 are available".into(), None));
    }

    #[test]
    fn last_message_explains_the_end_unless_memory_ran_out() {
        assert_eq!(why_it_ended("Error", "Usage: …\nError: unknown flag: --x \n\n"), "unknown flag: --x");
        let logged = "E0101 12:00:00.000000       1 run.go:72] \"command failed\" err=\"too \\\"large\\\"\"";
        assert_eq!(why_it_ended("Error", logged), r#"too \"large\""#);
        assert_eq!(why_it_ended("Error", ""), "Error");
        assert_eq!(why_it_ended("OOMKilled", "serving"), "it ran out of memory");
    }

    #[test]
    fn pod_without_a_node_is_explained_by_the_scheduler() {
        let mut pending = pod("new", "2026-01-02", &Value::Null);
        let scheduled = json!({ "type": "PodScheduled", "reason": "Unschedulable", "message": "Too many pods. No victims." });
        pending["status"] = json!({ "conditions": [scheduled] });
        let found = explained(Some(&of_template("2")), &[], &[pending]);
        assert_eq!(found, ("0 of 1 are available; its pod `new` waits: Too many pods".into(), None));
    }

    #[test]
    fn deleted_workload_is_restored_by_up() {
        assert_eq!(explained(None, &[], &[]), ("0 of 1 are available".into(), Some(Fix::up())));
        let replicas = |count: u32| json!({ "spec": { "replicas": count } });
        assert!(is_emptied(&replicas(1), &replicas(0)));
        assert!(!is_emptied(&replicas(1), &replicas(2)) && !is_emptied(&replicas(0), &replicas(0)));
        assert!(!is_emptied(&json!({}), &json!({})), "a DaemonSet has no number");
    }

    #[test]
    fn events_of_rejected_pods_belong_to_their_workload() {
        let event =
            |name: &str, time: &str| json!({ "involvedObject": { "name": name }, "lastTimestamp": time });
        let events = [event("coredns-7d9", "2"), event("coredns-7d9", "1"), event("corednsx", "3")];
        assert_eq!(rejection("coredns", &events), Some(&events[0]));
        assert_eq!(rejection("kube-proxy", &events), None);
        let daemon_set = |updated: u32| json!({ "status": { "desiredNumberScheduled": 1, "updatedNumberScheduled": updated } });
        assert!(lacks_pods(&daemon_set(0)) && !lacks_pods(&daemon_set(1)));
        assert!(lacks_pods(&json!({ "spec": { "replicas": 1 }, "status": {} })));
    }

    #[test]
    fn without_a_pod_the_remedy_is_revert() {
        let found = find("kube-scheduler", &[pod("api", "2026-01-01", &json!({}))]);
        assert_eq!(found.reason, "it has no pod on this node");
        assert_eq!(found.remedy, "kayak up --revert deployment/kube-scheduler");
    }
}
