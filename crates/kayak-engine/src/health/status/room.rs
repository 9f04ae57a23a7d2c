//! Finds nodes that are short of something, and the pods that therefore do not run.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kayak_core::config::Config;
use kayak_core::health::cause;
use kayak_core::health::fix::Fix;
use kayak_core::node::disk::{Disk, Level};
use kayak_core::object::MANAGED_BY;
use serde_json::Value;

use super::ask::ApiAnswer;
use super::problems::{Problem, items, names, pod_name, text};
use crate::cluster::disks::DiskReport;

/// Seconds before a pending pod counts as a problem: the scheduler and new nodes need some time.
const SCHEDULING: i64 = 30;
/// The scheduler's words for a node that was cordoned.
const CORDONED: &str = "node(s) were unschedulable";

pub(super) fn find(config: &Config, api: &ApiAnswer, now: Timestamp) -> Vec<Problem> {
    let mut found: Vec<_> = pressure(api).collect();
    found.extend(unschedulable(config, api, now));
    found.extend(not_admitted(api));
    found
}

pub(super) fn full_disks(disks: &[DiskReport]) -> impl Iterator<Item = Problem> {
    disks.iter().filter(|it| it.level == Level::Full).map(|DiskReport { disk, .. }| {
        Problem::new(format!(
            "the disk is full: {disk}; delete files there, or claims that you do not need, and the cluster recovers by itself"
        ))
    })
}

pub(super) fn low_disks(disks: &[DiskReport]) -> impl Iterator<Item = String> {
    disks
        .iter()
        .filter(|it| it.level == Level::Low)
        .map(|it| format!("running short of disk space: {}", it.disk))
}

/// Rounds what changes with every write.
pub(super) fn settled(report: &DiskReport) -> DiskReport {
    let available = report.disk.available - report.disk.available % 1_000_000_000;
    DiskReport { disk: Disk { available, available_inodes: None, ..report.disk.clone() }, ..report.clone() }
}

/// Finds nodes that are short of memory, disk or process ids.
fn pressure(api: &ApiAnswer) -> impl Iterator<Item = Problem> {
    const PRESSURE: [(&str, &str); 3] =
        [("MemoryPressure", "memory"), ("DiskPressure", "disk space"), ("PIDPressure", "process ids")];
    let nodes = api.nodes.known().into_iter().flatten();
    nodes.flat_map(|(name, node)| {
        items(node, "/status/conditions").filter_map(move |condition| {
            let (_, short) = PRESSURE.iter().find(|(kind, _)| condition["type"] == *kind)?;
            let what = format!("node `{name}` is short of {short}, and accepts no new pods");
            (condition["status"] == "True")
                .then(|| Problem::new(what).since(&condition["lastTransitionTime"]))
        })
    })
}

/// Finds pods that no node can run, grouped by the scheduler's reason. Those of kayak's workloads fail a check that says so.
fn unschedulable(config: &Config, api: &ApiAnswer, now: Timestamp) -> impl Iterator<Item = Problem> {
    let pods = api.pods.known().into_iter().flatten();
    let mut by_reason: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for pod in pods.filter(|pod| pod["metadata"]["labels"][MANAGED_BY] != "kayak") {
        let Some((reason, since)) = cause::unschedulable(pod) else { continue };
        if since.parse().is_ok_and(|since: Timestamp| now.as_second() - since.as_second() > SCHEDULING) {
            by_reason.entry(reason).or_default().push(pod);
        }
    }
    by_reason.into_iter().map(|(reason, pods)| {
        let oldest =
            pods.iter().map(|pod| &pod["metadata"]["creationTimestamp"]).min_by_key(|time| time.as_str());
        let fix = if reason.contains(CORDONED) { uncordon(api) } else { None };
        let since = oldest.unwrap_or(&Value::Null);
        let pods = names(pods.into_iter().map(pod_name).collect());
        let is_kept_out = !config.controllers_run_pods && reason.contains("untolerated taint");
        let setting =
            if is_kept_out { "; `controllersRunPods: false` keeps pods off controllers" } else { "" };
        Problem { fix, ..Problem::new(format!("no node can run {pods}: {reason}{setting}")).since(since) }
    })
}

fn uncordon(api: &ApiAnswer) -> Option<Fix> {
    let nodes = api.nodes.known().into_iter().flatten();
    let cordoned = nodes.filter(|(_, node)| node["spec"]["unschedulable"] == true);
    let cordoned: Vec<_> = cordoned.map(|(name, _)| name.as_str()).collect();
    (!cordoned.is_empty()).then(|| Fix::new(format!("kayak kubectl uncordon {}", cordoned.join(" "))))
}

