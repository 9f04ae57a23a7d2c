//! Observes what an upgrade depends on.

mod rehearsal;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{join_all, try_join_all};
use kayak_core::base::chain::chain;
use kayak_core::base::format;
use kayak_core::base::names::{CONTAINERD, KUBELET};
use kayak_core::operations::upgrade::{DeprecatedApi, Running};
use kayak_core::plan::Fact;
use kayak_core::policy::Policy;
use kayak_core::render::assets::{AssetsError, CLUSTER_FILE, Content};

pub use rehearsal::{Rehearsal, rehearse};

use crate::api;
use crate::cluster::ClusterHandle;
use crate::cluster::query::{TIMEOUT, within};
use crate::health::status::{self, Report, list};

#[derive(Debug, thiserror::Error)]
pub enum UpgradeError {
    #[error("failed to inspect the cluster")]
    Assets(#[from] AssetsError),
}

/// Observes a cluster. `cluster` has the assets that it was last brought up with: its health is judged by them.
pub async fn observe(cluster: &ClusterHandle) -> Result<Running, UpgradeError> {
    let (client, kubeconfig) = (cluster.client(), cluster.assets.kubeconfig());
    let nodes: Vec<_> = cluster.assets.cluster.nodes.iter().map(|node| cluster.node_id(&node.name)).collect();
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let (report, deprecated_apis, definitions, pods, network_policies, disks) = tokio::join!(
        Box::pin(status::report(cluster)),
        within("the API", TIMEOUT, Box::pin(deprecated_apis(&kubeconfig))),
        within("the API", TIMEOUT, list(client, definitions)),
        within("the API", TIMEOUT, list(client, "/api/v1/pods")),
        within("the API", TIMEOUT, async {
            let policies = list(client, "/apis/networking.k8s.io/v1/networkpolicies").await?;
            Ok(policies.iter().map(|policy| Policy::of(policy).id()).collect())
        }),
        try_join_all(nodes.iter().map(|node| cluster.driver.disk(node, None))),
    );
    let report = report?;
    let format = match cluster.assets.files.get(CLUSTER_FILE) {
        Some(Content::File(json)) => format::version(json),
        Some(Content::Link(_)) | None => None,
    };
    let disks = disks.map_or_else(|error| Fact::Unknown(chain(&error)), Fact::Known);
    Ok(Running {
        versions: versions(&report),
        unhealthy: unhealthy(&report),
        deprecated_apis,
        definitions,
        pods,
        network_policies,
        disks,
        format: format.unwrap_or(format::FORMAT),
    })
}

fn versions(report: &Report) -> BTreeMap<String, BTreeSet<String>> {
    let components = report.components.iter().map(|it| (it.name.as_str(), &it.version));
    let kubelets = report.nodes.iter().filter_map(|node| Some((KUBELET, node.kubelet.as_ref()?)));
    let runtimes = report.nodes.iter().filter_map(|node| Some((CONTAINERD, node.containerd.as_ref()?)));
    let mut versions: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, version) in components.chain(kubelets).chain(runtimes) {
        versions.entry(name.to_owned()).or_default().insert(version.clone());
    }
    versions
}

fn unhealthy(report: &Report) -> Vec<String> {
    let checks = report.checks.iter().filter(|check| check.holds != Some(true));
    let checks = checks.map(|check| match &check.reason {
        Some(reason) => format!("{}: {reason}", check.outcome()),
        None => check.outcome(),
    });
    let nodes = report.nodes.iter().flat_map(|node| node.troubles.iter().cloned());
    let found: Vec<_> =
        checks.chain(report.problems.iter().map(|problem| problem.what.clone())).chain(nodes).collect();
    if found.is_empty() && !report.healthy { vec!["see `kayak status`".into()] } else { found }
}

/// Each API server only counts its own requests.
async fn deprecated_apis(kubeconfig: &str) -> Result<BTreeSet<DeprecatedApi>, String> {
    let clients = api::clients(kubeconfig).await.map_err(|error| chain(&error))?;
    let ask = async |client: &kube::Client| {
        let request = http::Request::get("/metrics").body(Vec::new()).map_err(|error| chain(&error))?;
        let metrics = client.request_text(request).await.map_err(|error| chain(&error))?;
        Ok(DeprecatedApi::of_metrics(&metrics))
    };
    let answers: Vec<Result<_, String>> = join_all(clients.iter().map(ask)).await;
    answers.into_iter().try_fold(BTreeSet::new(), |all, found| Ok(&all | &found?))
}
