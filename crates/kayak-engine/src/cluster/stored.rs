//! Finds what a cluster says about its own desired state: the configuration that it was last brought up with, and roles.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use camino::Utf8Path;
use kayak_core::base::names::CLUSTER_CONFIG_KEY;
use kayak_core::base::paths::CLUSTER_CONFIG;
use kayak_core::cluster::{Cluster, Role};
use kayak_core::object::{APPLIED, Object};
use kayak_core::plan::ContainerState;
use kayak_core::render::access::configuration;
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_system::pace::timeout;
use serde_json::Value;

use crate::api::{self, ApiError};
use crate::driver::{Driver, DriverError, NodeId, reachable_nodes};
use crate::store::asset_dir::{self, AssetDirError};

/// The timeout of the API. The controllers' disks have the same configuration, unless it was edited in the cluster.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum StoredError {
    #[error("failed to read the cluster's configuration from the nodes")]
    Node(#[source] DriverError),
    #[error("failed to read the cluster's configuration from the kept assets")]
    Assets(#[source] AssetDirError),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The text of `cluster.yaml`.
    pub text: String,
    /// Where it was found.
    pub place: String,
    /// A newer configuration that was never applied: the assets on this machine were rendered from it, then the run was
    /// interrupted.
    pub unapplied: Option<String>,
}

/// Finds a cluster's configuration: in the cluster, else on a controller's disk, else among the assets on this machine.
pub async fn configuration_of(
    driver: &Arc<dyn Driver>,
    cluster: &str,
    assets: &Utf8Path,
) -> Result<Option<Stored>, StoredError> {
    let kept = kept(assets)?;
    let mut on_disk = None;
    let nodes = reachable_nodes(driver.as_ref(), cluster).await.map_err(StoredError::Node)?;
    for (node, _) in &nodes {
        // A stolen worker could make itself a controller.
        let by_name = Role::of_node_name(&node.name) != Some(Role::Worker);
        if !kept.as_ref().map_or(by_name, |kept| kept.controllers.contains(&node.name)) {
            continue;
        }
        let text = driver.get(node, CLUSTER_CONFIG.into()).await.map_err(StoredError::Node)?;
        let place = || format!("the disk of `{}`", node.name);
        let found = text.and_then(|text| String::from_utf8(text).ok());
        on_disk = on_disk.or_else(|| found.map(|text| (text, place())));
    }
    if let Some(object) = ask_api(&nodes, assets, in_cluster).await.flatten() {
        return Ok(Some(of_cluster(&object, kept.as_ref())));
    }
    let source = kept.map(|kept| kept.source);
    Ok(match on_disk {
        Some((text, place)) => {
            let unapplied = source.filter(|source| *source != text);
            Some(Stored { text, place, unapplied })
        }
        None => source.map(|text| Stored {
            text,
            place: "the assets kept on this machine".into(),
            unapplied: None,
        }),
    })
}

/// Returns the nodes that their labels demote. `kept` is the cluster in `assets`; without an API its roles stay.
pub async fn demoted(
    driver: &dyn Driver,
    kept: &Cluster,
    assets: &Utf8Path,
) -> Result<BTreeSet<String>, StoredError> {
    if kept.nodes.iter().filter(|node| kept.counts_as_controller(node)).count() < 2 {
        return Ok(kept.demoted());
    }
    let list = async |client| {
        let objects = api::nodes(&client).await?.into_iter();
        Ok(objects.filter_map(|node| Some((node["metadata"]["name"].as_str()?.to_owned(), node))).collect())
    };
    let nodes = reachable_nodes(driver, kept.name()).await.map_err(StoredError::Node)?;
    Ok(kept.demoted_by(&ask_api(&nodes, assets, list).await.unwrap_or_default()))
}

/// Returns `None` if the API does not answer. Without a running node, its addresses may belong to another network.
async fn ask_api<T>(
    nodes: &[(NodeId, ContainerState)],
    assets: &Utf8Path,
    ask: impl AsyncFnOnce(kube::Client) -> Result<T, ApiError>,
) -> Option<T> {
    nodes.iter().find(|(_, state)| *state == ContainerState::Running)?;
    let kubeconfig = std::fs::read_to_string(asset_dir::kubeconfig(assets)).ok()?;
    let answer = timeout(TIMEOUT, async { ask(api::client(&kubeconfig).await?).await }).await;
    let answer = answer.inspect_err(|_| tracing::debug!("the API did not answer in time")).ok()?;
    answer.inspect_err(|error| tracing::debug!("failed to ask the API: {error}")).ok()
}

/// The configuration in the assets on this machine.
struct Kept {
    source: String,
    /// The digest of the object to apply.
    stamp: Option<String>,
    controllers: BTreeSet<String>,
}

fn kept(assets: &Utf8Path) -> Result<Option<Kept>, StoredError> {
    if !assets.join(CLUSTER_FILE).exists() {
        return Ok(None);
    }
    let kept = asset_dir::read(assets).map_err(StoredError::Assets)?;
    let objects = kept.objects().unwrap_or_default();
    let object = objects.iter().find(|object| object.id() == configuration());
    let stamp = object.and_then(|object| Object::stamp(object.value())).map(str::to_owned);
    let controllers = kept.cluster.controllers().map(|node| node.name.clone()).collect();
    Ok(Some(Kept { controllers, source: kept.cluster.source, stamp }))
}

/// If the digests are equal, the kept configuration was applied, and another text in the cluster is a newer edit.
fn of_cluster(InCluster { text, stamp }: &InCluster, kept: Option<&Kept>) -> Stored {
    let unapplied = kept.filter(|kept| kept.source != *text && kept.stamp != *stamp);
    Stored {
        text: text.clone(),
        place: "the cluster".into(),
        unapplied: unapplied.map(|kept| kept.source.clone()),
    }
}

struct InCluster {
    text: String,
    /// The digest of the object that was applied last.
    stamp: Option<String>,
}

async fn in_cluster(client: kube::Client) -> Result<Option<InCluster>, ApiError> {
    let id = configuration();
    let Some(object) = api::get(&client, &id).await? else { return Ok(None) };
    let text = object.data["data"].get(CLUSTER_CONFIG_KEY).and_then(Value::as_str);
    let stamp = object.metadata.annotations.as_ref().and_then(|all| all.get(APPLIED).cloned());
    Ok(text.map(|text| InCluster { text: text.to_owned(), stamp }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_runs_are_distinguished_from_edits() {
        let kept = |source: &str, stamp: &str| Kept {
            source: source.into(),
            stamp: Some(stamp.into()),
            controllers: BTreeSet::new(),
        };
        let unapplied = |kept: &Kept| {
            let found = InCluster { text: "old".into(), stamp: Some("of old".into()) };
            of_cluster(&found, Some(kept)).unapplied
        };
        assert_eq!(unapplied(&kept("old", "of old")), None);
        assert_eq!(unapplied(&kept("new", "of new")).as_deref(), Some("new"), "it was never applied");
        assert_eq!(unapplied(&kept("before the edit", "of old")), None, "it was, and then edited");
        assert_eq!(unapplied(&kept("old", "of another kayak")), None, "both say the same");
    }
}
