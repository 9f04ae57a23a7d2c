//! Evaluates [`Check`]s: once to plan, and continuously at gates, by watches of the API and the agents' status streams.

mod deadline;
mod restarted;
mod updated;
mod wait;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use kayak_core::base::chain::chain;
use kayak_core::base::names::TEMPORARY_PREFIX;
use kayak_core::cluster::Cluster;
use kayak_core::node::checkpoint::{COMPONENTS, is_checkpoint, is_fallback};
use kayak_core::node::{CheckpointStatus, InstanceStatus, Status};
use kayak_core::object::{Object, ObjectId};
use kayak_core::plan::{Check, is_control_plane, node_id, temporary_mirrors};
use kayak_system::pace::timeout;
use kube::api::{DynamicObject, ListParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use serde_json::Value;

pub(crate) use self::wait::{GateError, wait, wait_at_most};
use crate::api::rollout::{Verdict, node_ready, registered, rolled_out, skipped_nodes};
use crate::api::{self, handle};
use crate::cluster::ClusterHandle;

/// The timeout of a single evaluation.
const LOOK: Duration = Duration::from_secs(2);
/// The interval of checks that run a program in a node.
const POLL: Duration = Duration::from_millis(500);
/// A watch can fall silent without an error when the etcd member of its API server restarts.
const RELIST: Duration = Duration::from_secs(15);

/// Evaluates a check once.
pub(crate) async fn look(cluster: &ClusterHandle, check: &Check) -> Verdict {
    let mut verdicts = Box::pin(verdicts(cluster, check));
    match timeout(LOOK, verdicts.next()).await {
        Ok(Some(verdict)) => verdict,
        Ok(None) | Err(_) => Verdict::NotYet(format!("no answer within {} s", LOOK.as_secs())),
    }
}

/// The checks of a healthy cluster that are evaluated from the agents' status.
pub(crate) fn of_agents(cluster: &Cluster, objects: &[Object]) -> Vec<Check> {
    let mut checks: Vec<_> = cluster.nodes.iter().map(|n| Check::UnitsReady(n.name.clone())).collect();
    checks.extend(cluster.controllers().map(|n| Check::Member(n.name.clone())));
    checks.extend(cluster.controllers().map(|n| Check::TemporaryGone(n.name.clone())));
    checks.extend(cluster.controllers().map(|n| Check::CheckpointsIdle(n.name.clone())));
    checks.extend(cluster.controllers().map(|n| Check::SelfHostedInstance {
        node: n.name.clone(),
        component: kayak_core::base::names::KUBE_APISERVER.into(),
    }));
    let control_plane = objects.iter().map(Object::id).filter(is_control_plane);
    checks.extend(control_plane.map(|id| Check::Answers(id.name)));
    checks
}

/// The checks of a healthy cluster that are evaluated from the API.
pub(crate) fn of_api(cluster: &Cluster, objects: &[Object]) -> Vec<Check> {
    let mut checks = vec![Check::ApiServes];
    checks.extend(cluster.controllers().flat_map(|n| temporary_mirrors(&n.name)).map(Check::Absent));
    checks.extend(cluster.nodes.iter().map(|n| Check::NodeReady(n.name.clone())));
    checks.extend(
        objects.iter().map(Object::id).filter(|id| id.api_version == "apps/v1").map(Check::RolledOut),
    );
    checks
}

/// Evaluates a check, now and at every change.
fn verdicts<'a>(cluster: &'a ClusterHandle, check: &'a Check) -> BoxStream<'a, Verdict> {
    match check {
        Check::UnitsReady(node) => status(cluster, node, units_ready).boxed(),
        Check::SelfHostedInstance { node, component } => {
            status(cluster, node, move |status| self_hosted(status, component)).boxed()
        }
        Check::Member(node) => status(cluster, node, member).boxed(),
        Check::MemberUpdated(node) => updated::member_updated(cluster, node),
        Check::Answers(component) => anywhere(cluster, component).boxed(),
        Check::TemporaryServes(node) => status(cluster, node, temporary_serves).boxed(),
        Check::TemporaryGone(node) => status(cluster, node, temporary_gone).boxed(),
        Check::CheckpointsIdle(node) => status(cluster, node, checkpoints_idle).boxed(),
        Check::ApiServes => api_serves(cluster),
        Check::RolledOut(id) => workload(cluster, id),
        Check::Absent(id) => absent(cluster, id),
        Check::NodeUpdated(name) => object(cluster, &node_id(name), |seen| {
            crate::api::programs::updated(seen, &cluster.assets.cluster.images.kubernetes_version)
        }),
        Check::PodsRestarted(node) => poll(POLL, move || restarted::pods(cluster, node)),
        Check::Registered(name) => object(cluster, &node_id(name), registered),
        Check::NodeReady(name) => {
            object(cluster, &node_id(name), |seen| node_ready(&cluster.assets.cluster, seen))
        }
    }
}

/// Evaluates each status of a node's agent.
fn status<'a>(
    cluster: &'a ClusterHandle,
    node: &'a str,
    evaluate: impl Fn(&Status) -> Verdict + Copy + Send + 'a,
) -> impl Stream<Item = Verdict> + Send + 'a {
    cluster.agent(node).map(move |status| status.map_or_else(Verdict::NotYet, |status| evaluate(&status)))
}

