//! Drills: inject a fault into a healthy cluster, and measure the recovery with two clients.
//! [`kayak_core::operations::drill`] decides which fault affects which node.
//!
//! ```text
//! healthy ──▶ inject ──▶ (the caller repairs) ──▶ restored ──▶ healthy
//! Load ═════════ writes and reads throughout ══════════════════════════▶ Measured
//! ```

mod injection;
mod load;
mod pods;

pub use injection::{InjectError, Injected, inject};
pub use load::{Interruption, Load, LoadError, Measured};
pub use pods::TerminatedPods;

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use k8s_openapi::api::coordination::v1::Lease;
use kayak_core::base::names::{ETCD, KUBE_APISERVER, LEADER_ELECTED};
use kayak_core::node::released;
use kayak_core::object::ObjectId;
use kayak_core::operations::drill::{Fault, Injection, Places};
use kayak_core::plan::Check;
use kayak_core::render::assets::AssetsError;
use kube::api::Api;
use serde::Serialize;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::rollout::Verdict;
use crate::cluster::ClusterHandle;
use crate::event::{Event, Listener};
use crate::health::status;
use crate::reconcile::check::{self, GateError};

/// The least time between two looks at an unhealthy cluster.
const PAUSE: Duration = Duration::from_millis(200);

/// A fault, and the nodes that it affects.
pub struct Target {
    pub fault: &'static Fault,
    pub nodes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Unhealthy {
    /// The check in words.
    pub what: String,
    /// Why it fails, and the repair if it is known.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
}

/// Returns where the components run, and the checks that fail. Fails only if the cluster's assets cannot be read.
pub async fn look(cluster: &ClusterHandle) -> Result<(Places, Vec<Unhealthy>), AssetsError> {
    let report = status::report(cluster).await?;
    let mut places = Places { leader: report.etcd.leader, ..Places::default() };
    for component in report.components {
        places.runs.entry(component.name).or_default().insert(component.node);
    }
    let failed = report.checks.into_iter().filter(|check| check.holds != Some(true));
    let failed: Vec<_> =
        failed.map(|check| Unhealthy { what: check.outcome(), reason: check.reason }).collect();
    if failed.is_empty() {
        for name in LEADER_ELECTED {
            let lease = Api::<Lease>::namespaced(cluster.client().clone(), "kube-system").get(name).await;
            let holder = lease.ok().and_then(|lease| lease.spec?.holder_identity);
            places.holders.extend(holder.map(|holder| (name.to_owned(), holder)));
        }
    }
    Ok((places, failed))
}

/// Waits until all checks hold at the same time, and terminated pods are ready again. Returns where the components run
/// then, or what is unhealthy at the timeout.
pub async fn healthy(
    cluster: &ClusterHandle,
    terminated: &mut TerminatedPods,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<Result<Places, Vec<Unhealthy>>, AssetsError> {
    let deadline = Instant::now() + timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    let objects = cluster.assets.objects()?;
    let checks = check::of_agents(&cluster.assets.cluster, &objects).into_iter();
    let checks: Vec<_> = checks.chain(check::of_api(&cluster.assets.cluster, &objects)).collect();
    let restored = terminated.restored(cluster.client());
    let pods = until("pods that were ready are ready again", deadline, report, restored).await;
    report(Event::StepStarted { step: "checking the cluster".into() });
    loop {
        let (places, mut unhealthy) = look(cluster).await?;
        unhealthy.extend(pods.is_err().then(|| terminated.unhealthy()));
        if unhealthy.is_empty() {
            return Ok(Ok(places));
        }
        if left().is_zero() {
            return Ok(Err(unhealthy));
        }
        // Not all of these are among the checks that are waited for.
        for Unhealthy { what, reason } in &unhealthy {
            let reason = reason.as_deref().unwrap_or("it is not known yet");
            report(Event::StepStarted { step: format!("waiting until {what}: {reason}") });
        }
        // The next look reports timeouts. It costs a few requests, and no event ends problems that are not among the checks.
        let checks = join_all(checks.iter().map(|check| check::wait_at_most(cluster, check, left(), report)));
        tokio::join!(checks, sleep(PAUSE));
    }
}

/// Waits for something, and reports that.
async fn until<T>(
    what: &str,
    deadline: Instant,
    report: Listener<'_>,
    future: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    report(Event::StepStarted { step: format!("waiting until {what}") });
    timeout_at(deadline, future).await
}

/// Waits until the component that a fault has broken works again.
pub async fn restored(
    cluster: &ClusterHandle,
    Target { fault, nodes }: &Target,
    injected: &mut Injected,
    timeout: Duration,
    report: Listener<'_>,
) -> Result<(), Box<GateError>> {
    let deadline = Instant::now() + timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    let late = |check: &Check, reason: &str| {
        let (check, reason) = (check.clone(), reason.to_owned());
        Box::new(GateError { check, seconds: timeout.as_secs(), reason, evidence: Vec::new() })
    };
    let checks = fault.back(&cluster.assets.cluster, nodes);
    let Some(first) = checks.first() else { return Ok(()) };
    let restarted = injected.process_restarted(cluster);
    if until("the killed process is started again", deadline, report, restarted).await.is_err() {
        return Err(late(first, "the killed process was not started again"));
    }
    check::wait_at_most(cluster, &Check::ApiServes, left(), report).await?;
    if let Some((name, old)) = &injected.leader
        && let lead = another_leads(cluster, name, old)
        && until(&format!("another process holds the lease `{name}`"), deadline, report, lead).await.is_err()
    {
        return Err(late(first, &format!("the killed process still holds the lease `{name}`")));
    }
    // The API may still report a workload as before the fault, and the agent etcd, which it asks every few seconds.
    let may_be_old = checks.iter().any(|check| matches!(check, Check::RolledOut(_)))
        || matches!(fault.injection, Injection::KillComponent(ETCD, _));
    let restored = injected.pods.restored(cluster.client());
    if may_be_old && until("its pod is ready again", deadline, report, restored).await.is_err() {
        return Err(late(first, "its pod is not ready again"));
    }
    for waited in
        join_all(checks.iter().map(|check| check::wait_at_most(cluster, check, left(), report))).await
    {
        waited?;
    }
    Ok(())
}

/// Waits until another process holds a lease.
async fn another_leads(cluster: &ClusterHandle, lease: &str, old: &str) {
    let id = ObjectId::in_system("coordination.k8s.io/v1", "Lease", lease);
    let mut verdicts = check::object(cluster, &id, |seen| {
        let holder = seen.and_then(|lease| lease.pointer("/spec/holderIdentity")?.as_str());
        match holder.filter(|holder| !holder.is_empty() && *holder != old) {
            Some(_) => Verdict::Holds,
            None => Verdict::NotYet("no other process leads".into()),
        }
    });
    while verdicts.next().await.is_some_and(|verdict| verdict != Verdict::Holds) {}
}

/// Waits until the checkpoint of an API server runs, and returns the repair that its agent suggests.
pub async fn suggested_remedy(cluster: &ClusterHandle, timeout: Duration) -> Option<String> {
    let agents = cluster.assets.cluster.controllers().map(|node| cluster.agent(&node.name).boxed());
    let named = futures::stream::select_all(agents).filter_map(|reported| async move {
        let kept = reported.ok()?.checkpoints.get(KUBE_APISERVER).cloned()?;
        kept.remedy.filter(|_| kept.active)
    });
    let mut named = std::pin::pin!(named);
    timeout_at(Instant::now() + timeout, named.next()).await.ok().flatten()
}
