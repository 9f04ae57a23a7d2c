//! Compares the cluster's own workloads in the API with the objects that kayak applied.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use kayak_core::base::chain::chain;
use kayak_core::cluster::Cluster;
use kayak_core::health::cause::{Workload, is_emptied};
use kayak_core::object::{Object, ObjectId};
use kayak_core::plan::{Edit, Fact, ObjectSeen};
use serde_json::Value;

use super::ask::ApiAnswer;
use super::checks::{Finding, REJECTED};
use crate::api;
use crate::api::rollout::{Verdict, rolled_out, skipped_nodes};
use crate::cluster::query::within;

/// DaemonSets and Deployments of `kube-system` by kind and name.
pub(super) type Workloads = BTreeMap<(&'static str, String), Value>;

/// Finds the edits of users in workloads that do not run as they should. Edits of healthy workloads do not matter here.
pub(super) async fn edits(
    client: &kube::Client,
    objects: &[Object],
    workloads: &Workloads,
    timeout: Duration,
) -> BTreeMap<ObjectId, Fact<Vec<Edit>>> {
    let unhealthy = objects.iter().filter(|object| {
        let id = object.id();
        let live = find(workloads, &id).ok().flatten();
        id.api_version == "apps/v1"
            && live.is_some_and(|live| {
                is_emptied(object.value(), live) || rolled_out(&id, Some(live), 0) != Verdict::Holds
            })
    });
    let asked: Vec<_> =
        unhealthy.map(|object| edits_of(client.clone(), object.clone(), timeout).boxed()).collect();
    join_all(asked).await.into_iter().collect()
}

async fn edits_of(client: kube::Client, object: Object, timeout: Duration) -> (ObjectId, Fact<Vec<Edit>>) {
    let look = async { api::preview_one(&client, &object).await.map_err(|e| chain(&e)) };
    let edits = match within("the API", timeout, look).await {
        Fact::Known((_, ObjectSeen::Present { edits, .. })) => Fact::Known(edits),
        Fact::Known((_, ObjectSeen::Missing)) => Fact::Known(Vec::new()),
        Fact::Unknown(reason) => Fact::Unknown(reason),
    };
    (object.id(), edits)
}

/// Checks whether a workload is rolled out. If not, the reason names the cause.
pub(super) fn evaluate(
    cluster: &Cluster,
    objects: &[Object],
    api: &ApiAnswer,
    id: &ObjectId,
) -> Result<Finding, String> {
    let live = find(api.workloads.known()?, id)?;
    let skipped = skipped_nodes(cluster, live, api.nodes.known()?.values());
    let desired = objects.iter().find(|object| object.id() == *id);
    let reason = match (rolled_out(id, live, skipped), desired.zip(live)) {
        (Verdict::NotYet(reason), _) => reason,
        (Verdict::Holds, Some((desired, live))) if is_emptied(desired.value(), live) => {
            "it is scaled to 0".into()
        }
        (Verdict::Holds, _) => return Ok(Verdict::Holds.into()),
    };
    if api.evidence.admission.rejected(api).any(|(workload, _)| workload == id.name) {
        return Ok(Verdict::NotYet(REJECTED.into()).into());
    }
    let of_system = api.pods.known()?.iter().filter(|pod| pod["metadata"]["namespace"] == "kube-system");
    let pods: Vec<_> = of_system.cloned().collect();
    let edits = match api.edits.get(id) {
        Some(Fact::Known(edits)) => Ok(edits.as_slice()),
        Some(Fact::Unknown(reason)) => Err(reason.as_str()),
        None => Ok(Default::default()),
    };
    let workload = Workload { id, live, edits, pods: &pods };
    Ok(Finding {
        verdict: Verdict::NotYet(workload.explain(&reason)),
        fixes: workload.fix().into_iter().collect(),
    })
}

fn find<'a>(workloads: &'a Workloads, id: &ObjectId) -> Result<Option<&'a Value>, String> {
    let kind = match id.kind.as_str() {
        "DaemonSet" => "DaemonSet",
        "Deployment" => "Deployment",
        other => return Err(format!("{other}s are not queried")),
    };
    Ok(workloads.get(&(kind, id.name.clone())))
}

#[cfg(test)]
mod tests {
    use kayak_core::health::fix::Fix;
    use kayak_core::object::fields::Change;
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    #[test]
    fn workload_scaled_to_zero_fails_its_check() {
        let desired = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "spec": { "replicas": 1 },
            "metadata": { "name": "coredns", "namespace": "kube-system" },
        });
        let (desired, mut live) = (Object::new(desired.clone()).unwrap(), desired);
        live["status"] = json!({ "replicas": 1, "updatedReplicas": 1, "availableReplicas": 1 });
        let mut api = answers(&[]).api;
        let mut evaluate = |live: Option<&Value>, edits: Vec<Edit>| {
            let of = |live: &Value| (("Deployment", "coredns".to_owned()), live.clone());
            api.workloads = Fact::Known(live.map(of).into_iter().collect());
            api.edits = [(desired.id(), Fact::Known(edits))].into();
            super::evaluate(&cluster(1, 0), std::slice::from_ref(&desired), &api, &desired.id()).unwrap()
        };
        let found = |reason: &str, fix| Finding { verdict: Verdict::NotYet(reason.into()), fixes: vec![fix] };
        assert_eq!(evaluate(Some(&live), Vec::new()), Verdict::Holds.into());
        assert_eq!(evaluate(None, Vec::new()), found("it does not exist", Fix::up()));
        live["spec"]["replicas"] = json!(0);
        live["status"] = json!({});
        let change = Change { field: ".spec.replicas".into(), from: Some("0".into()), to: Some("1".into()) };
        assert_eq!(
            evaluate(Some(&live), vec![Edit { change, by: Some("kubectl".into()) }]),
            found(
                "it is scaled to 0; .spec.replicas is 0 instead of 1, by `kubectl`",
                Fix::revert("deployment/coredns")
            )
        );
    }
}