/// Holds if an instance answers on any controller, and fails when all controllers have reported that none does.
fn anywhere<'a>(cluster: &'a ClusterHandle, component: &'a str) -> impl Stream<Item = Verdict> + Send + 'a {
    let controllers = cluster.assets.cluster.controllers().enumerate();
    let evaluate = move |status: &Status| self_hosted(status, component);
    let streams =
        controllers.map(|(i, node)| status(cluster, &node.name, evaluate).map(move |v| (i, v)).boxed());
    let (mut latest, all) = (BTreeMap::new(), cluster.assets.cluster.controllers().count());
    let verdicts = futures::stream::select_all(streams).map(move |(controller, verdict)| {
        latest.insert(controller, verdict.clone());
        let answers = latest.values().any(|verdict| *verdict == Verdict::Holds);
        if answers { Some(Verdict::Holds) } else { (latest.len() == all).then_some(verdict) }
    });
    verdicts.filter_map(std::future::ready)
}

pub(crate) fn units_ready(status: &Status) -> Verdict {
    let down = status.units.iter().find(|(_, unit)| !unit.ready);
    match down {
        Some((name, unit)) => {
            let reason = [&unit.reason, &unit.last_end];
            let reason: Vec<_> = reason.into_iter().flatten().map(|text| format!(": {text}")).collect();
            Verdict::NotYet(format!("{name} is not ready{}", reason.concat()))
        }
        None if status.units.is_empty() => {
            let troubles = status.troubles.join(" ");
            let reason = if troubles.is_empty() { "the agent prepares the node" } else { &troubles };
            Verdict::NotYet(reason.into())
        }
        None => Verdict::Holds,
    }
}

pub(crate) fn self_hosted(status: &Status, component: &str) -> Verdict {
    let instances = status.frontends.get(component).map(Vec::as_slice).unwrap_or_default();
    let is_own = |instance: &&InstanceStatus| instance.node.is_none() && !is_fallback(&instance.pod);
    // The instance that a rollout replaces may still be listed.
    let own: Vec<_> = instances.iter().filter(is_own).collect();
    match own.iter().find(|instance| instance.ready).or(own.first()) {
        Some(instance) if instance.ready => Verdict::Holds,
        Some(instance) => Verdict::NotYet(format!("{} runs but does not answer yet", instance.pod)),
        None => Verdict::NotYet("none runs yet".into()),
    }
}

pub(crate) fn member(status: &Status) -> Verdict {
    match &status.etcd {
        Some(member) if member.learner => Verdict::NotYet("it is still a learner".into()),
        Some(member) if member.healthy => Verdict::Holds,
        Some(member) => Verdict::NotYet(member.reason.clone().unwrap_or_else(|| "it does not answer".into())),
        None => Verdict::NotYet("the agent has not checked it yet".into()),
    }
}

pub(crate) fn temporary_serves(status: &Status) -> Verdict {
    let serves = |component: &&str| {
        let mut instances = status.frontends.get(*component).into_iter().flatten();
        instances.any(|one| one.ready && one.node.is_none() && one.pod.starts_with(TEMPORARY_PREFIX))
    };
    let waited: Vec<_> = COMPONENTS.into_iter().filter(|component| !serves(component)).collect();
    if waited.is_empty() {
        return Verdict::Holds;
    }
    Verdict::NotYet(format!("{} is not ready yet", waited.join(", ")))
}

