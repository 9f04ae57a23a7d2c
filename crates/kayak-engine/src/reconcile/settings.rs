//! Refuses settings that an existing cluster cannot take over, before anything changes.

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::format;
use kayak_core::base::names::ETCD;
use kayak_core::base::paths::{CA_FILE, CLUSTER_CONFIG, MANIFEST_DIR, NODE_CONFIG, SECRETS_DIR};
use kayak_core::cluster::Node;
use kayak_core::config::{Config, RefusedChange};
use kayak_core::node::{Member, NodeConfig};
use kayak_core::plan::{Check, ContainerState, Observed};
use kayak_core::render::assets::Content;

use crate::cluster::{ClusterHandle, members, volumes};
use crate::driver::DriverError;
use crate::reconcile::execute::{ExecuteError, remove_member};

#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    #[error(transparent)]
    Refused(#[from] RefusedChange),
    /// etcd would accept no more writes.
    #[error("etcd's database has {size} bytes, and would get a quota of {quota}")]
    Quota { size: u64, quota: u64 },
    /// Those of other machines that do not answer are too many.
    #[error("etcd needs its member on `{node}`, which would restart")]
    Needed { node: String, source: Box<ExecuteError> },
    /// No certificate would be valid for the other half of the cluster.
    #[error("`{0}` is not the CA that the cluster was created with")]
    OtherCa(&'static str),
    #[error(
        "`{0}` is a controller by its label, so it can neither lose `mayControl` nor get another address"
    )]
    Promoted(String),
    #[error("failed to read the cluster's present configuration")]
    Node(#[source] DriverError),
    /// Their pods would not start again.
    #[error("`storage.path` changes, but the volumes in `{from}` are not in `{to}`, or are still in use")]
    Volumes { from: Utf8PathBuf, to: Utf8PathBuf },
    #[error("failed to list the volumes")]
    Unlisted(#[from] std::io::Error),
}

pub(crate) async fn check(cluster: &ClusterHandle, seen: &Observed) -> Result<(), SettingError> {
    check_volumes(cluster, seen).await?;
    let changes = |node: &str, file: &String| {
        let node = seen.nodes.get(node).filter(|node| node.container != ContainerState::Absent);
        node.is_some_and(|node| node.stale_files.contains(file))
    };
    let (config, manifest) = (CLUSTER_CONFIG.to_owned(), format!("{MANIFEST_DIR}/{ETCD}.yaml"));
    let cas =
        [("pki.kubernetesCa", CA_FILE.to_owned()), ("pki.etcdCa", format!("{SECRETS_DIR}/{ETCD}/ca.crt"))];
    for node in cluster.assets.cluster.controllers() {
        if cluster.promoted.contains(&node.name) {
            check_promoted(cluster, node).await?;
        }
        let read = async |path: &str| {
            let bytes = cluster.driver.get(&cluster.node_id(&node.name), Utf8Path::new(path)).await;
            bytes.map(|bytes| String::from_utf8(bytes?).ok()).map_err(SettingError::Node)
        };
        if changes(&node.name, &config) {
            // A node that has lost its disk has no configuration, and another version of kayak may have had other rules.
            let present = read(&config).await?.and_then(|present| Config::parse(&present).ok());
            let is_stopped = seen.has_left_former_addresses();
            let refused = present
                .and_then(|present| cluster.assets.cluster.config.refused_change(&present, is_stopped));
            refused.map_or(Ok(()), Err)?;
        }
        let files = cluster.assets.node_files(&node.name);
        for (setting, path) in cas.iter().filter(|(_, path)| changes(&node.name, path)) {
            let Some(present) = read(path).await? else { continue };
            // A rotation replaces them in steps.
            if !files.get(path).is_some_and(|new| overlaps(&present, new)) {
                return Err(SettingError::OtherCa(setting));
            }
        }
        if !changes(&node.name, &manifest) || !seen.holding.contains(&Check::Member(node.name.clone())) {
            continue;
        }
        let Some(member) = members::status(cluster, &node.name).await else { continue };
        if let Some(quota) = quota(files.get(&manifest)).filter(|quota| member.db_size >= *quota) {
            return Err(SettingError::Quota { size: member.db_size, quota });
        }
        // The plan changes this machine's members one by one, but does not know others.
        let is_own = |member: &Member| cluster.assets.cluster.controllers().any(|it| it.name == member.name);
        if !member.members.iter().all(is_own) {
            let asked = remove_member(cluster, &node.name, true).await;
            asked.map_err(|source| SettingError::Needed {
                node: node.name.clone(),
                source: Box::new(source),
            })?;
        }
    }
    Ok(())
}

/// The agent of a promoted worker changes its etcd member, and needs both the setting and an API for that.
async fn check_promoted(cluster: &ClusterHandle, node: &Node) -> Result<(), SettingError> {
    let config = cluster.driver.get(&cluster.node_id(&node.name), NODE_CONFIG.into()).await;
    let config = config.map_err(SettingError::Node)?.and_then(|json| format::read::<NodeConfig>(&json).ok());
    if config.is_some_and(|it| it.address != node.address) || !cluster.assets.cluster.may_control(node) {
        return Err(SettingError::Promoted(node.name.clone()));
    }
    Ok(())
}

async fn check_volumes(cluster: &ClusterHandle, seen: &Observed) -> Result<(), SettingError> {
    for node in &cluster.assets.cluster.nodes {
        let desired = cluster.node_spec(node);
        let present = cluster.driver.spec(&desired.id).await.map_err(SettingError::Node)?;
        let Some(present) = present.filter(|present| present.storage != desired.storage) else { continue };
        let [Some(from), Some(to)] = [present, desired].map(|it| volumes::directory(&*cluster.driver, &it))
        else {
            continue;
        };
        let runs = seen.nodes.get(&node.name).is_some_and(|node| node.container == ContainerState::Running);
        if volumes::names(&from)?.iter().any(|name| runs || !to.join(name).exists()) {
            return Err(SettingError::Volumes { from, to });
        }
    }
    Ok(())
}

/// Whether two files with certificates have one in common.
fn overlaps(present: &str, new: &Content) -> bool {
    let Content::File(new) = new else { return false };
    let new = String::from_utf8_lossy(new);
    let mut certificates = present.split("-----BEGIN").map(str::trim).filter(|text| !text.is_empty());
    certificates.any(|certificate| new.contains(certificate))
}

fn quota(manifest: Option<&&Content>) -> Option<u64> {
    let Content::File(text) = manifest? else { return None };
    let text = String::from_utf8_lossy(text);
    let (_, value) = text.split_once("--quota-backend-bytes=")?;
    value.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
