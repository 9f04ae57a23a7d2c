//! Evaluates the plan's checks against the collected answers.

use std::collections::BTreeMap;

use kayak_core::cluster::Cluster;
use kayak_core::health::fix::Fix;
use kayak_core::node::{Status, released};
use kayak_core::object::{Object, ObjectId};
use kayak_core::plan::{Check, ContainerState, Fact};
use serde::Serialize;
use serde_json::Value;

use super::ask::{Answers, ApiAnswer};
use super::problems::items;
use super::workloads;
use crate::api::rollout::{Verdict, node_ready, registered};
use crate::reconcile::check::{
    checkpoints_idle, member, self_hosted, temporary_gone, temporary_serves, units_ready,
};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CheckReport {
    pub check: Check,
    /// The check as a sentence.
    pub text: String,
    pub holds: Option<bool>,
    /// Why it does not hold, or why that is unknown.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
    /// Since when it does not hold, in RFC 3339, if the API knows.
    pub since: Option<String>,
    pub fixes: Vec<Fix>,
}

/// A verdict, and what fixes it if the check does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    pub(super) fixes: Vec<Fix>,
}

impl From<Verdict> for Finding {
    fn from(verdict: Verdict) -> Self {
        Self { verdict, fixes: Vec::new() }
    }
}

/// The reason of checks that fail because of a [`Problem`](super::Problem), which names the cause and the fix.
pub(super) const REJECTED: &str = "the API rejects its pods";

impl CheckReport {
    /// Says what was found: that the check holds, that it fails, or that neither is known.
    pub fn outcome(&self) -> String {
        match self.holds {
            Some(true) => self.text.clone(),
            Some(false) => self.check.failure(),
            None => format!("unknown whether {}", self.text),
        }
    }

    /// Whether a problem explains the failure.
    pub fn has_problem(&self) -> bool {
        self.reason.as_ref().is_some_and(|reason| reason.split("; ").all(|part| part.ends_with(REJECTED)))
    }
}

pub(super) fn report(check: Check, cluster: &Cluster, objects: &[Object], answers: &Answers) -> CheckReport {
    let (holds, reason, fixes) = match evaluate(&check, cluster, objects, answers) {
        Ok(Finding { verdict: Verdict::Holds, .. }) => (Some(true), None, Vec::new()),
        Ok(Finding { verdict: Verdict::NotYet(reason), fixes }) => (Some(false), Some(reason), fixes),
        Err(reason) => (None, Some(reason), Vec::new()),
    };
    let since = if holds == Some(false) { since(&check, answers) } else { None };
    CheckReport { text: check.to_string(), check, holds, reason, since, fixes }
}

/// Finds out since when a node, or a pod of a workload, is not Ready.
fn since(check: &Check, answers: &Answers) -> Option<String> {
    let since = |object: &Value| {
        let mut conditions = items(object, "/status/conditions");
        let ready =
            conditions.find(|condition| condition["type"] == "Ready" && condition["status"] != "True");
        ready.and_then(|condition| condition["lastTransitionTime"].as_str()).map(str::to_owned)
    };
    let api = answers.api().ok()?;
    if let Check::NodeReady(name) = check {
        return api.nodes.known().ok()?.get(name).and_then(since);
    }
    let Check::RolledOut(id) = check else { return None };
    let is_own = |pod: &&Value| {
        let metadata = &pod["metadata"];
        metadata["namespace"] == "kube-system" && metadata["labels"]["app.kubernetes.io/name"] == *id.name
    };
    api.pods.known().ok()?.iter().filter(is_own).filter_map(since).min()
}

/// Returns an error if the answers are missing.
fn evaluate(
    check: &Check,
    cluster: &Cluster,
    objects: &[Object],
    answers: &Answers,
) -> Result<Finding, String> {
    let agent = |node: &str, evaluate: &dyn Fn(&Status) -> Verdict| {
        by_agent(answers, node, &|status| evaluate(status).into())
    };
    match check {
        Check::UnitsReady(node) => agent(node, &units_ready),
        Check::Member(node) | Check::MemberUpdated(node) => agent(node, &member),
        Check::TemporaryServes(node) => agent(node, &temporary_serves),
        // `kayak recover --temporary` keeps a temporary control plane.
        Check::TemporaryGone(node) => by_agent(answers, node, &|status| Finding {
            verdict: temporary_gone(status),
            fixes: vec![Fix::up()],
        }),
        Check::CheckpointsIdle(node) => agent(node, &|status| checkpoints(status, answers)),
        Check::SelfHostedInstance { node, component } => {
            agent(node, &|status| self_hosted(status, component))
        }
        Check::Answers(component) => {
            let is_ready = |status: &Status| self_hosted(status, component);
            any(cluster.controllers().map(|node| agent(&node.name, &is_ready)))
        }
        Check::ApiServes => {
            let ready = answers.api().and_then(|api| api.ready.known());
            Ok(ready.map_or_else(Verdict::NotYet, |&()| Verdict::Holds).into())
        }
        Check::RolledOut(id) => workloads::evaluate(cluster, objects, ready(answers)?, id),
        Check::Absent(id) => absent_from(ready(answers)?, id).map(Finding::from),
        Check::Registered(name) => Ok(registered(ready(answers)?.nodes.known()?.get(name)).into()),
        Check::NodeUpdated(name) => {
            let node = ready(answers)?.nodes.known()?.get(name);
            Ok(crate::api::programs::updated(node, &cluster.images.kubernetes_version).into())
        }
        Check::NodeReady(name) | Check::PodsRestarted(name) => {
            Ok(node(cluster, name, ready(answers)?.nodes.known()?))
        }
    }
}