pub(crate) fn temporary_gone(status: &Status) -> Verdict {
    if status.frontends.is_empty() {
        return Verdict::NotYet("the agent has not listed the containers yet".into());
    }
    let left: Vec<_> = status
        .frontends
        .values()
        .flatten()
        .filter(|instance| instance.node.is_none() && instance.pod.starts_with(TEMPORARY_PREFIX))
        .map(|instance| instance.pod.as_str())
        .collect();
    if left.is_empty() { Verdict::Holds } else { Verdict::NotYet(format!("{} still runs", left.join(", "))) }
}

pub(crate) fn checkpoints_idle(status: &Status) -> Verdict {
    if status.frontends.is_empty() {
        return Verdict::NotYet("the agent has not listed the containers yet".into());
    }
    let active =
        status.checkpoints.iter().filter(|(_, one)| one.active).map(|(name, one)| active_text(name, one));
    let active: Vec<_> = active.collect();
    let runs = |instance: &&InstanceStatus| instance.node.is_none() && is_checkpoint(&instance.pod);
    match (active.is_empty(), status.frontends.values().flatten().find(runs)) {
        (false, _) => Verdict::NotYet(active.join("; ")),
        (true, Some(instance)) => Verdict::NotYet(format!("{} still runs", instance.pod)),
        (true, None) => Verdict::Holds,
    }
}

fn active_text(component: &str, checkpoint: &CheckpointStatus) -> String {
    let reason = checkpoint.reason.iter().map(|reason| format!(", since {reason}"));
    format!("a checkpoint of {component} is active{}", reason.collect::<String>())
}

/// Polls the API's readiness. The interval is short, since the agent's load balancer holds each request until an API
/// server is ready.
fn api_serves(cluster: &ClusterHandle) -> BoxStream<'_, Verdict> {
    poll(Duration::from_millis(50), || async {
        cluster.readyz().await.map_or_else(Verdict::NotYet, |()| Verdict::Holds)
    })
}

/// Evaluates what cannot be watched: now, and again after each interval.
fn poll<'a, F: Future<Output = Verdict> + Send + 'a>(
    interval: Duration,
    evaluate: impl Fn() -> F + Send + 'a,
) -> BoxStream<'a, Verdict> {
    let pauses = futures::stream::repeat(interval).then(tokio::time::sleep);
    futures::stream::once(std::future::ready(())).chain(pauses).then(move |()| evaluate()).boxed()
}

/// Evaluates a workload's rollout. Changes of nodes change the workload's status, too.
fn workload<'a>(cluster: &'a ClusterHandle, id: &'a ObjectId) -> BoxStream<'a, Verdict> {
    let verdicts = object(cluster, id, |workload| rolled_out(id, workload, 0));
    let verdicts = verdicts.then(move |verdict| async move {
        match verdict {
            Verdict::Holds => Verdict::Holds,
            Verdict::NotYet(reason) => match without_dead_nodes(cluster, id).await {
                Ok(verdict) => verdict.unwrap_or(Verdict::NotYet(reason)),
                Err(error) => Verdict::NotYet(format!("{reason}; the nodes are unknown: {}", chain(&error))),
            },
        }
    });
    verdicts.boxed()
}

/// Evaluates a rollout without the dead nodes that are no longer in the configuration, if there are any.
async fn without_dead_nodes(cluster: &ClusterHandle, id: &ObjectId) -> Result<Option<Verdict>, kube::Error> {
    let nodes = handle(cluster.client(), &node_id("")).list(&ListParams::default()).await?;
    let nodes: Vec<_> = nodes.into_iter().map(api::whole).collect();
    if skipped_nodes(&cluster.assets.cluster, None, &nodes) == 0 {
        return Ok(None);
    }
    let workload = handle(cluster.client(), id).get_opt(&id.name).await?.map(api::whole);
    let skipped = skipped_nodes(&cluster.assets.cluster, workload.as_ref(), &nodes);
    Ok(Some(rolled_out(id, workload.as_ref(), skipped)))
}

