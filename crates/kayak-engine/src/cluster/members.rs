//! Finds the controllers that the configuration does not list, without an API: agents keep the API's last report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use kayak_core::base::paths::REPORTED_CONTROLLERS;
use kayak_core::cluster::{Cluster, Node};
use kayak_core::node::MemberStatus;
use kayak_core::plan::ContainerState;
use kayak_system::pace::timeout;

use crate::cluster::ClusterHandle;
use crate::driver::{Driver, DriverError, NodeId};

/// The timeout of an agent's status.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns what a node's agent reports of its etcd member.
pub(crate) async fn status(cluster: &ClusterHandle, node: &str) -> Option<MemberStatus> {
    let mut reported = Box::pin(cluster.agent(node));
    let status = timeout(TIMEOUT, reported.next()).await.ok()??.ok()?;
    status.etcd.clone()
}

/// Whether etcd is known to have no member of a node, as after its demotion. One that never started has no name yet.
pub(crate) async fn has_left(cluster: &ClusterHandle, node: &str) -> bool {
    let Some(first) = cluster.assets.cluster.first_controller() else { return false };
    let own = status(cluster, &first.name).await.filter(|own| own.healthy && !own.members.is_empty());
    own.is_some_and(|own| own.members.iter().all(|member| !member.name.is_empty() && member.name != node))
}

/// Returns the controllers of machines that joined, with their addresses.
pub async fn joined(cluster: &ClusterHandle) -> Result<BTreeMap<String, IpAddr>, DriverError> {
    let mut others = BTreeMap::new();
    for node in cluster.assets.cluster.controllers() {
        others.extend(known_to(cluster.driver.as_ref(), &cluster.node_id(&node.name)).await?);
    }
    others.retain(|name, _| !cluster.assets.cluster.nodes.iter().any(|own| own.name == *name));
    Ok(others)
}

/// Returns the names of all controllers. Workers can write any file, so they are only asked if no controller has a list.
///
/// Controllers that cannot be read are skipped, since `status` works without them. Commands that change nodes read them again.
pub(crate) async fn names(cluster: &Cluster, driver: &dyn Driver) -> BTreeSet<String> {
    let ask = async |node: &Node| {
        let id = NodeId::new(cluster.name(), &node.name);
        let (state, known) = tokio::try_join!(driver.state(&id), known_to(driver, &id)).ok()?;
        Some((state == ContainerState::Running, known))
    };
    let mut answers: Vec<_> = join_all(cluster.controllers().map(ask).collect::<Vec<_>>()).await;
    if answers.iter().all(|answer| answer.as_ref().is_some_and(|(_, known)| known.is_empty())) {
        let candidates = cluster.nodes.iter().filter(|node| cluster.may_control(node));
        answers = join_all(candidates.map(ask).collect::<Vec<_>>()).await;
        for (_, known) in answers.iter_mut().flatten() {
            known
                .retain(|name, _| cluster.nodes.iter().any(|it| it.name == *name && cluster.may_control(it)));
        }
    }
    // The list of a controller that is off may be outdated.
    let some_run = answers.iter().flatten().any(|(runs, _)| *runs);
    let newest = answers.into_iter().flatten().filter(|(runs, _)| *runs || !some_run);
    newest.flat_map(|(_, known)| known.into_keys()).collect()
}

/// Returns the controllers that a node knows, with their addresses.
pub async fn known_to(driver: &dyn Driver, node: &NodeId) -> Result<BTreeMap<String, IpAddr>, DriverError> {
    let json = driver.get(node, REPORTED_CONTROLLERS.into()).await?;
    let known: BTreeMap<String, SocketAddr> =
        json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    Ok(known.into_iter().map(|(name, address)| (name, address.ip())).collect())
}