/// The check of the workload names the fix. An agent does not know whether the workload was edited, and without an
/// edit `rollout undo` could return to a broken template.
fn checkpoints(status: &Status, answers: &Answers) -> Verdict {
    let mut status = status.clone();
    for (component, _) in answers.api.evidence.admission.rejected(&answers.api) {
        if let Some(checkpoint) = status.checkpoints.get_mut(component) {
            checkpoint.reason = Some(REJECTED.into());
        }
    }
    checkpoints_idle(&status)
}

/// Evaluates a Node, and compares its label with its role.
fn node(cluster: &Cluster, name: &str, objects: &BTreeMap<String, Value>) -> Finding {
    let (label, object) = (&cluster.config.controller_label, objects.get(name));
    let has_label = object.map(|it| it["metadata"]["labels"][label.name.as_str()] == label.value.as_str());
    let is_controller = cluster.controllers().any(|node| node.name == name);
    let revert = Fix::revert(&format!("node/{name}"));
    let (reason, fixes) = match has_label {
        Some(false) if is_controller && cluster.demoted_by(objects).contains(name) => {
            (format!("it has lost the label `{label}`, so `kayak up` makes it a worker"), vec![revert])
        }
        Some(false) if is_controller => {
            // If it was deleted, its kubelet has created another one. An edit of the last controller's label has to be reverted.
            let is_edited = object.and_then(Object::stamp).is_some();
            (
                format!("its Node object has no label `{label}`"),
                vec![if is_edited { revert } else { Fix::up() }],
            )
        }
        Some(true) if cluster.demoted().contains(name) => {
            (format!("it has the label `{label}`, but is no controller yet"), vec![Fix::up()])
        }
        Some(_) | None => return node_ready(cluster, object).into(),
    };
    Finding { verdict: Verdict::NotYet(reason), fixes }
}

fn by_agent(answers: &Answers, node: &str, evaluate: &dyn Fn(&Status) -> Finding) -> Result<Finding, String> {
    let state = answers.nodes.get(node).map(|node| &node.state);
    if let Some(Fact::Known(ContainerState::Absent | ContainerState::Stopped)) = state {
        let verdict = Verdict::NotYet("the node does not run".into());
        return Ok(Finding { verdict, fixes: vec![Fix::resume()] });
    }
    answers.agent(node).map(evaluate)
}

/// Holds if one verdict holds, even if others are unknown.
fn any(findings: impl Iterator<Item = Result<Finding, String>>) -> Result<Finding, String> {
    let mut best = Ok(Verdict::NotYet("there is no controller".into()).into());
    for finding in findings {
        match (&best, finding) {
            (_, Ok(finding)) if finding.verdict == Verdict::Holds => return Ok(finding),
            (Ok(_), finding) => best = finding,
            (Err(_), _) => {}
        }
    }
    best
}

/// Returns an error if the API server is not ready: its data may be stale.
fn ready(answers: &Answers) -> Result<&ApiAnswer, String> {
    let api = answers.api()?;
    api.ready.known().map(|()| api)
}

fn absent_from(api: &ApiAnswer, id: &ObjectId) -> Result<Verdict, String> {
    if (id.kind.as_str(), id.namespace.as_deref()) != ("Pod", Some("kube-system")) {
        return Err(format!("{}s are not queried", id.kind));
    }
    let mut pods = api.pods.known()?.iter().map(|pod| &pod["metadata"]);
    let listed = pods.any(|pod| pod["namespace"] == "kube-system" && pod["name"] == id.name.as_str());
    Ok(if listed { Verdict::NotYet("the API still lists it".into()) } else { Verdict::Holds })
}