/// Evaluates an object, now and at every change.
pub(crate) fn object<'a>(
    cluster: &ClusterHandle,
    id: &ObjectId,
    evaluate: impl Fn(Option<&Value>) -> Verdict + Send + 'a,
) -> BoxStream<'a, Verdict> {
    changes(cluster, id, move |event| match event {
        watcher::Event::InitApply(object) | watcher::Event::Apply(object) => {
            Some(evaluate(Some(&api::whole(object))))
        }
        watcher::Event::Delete(_) => Some(Verdict::NotYet("it was deleted".into())),
        watcher::Event::Init | watcher::Event::InitDone => None,
    })
}

/// Evaluates whether an object is absent, now and when it is deleted.
fn absent<'a>(cluster: &ClusterHandle, id: &ObjectId) -> BoxStream<'a, Verdict> {
    let listed = || Verdict::NotYet("the API still lists it".into());
    let mut there = false;
    changes(cluster, id, move |event| match event {
        watcher::Event::Init => {
            there = false;
            None
        }
        watcher::Event::InitApply(_) | watcher::Event::Apply(_) => {
            there = true;
            Some(listed())
        }
        watcher::Event::InitDone => Some(if there { listed() } else { Verdict::Holds }),
        watcher::Event::Delete(_) => Some(Verdict::Holds),
    })
}

/// Watches one object, and retries after errors.
fn changes<'a>(
    cluster: &ClusterHandle,
    id: &ObjectId,
    mut evaluate: impl FnMut(watcher::Event<DynamicObject>) -> Option<Verdict> + Send + 'a,
) -> BoxStream<'a, Verdict> {
    let only = watcher::Config::default().fields(&format!("metadata.name={}", id.name));
    let api = handle(cluster.client(), id);
    let watch =
        move |()| watcher(api.clone(), only.clone()).default_backoff().take_until(tokio::time::sleep(RELIST));
    let events = futures::stream::repeat(()).flat_map(watch);
    let verdicts = events.map(move |event| match event {
        Ok(event) => evaluate(event),
        Err(error) => Some(Verdict::NotYet(format!("the API does not answer: {error}"))),
    });
    verdicts.filter_map(std::future::ready).boxed()
}

#[cfg(test)]
mod tests {

    use super::*;
    use kayak_core::base::names::CHECKPOINT_PREFIX;

    fn instance(pod: &str, node: Option<&str>) -> InstanceStatus {
        InstanceStatus {
            uid: "uid".into(),
            pod: pod.into(),
            address: std::net::Ipv4Addr::LOCALHOST.into(),
            node: node.map(str::to_owned),
            ready: true,
            reason: None,
        }
    }

    #[test]
    fn instances_of_other_nodes_do_not_count() {
        let evaluate = |instances: Vec<InstanceStatus>| {
            let status = Status { frontends: [("api".to_owned(), instances)].into(), ..Status::default() };
            (self_hosted(&status, "api") == Verdict::Holds, temporary_gone(&status) == Verdict::Holds)
        };
        let temporary = format!("{TEMPORARY_PREFIX}api");
        assert_eq!(evaluate(vec![instance("", Some("other"))]), (false, true));
        assert_eq!(evaluate(vec![instance(&temporary, Some("other")), instance("api", None)]), (true, true));
        assert_eq!(evaluate(vec![instance(&temporary, None), instance("", Some("other"))]), (false, false));
        assert_eq!(evaluate(vec![instance(&format!("{CHECKPOINT_PREFIX}api"), None)]), (false, true));
    }

    #[test]
    fn checkpoints_are_idle_when_none_runs() {
        let verdict = |pod: &str, active| {
            let kept = CheckpointStatus { active, ..CheckpointStatus::default() };
            checkpoints_idle(&Status {
                frontends: [("api".to_owned(), vec![instance(pod, None)])].into(),
                checkpoints: [("api".to_owned(), kept)].into(),
                ..Status::default()
            })
        };
        let copy = format!("{CHECKPOINT_PREFIX}api");
        assert_eq!(verdict("api", false), Verdict::Holds);
        assert_eq!(verdict("api", true), Verdict::NotYet("a checkpoint of api is active".into()));
        assert_eq!(verdict(&copy, false), Verdict::NotYet(format!("{copy} still runs")));
        assert_ne!(checkpoints_idle(&Status::default()), Verdict::Holds, "no containers were listed yet");
    }
}
