//! Observes everything that a plan depends on.

use std::collections::{BTreeMap, BTreeSet};

use camino::Utf8Path;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kayak_core::base::chain::chain;
use kayak_core::base::format;
use kayak_core::base::paths::{CHECKPOINTS_DIR, ETCD_JOINED_FILE, KUBELET_PKI, NODE_CONFIG};
use kayak_core::cluster::{Node, Role};
use kayak_core::node::NodeConfig;
use kayak_core::node::checkpoint::{COMPONENTS, CURRENT, RECORD};
use kayak_core::object::Object;
use kayak_core::plan::{ApiSeen, AssetsSeen, Check, ContainerState, Fact, NodeSeen, Observed, Update};
use kayak_core::render::assets::{AssetsError, Content, is_seed};
use kayak_core::render::registry::WRITTEN;
use time::OffsetDateTime;

use crate::api::rollout::Verdict;
use crate::api::{self, ApiError};
use crate::cluster::{ClusterHandle, members};
use crate::driver::{DriverError, reachable_nodes};
use crate::reconcile::check;
use crate::store::asset_dir::{self, AssetDirError};
use crate::store::keystore::{is_expired, is_signed_by};

/// How many nodes and checks are observed at the same time.
const PARALLEL: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum ObserveError {
    #[error("failed to inspect the nodes")]
    Node(#[source] DriverError),
    #[error("failed to inspect the kept assets")]
    AssetDir(#[source] AssetDirError),
    #[error("the API would reject the configuration; nothing was changed")]
    Refused(#[source] ApiError),
    #[error("the manifests could not be read")]
    Assets(#[source] AssetsError),
}

/// Observes the asset directory, nodes, objects and checks. `issue` are the keys and certificates that were issued for the
/// assets, with the reason.
pub async fn observe(
    cluster: &ClusterHandle,
    directory: &Utf8Path,
    issue: &BTreeMap<String, String>,
) -> Result<Observed, ObserveError> {
    let assets = AssetsSeen {
        issue: issue.clone(),
        stale: asset_dir::stale(directory, &cluster.assets).map_err(ObserveError::AssetDir)?,
        edited: cluster.assets.rendered().edited(&cluster.assets.files).into_keys().collect(),
    };
    let objects = cluster.objects().map_err(ObserveError::Assets)?;
    let mut nodes = stream::iter(&cluster.assets.cluster.nodes)
        .map(|node| async move { Ok((node.name.clone(), observe_node(cluster, node, issue).await?)) })
        .buffer_unordered(PARALLEL)
        .try_collect()
        .await
        .map_err(ObserveError::Node)?;
    count_other_members(cluster, &mut nodes).await.map_err(ObserveError::Node)?;
    let (stale_nodes, stale_nodes_down) = stale_nodes(cluster, &nodes).await.map_err(ObserveError::Node)?;
    let guarded = cluster.driver.is_guarded(&cluster.cluster_spec()).await.map_err(ObserveError::Node)?;
    // Without a running node there is no bridge, and its addresses may belong to another network.
    let running = nodes.values().any(|node| node.container == ContainerState::Running);
    let api =
        if running { observe_api(cluster, objects).await? } else { Fact::Unknown("no node runs".into()) };
    let holding = if running { observe_checks(cluster, objects, &api).await } else { BTreeSet::new() };
    Ok(Observed { assets, guarded, nodes, stale_nodes, stale_nodes_down, api, holding })
}

/// Observes only which nodes run, and which have etcd's data. Skips machines that cannot be reached.
pub(crate) async fn containers(cluster: &ClusterHandle) -> Result<Observed, DriverError> {
    let mut nodes = BTreeMap::new();
    for (id, container) in reachable_nodes(cluster.driver.as_ref(), cluster.assets.cluster.name()).await? {
        let exists = container != ContainerState::Absent;
        let member = exists && cluster.driver.get(&id, ETCD_JOINED_FILE.into()).await?.is_some();
        nodes.insert(id.name, NodeSeen { container, member, ..NodeSeen::default() });
    }
    Ok(Observed { nodes, ..Observed::default() })
}

/// If the configured controllers have lost etcd's data, and promoted ones have them, the former still count as members: they
/// join again instead of starting a second cluster.
async fn count_other_members(
    cluster: &ClusterHandle,
    nodes: &mut BTreeMap<String, NodeSeen>,
) -> Result<(), DriverError> {
    let own: Vec<_> = nodes
        .iter_mut()
        .filter(|(name, node)| cluster.is_configured_controller(name) && !node.changes_role)
        .map(|(_, node)| node)
        .collect();
    if !cluster.assets.cluster.promotes_nodes() || own.iter().any(|node| node.member) {
        return Ok(());
    }
    let has_others = !cluster.promoted.is_empty() || !members::joined(cluster).await?.is_empty();
    for node in own {
        node.member = has_others;
    }
    Ok(())
}

/// Finds the nodes that are no longer in the configuration. Returns for each whether etcd has joined there, and those that
/// do not run.
async fn stale_nodes(
    cluster: &ClusterHandle,
    desired: &BTreeMap<String, NodeSeen>,
) -> Result<(BTreeMap<String, bool>, BTreeSet<String>), DriverError> {
    let (mut stale, mut down) = (BTreeMap::new(), BTreeSet::new());
    for node in cluster.driver.nodes(cluster.assets.cluster.name()).await? {
        if !desired.contains_key(&node) {
            let id = cluster.node_id(&node);
            let is_promoted = Role::of_node_name(&node) == Some(Role::Worker)
                && members::names(&cluster.assets.cluster, cluster.driver.as_ref()).await.contains(&node);
            let is_counted = Role::of_node_name(&node) == Some(Role::Controller);
            let may_vote = async || is_counted && !members::has_left(cluster, &node).await;
            let (container, member) = match cluster.driver.state(&id).await {
                // etcd still counts on the controller of a lost machine, or of one that has lost its disk.
                Ok(ContainerState::Absent) => (ContainerState::Absent, may_vote().await),
                Err(error) if error.is_unreachable() => (ContainerState::Stopped, may_vote().await),
                found => (found?, cluster.driver.get(&id, Utf8Path::new(ETCD_JOINED_FILE)).await?.is_some()),
            };
            if container != ContainerState::Running {
                down.insert(node.clone());
            }
            stale.insert(node, member || is_promoted);
        }
    }
    Ok((stale, down))
}

/// Returns what only a restart of a node changes, and which programs are replaced without one.
async fn compare_spec(
    cluster: &ClusterHandle,
    node: &Node,
) -> Result<(Vec<String>, Option<Update>), DriverError> {
    let desired = cluster.node_spec(node);
    let Some(spec) = cluster.driver.spec(&desired.id).await? else { return Ok((Vec::new(), None)) };
    let (mut outdated, mut update) = (spec.differs_from(&desired), spec.update_to(&desired));
    // The node of a machine that joined may run newer programs than the machine has: the cluster updates it.
    if cluster.assets.cluster.joined.is_some() && update.take() == Some(Update::All) {
        outdated.push("its image".into());
    }
    Ok((outdated, update))
}

async fn observe_node(
    cluster: &ClusterHandle,
    node: &Node,
    issue: &BTreeMap<String, String>,
) -> Result<NodeSeen, DriverError> {
    let (name, id) = (node.name.as_str(), cluster.node_id(&node.name));
    let container = cluster.driver.state(&id).await?;
    let (mut outdated, update) = compare_spec(cluster, node).await?;
    let get = async |path: &str| match container {
        ContainerState::Absent => Ok(None),
        ContainerState::Stopped | ContainerState::Running => {
            cluster.driver.get(&id, Utf8Path::new(path)).await
        }
    };
    let config = get(NODE_CONFIG).await?.and_then(|text| format::read::<NodeConfig>(&text).ok());
    let is_counted = cluster.assets.cluster.counts_as_controller(node);
    let was_demoted = is_counted && config.as_ref().is_some_and(|config| config.controller.is_none());
    let changes_role = is_counted && was_demoted != (node.role == Role::Worker);
    let moves = config.is_some_and(|config| config.address != node.address);
    if moves && container == ContainerState::Running {
        outdated.push("its address".into());
    }
    // The kubelet renews its certificate while it runs. After a long pause, or with another CA, it needs a new first one.
    let current = get(&format!("{KUBELET_PKI}/kubelet-client-current.pem")).await?;
    let is_useless = |pem: Vec<u8>| {
        let pem = String::from_utf8_lossy(&pem);
        let ca = cluster.assets.files.get("tls/ca.crt");
        let is_foreign = |ca: &Content| matches!(ca, Content::File(ca) if !is_signed_by(&pem, &String::from_utf8_lossy(ca)));
        is_expired(&pem, OffsetDateTime::now_utc()) || ca.is_some_and(is_foreign)
    };
    let is_issued =
        ["kubelet", "kubelet-serving"].iter().any(|id| issue.contains_key(&format!("{name}-{id}")));
    let needs_first = is_issued || current.is_some_and(is_useless);
    let desired = cluster.assets.node_files(name);
    let written = get(WRITTEN).await?.unwrap_or_default();
    let written = String::from_utf8_lossy(&written);
    let mut stale_files: Vec<_> =
        written.lines().filter(|path| !desired.contains_key(*path)).map(str::to_owned).collect();
    // All at once: the node may be on a distant machine.
    let found = try_join_all(desired.keys().map(|path| get(path))).await?;
    for ((path, content), found) in desired.into_iter().zip(found) {
        let stale = match (content, found) {
            (_, None) => true,
            (_, Some(_)) if is_seed(&path) => needs_first,
            (Content::File(desired), Some(found)) => *desired != found,
            (Content::Link(_), Some(_)) => false,
        };
        if stale {
            stale_files.push(path);
        }
    }
    let missing_images = match container {
        ContainerState::Running => match cluster.driver.images(&id).await {
            Ok(images) => cluster.assets.cluster.images.missing(&images),
            Err(error) => {
                tracing::info!("{}", chain(&error));
                Vec::new()
            }
        },
        ContainerState::Absent | ContainerState::Stopped => Vec::new(),
    };
    let mut temporary = false;
    for (path, _) in cluster.assets.temporary_manifests() {
        temporary = temporary || get(&path).await?.is_some();
    }
    // A demoted node deletes the file only when it starts.
    let member = !was_demoted && get(ETCD_JOINED_FILE).await?.is_some();
    // Checkpoints contain the address.
    let mut checkpoints = !moves;
    for component in COMPONENTS {
        let record = get(&format!("{CHECKPOINTS_DIR}/{component}/{CURRENT}/{RECORD}")).await?;
        checkpoints = checkpoints && record.is_some();
    }
    Ok(NodeSeen {
        container,
        outdated,
        update,
        stale_files,
        missing_images,
        temporary,
        member,
        checkpoints,
        changes_role,
    })
}

/// An API that rejects the configuration is an error, not an unknown API.
async fn observe_api(cluster: &ClusterHandle, objects: &[Object]) -> Result<Fact<ApiSeen>, ObserveError> {
    if let Err(reason) = cluster.readyz().await {
        return Ok(Fact::Unknown(reason));
    }
    // A machine that joined owns no objects.
    if cluster.assets.cluster.joined.is_some() {
        return Ok(Fact::Known(ApiSeen::default()));
    }
    match api::preview(cluster.client(), objects).await {
        Ok(seen) => Ok(Fact::Known(seen)),
        Err(error) if error.is_refusal() => Err(ObserveError::Refused(error)),
        Err(error) => Ok(Fact::Unknown(chain(&error))),
    }
}

async fn observe_checks(cluster: &ClusterHandle, objects: &[Object], api: &Fact<ApiSeen>) -> BTreeSet<Check> {
    let mut checks = check::of_agents(&cluster.assets.cluster, objects);
    if let Fact::Known(_) = api {
        checks.extend(check::of_api(&cluster.assets.cluster, objects));
    }
    stream::iter(checks)
        .map(|check| async move { (check::look(cluster, &check).await == Verdict::Holds).then_some(check) })
        .buffer_unordered(PARALLEL)
        .filter_map(std::future::ready)
        .collect()
        .await
}
