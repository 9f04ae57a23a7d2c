//! Finds pods that can no longer start while a phase waits for its gate, and lets controllers retry rejected ones.

use std::collections::BTreeSet;
use std::time::Duration;

use kayak_core::health::cause::{Failure, Failures, lacks_pods, of_pods, of_runtime, of_workload, rejection};
use kayak_core::object::ObjectId;
use kayak_core::plan::Check;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::api::{handle, whole};
use crate::cluster::ClusterHandle;

/// Neither the runtime nor the API reports a failure as an event.
const INTERVAL: Duration = Duration::from_secs(5);

/// Waits until a pod that the gate needs cannot start.
pub(crate) async fn failure(cluster: &ClusterHandle, gate: &[Check]) -> Failure {
    let (start, mut failures) = (Instant::now(), Failures::default());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut now = Vec::new();
        for node in cluster.assets.cluster.controllers() {
            now.extend(of_runtime(&cluster.pods(&node.name, 0).await.unwrap_or_default()));
        }
        // Without an API, only static pods can be the cause.
        if let Ok(Ok(found)) = timeout(INTERVAL, of_api(cluster, gate)).await {
            now.extend(found);
        }
        if let Some(failure) = failures.lasting(start.elapsed(), now) {
            return failure;
        }
    }
}

/// Finds out why the pods of a workload do not run, if the API knows.
pub(crate) async fn cause(cluster: &ClusterHandle, id: &ObjectId) -> Option<String> {
    let look = async {
        let (pods, events) = tokio::try_join!(list(cluster, "v1", "Pod"), rejections(cluster))?;
        let rejected = rejection(&id.name, &events).and_then(|event| event["message"].as_str());
        Ok::<_, kube::Error>(of_pods(&id.name, &pods).or_else(|| rejected.map(str::to_owned)))
    };
    timeout(INTERVAL, look).await.ok()?.ok()?
}

/// Lists objects of `kube-system`.
async fn list(cluster: &ClusterHandle, api_version: &str, kind: &str) -> Result<Vec<Value>, kube::Error> {
    let objects = handle(cluster.client(), &ObjectId::in_system(api_version, kind, ""));
    Ok(objects.list(&ListParams::default()).await?.into_iter().map(whole).collect())
}

/// Lists the events of pods that the API rejected.
async fn rejections(cluster: &ClusterHandle) -> Result<Vec<Value>, kube::Error> {
    let events = handle(cluster.client(), &ObjectId::in_system("v1", "Event", ""));
    let rejected = ListParams::default().fields("reason=FailedCreate");
    Ok(events.list(&rejected).await?.into_iter().map(whole).collect())
}

async fn of_api(cluster: &ClusterHandle, gate: &[Check]) -> Result<Vec<Failure>, kube::Error> {
    let names: BTreeSet<_> = gate.iter().filter_map(workload).collect();
    let (pods, events) = tokio::try_join!(list(cluster, "v1", "Pod"), rejections(cluster))?;
    let mut found = Vec::new();
    for kind in ["DaemonSet", "Deployment"] {
        for workload in list(cluster, "apps/v1", kind).await? {
            let name = workload["metadata"]["name"].as_str().unwrap_or_default();
            if names.contains(name) {
                found.extend(of_workload(&workload, &pods));
                if let Some(event) = rejection(name, &events).filter(|_| lacks_pods(&workload)) {
                    retry(cluster, &ObjectId::in_system("apps/v1", kind, name)).await?;
                    found.extend(Failure::of_event(event));
                }
            }
        }
    }
    Ok(found)
}

/// The name of the workload that a check waits for.
fn workload(check: &Check) -> Option<&str> {
    match check {
        Check::RolledOut(id) => Some(&id.name),
        Check::Answers(component) | Check::SelfHostedInstance { component, .. } => Some(component),
        Check::UnitsReady(_)
        | Check::Member(_)
        | Check::MemberUpdated(_)
        | Check::ApiServes
        | Check::TemporaryServes(_)
        | Check::TemporaryGone(_)
        | Check::CheckpointsIdle(_)
        | Check::Absent(_)
        | Check::Registered(_)
        | Check::NodeUpdated(_)
        | Check::PodsRestarted(_)
        | Check::NodeReady(_) => None,
    }
}

/// Controllers create rejected pods again after a delay that grows to a quarter of an hour, but at once if the workload
/// changes.
async fn retry(cluster: &ClusterHandle, id: &ObjectId) -> Result<(), kube::Error> {
    let now = k8s_openapi::jiff::Timestamp::now().to_string();
    let change = json!({ "metadata": { "annotations": { "kayak/retried-at": now } } });
    let workloads = handle(cluster.client(), id);
    workloads.patch(&id.name, &PatchParams::default(), &Patch::Merge(&change)).await.map(drop)
}