#[cfg(test)]
mod tests {
    use kayak_core::base::names::CONTROLLER_LABEL;
    use kayak_core::node::{InstanceStatus, UnitStatus};
    use kayak_core::plan::temporary_mirrors;
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    fn status(scheduler_is_ready: bool) -> Status {
        let instance = InstanceStatus {
            uid: "1".into(),
            pod: "kube-scheduler-x".into(),
            address: [127, 64, 0, 1].into(),
            node: None,
            ready: scheduler_is_ready,
            reason: None,
        };
        Status {
            units: [("kubelet".to_owned(), UnitStatus { ready: true, ..UnitStatus::default() })].into(),
            frontends: [("kube-scheduler".to_owned(), vec![instance])].into(),
            ..Status::default()
        }
    }

    fn holds(check: Check, answers: &Answers) -> (Option<bool>, Option<String>) {
        let report = report(check, &cluster(2, 0), &[], answers);
        (report.holds, report.reason)
    }

    #[test]
    fn checks_fail_on_stopped_nodes_and_are_unknown_on_silent_ones() {
        let mut answers = answers(&[("controller-0", status(true)), ("controller-1", status(true))]);
        let check = || Check::UnitsReady("controller-1".into());
        assert_eq!(holds(check(), &answers).0, Some(true));
        let node = answers.nodes.get_mut("controller-1").unwrap();
        node.look = Fact::Unknown("no answer".into());
        assert_eq!(holds(check(), &answers), (None, Some("no answer".into())));
        answers.nodes.get_mut("controller-1").unwrap().state = Fact::Known(ContainerState::Stopped);
        assert_eq!(holds(check(), &answers), (Some(false), Some("the node does not run".into())));
    }

    #[test]
    fn component_answers_if_one_instance_does() {
        let check = || Check::Answers("kube-scheduler".into());
        let mut one = answers(&[("controller-0", status(false)), ("controller-1", status(true))]);
        assert_eq!(holds(check(), &one).0, Some(true));
        one.nodes.get_mut("controller-1").unwrap().look = Fact::Unknown("no answer".into());
        assert_eq!(holds(check(), &one), (None, Some("no answer".into())));
        let none = answers(&[("controller-0", status(false)), ("controller-1", status(false))]);
        assert_eq!(holds(check(), &none).0, Some(false));
    }

    #[test]
    fn failed_checks_say_since_when_the_api_knows_of_it() {
        let object = |since: &str| {
            let condition = json!({ "type": "Ready", "status": "Unknown", "lastTransitionTime": since });
            json!({
                "metadata": { "namespace": "kube-system", "labels": { "app.kubernetes.io/name": "coredns" } },
                "status": { "conditions": [condition] },
            })
        };
        let mut answers = answers(&[("controller-0", status(true))]);
        answers.api.nodes = Fact::Known([("controller-0".to_owned(), object("2026-01-01"))].into());
        answers.api.pods = Fact::Known(vec![object("2026-01-03"), object("2026-01-02")]);
        let since = |check| since(&check, &answers);
        assert_eq!(since(Check::NodeReady("controller-0".into())).as_deref(), Some("2026-01-01"));
        let rolled_out = |name| Check::RolledOut(ObjectId::in_system("apps/v1", "Deployment", name));
        assert_eq!(since(rolled_out("coredns")).as_deref(), Some("2026-01-02"));
        assert_eq!(since(rolled_out("kube-scheduler")), None);
        assert_eq!(since(Check::ApiServes), None);
    }

    #[test]
    fn data_of_an_unready_api_server_is_ignored() {
        let mut answers = answers(&[("controller-0", status(true))]);
        let mirror = || Check::Absent(temporary_mirrors("controller-0").next().unwrap());
        assert_eq!(holds(mirror(), &answers).0, Some(true));
        let Fact::Known(nodes) = &mut answers.api.nodes else { panic!() };
        let mut ready = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
        nodes.insert("controller-1".into(), ready.clone());
        ready["metadata"]["labels"][CONTROLLER_LABEL] = json!("");
        nodes.insert("controller-0".into(), ready);
        assert_eq!(holds(Check::NodeReady("controller-0".into()), &answers).0, Some(true));
        let unlabelled = report(Check::NodeReady("controller-1".into()), &cluster(2, 0), &[], &answers);
        assert_eq!((unlabelled.holds, unlabelled.fixes), (Some(false), vec![Fix::up()]), "it was deleted");
        answers.api.ready = Fact::Unknown("the API did not answer within 3 s".into());
        assert_eq!(holds(Check::ApiServes, &answers).0, Some(false));
        assert_eq!(holds(mirror(), &answers), (None, Some("the API did not answer within 3 s".into())));
    }
}