/// Finds pods that a kubelet rejected for lack of room, for example after a restart with less memory.
/// Controllers replace their pods, but nothing replaces others.
fn not_admitted(api: &ApiAnswer) -> Option<Problem> {
    let is_lost = |pod: &&Value| {
        let is_rejected =
            text(pod, "/status/phase") == "Failed" && text(pod, "/status/reason").starts_with("OutOf");
        is_rejected && items(pod, "/metadata/ownerReferences").all(|owner| owner["controller"] != true)
    };
    let pods = api.pods.known().into_iter().flatten();
    let lost: Vec<_> = pods.filter(is_lost).map(pod_name).collect();
    let what = "their node had no room for these pods, and no controller replaces them";
    (!lost.is_empty()).then(|| Problem::new(format!("{what}; create them again: {}", names(lost))))
}

#[cfg(test)]
mod tests {
    use kayak_core::plan::Fact;
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::*;

    const NOW: &str = "2026-01-01T12:00:00Z";
    const OLD: &str = "2026-01-01T11:00:00Z";

    fn found(nodes: &[(&str, Value)], pods: Vec<Value>) -> Vec<(String, Option<Fix>)> {
        let mut api = answers(&[]).api;
        api.nodes =
            Fact::Known(nodes.iter().map(|(name, node)| ((*name).to_owned(), node.clone())).collect());
        api.pods = Fact::Known(pods);
        let found = find(&Config::default(), &api, NOW.parse().unwrap());
        found.into_iter().map(|problem| (problem.what, problem.fix)).collect()
    }

    fn pending(name: &str, since: &str, reason: &str) -> Value {
        json!({
            "metadata": { "namespace": "web", "name": name, "creationTimestamp": since },
            "status": { "conditions": [{
                "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
                "message": reason, "lastTransitionTime": since,
            }] },
        })
    }

    #[test]
    fn nodes_without_room_are_problems() {
        let pressure = |status: &str| {
            json!({ "status": { "conditions": [
                { "type": "DiskPressure", "status": status, "lastTransitionTime": NOW },
            ] } })
        };
        let mut pods: Vec<_> = (0..5).map(|n| pending(&format!("p{n}"), OLD, "Too many pods")).collect();
        pods.push(pending("new", NOW, "Too many pods"));
        let mut system = pending("coredns", OLD, "Too many pods");
        system["metadata"]["labels"] = json!({ MANAGED_BY: "kayak" });
        let rejected = |name: &str, owners: Value| {
            json!({
                "metadata": { "namespace": "web", "name": name, "ownerReferences": owners },
                "status": { "phase": "Failed", "reason": "OutOfpods" },
            })
        };
        pods.extend([
            system,
            rejected("alone", Value::Null),
            rejected("owned", json!([{ "kind": "ReplicaSet", "controller": true }])),
        ]);
        let expected = [
            "node `a` is short of disk space, and accepts no new pods",
            "no node can run web/p0, web/p1, web/p2, 2 more: Too many pods",
            "their node had no room for these pods, and no controller replaces them; create them again: web/alone",
        ];
        let expected = expected.map(|what| (what.to_owned(), None));
        assert_eq!(found(&[("a", pressure("True")), ("b", pressure("False"))], pods), expected);
    }

    #[test]
    fn disk_is_a_warning_before_it_is_a_problem() {
        let found = |available: u64| {
            let disk = Disk { path: "/data".into(), capacity: 5_000_000_000, available, ..Disk::default() };
            let disks = [DiskReport { level: disk.level(), disk, has_nodes: true }];
            (low_disks(&disks).collect::<Vec<_>>(), full_disks(&disks).count())
        };
        assert_eq!(found(1_000_000_000), (vec![], 0));
        assert_eq!(
            found(400_000_000),
            (vec!["running short of disk space: `/data` has 400 MB of 5.0 GB free".into()], 0)
        );
        assert_eq!(found(0), (vec![], 1));
    }

    #[test]
    fn cordoned_node_is_uncordoned_for_pending_pods() {
        let node = |cordoned: bool| json!({ "spec": { "unschedulable": cordoned } });
        let nodes = [("a", node(true)), ("b", node(false))];
        let fix = |reason: &str| found(&nodes, vec![pending("p", OLD, reason)]).remove(0).1;
        let cordoned = "0/2 nodes are available: 1 Too many pods, 1 node(s) were unschedulable.";
        assert_eq!(fix(cordoned), Some(Fix::new("kayak kubectl uncordon a")));
        assert_eq!(fix("0/2 nodes are available: 2 Too many pods."), None);
    }
}
