//! What `resume` does where the plan of `up` cannot begin: without all machines, and with a joined controller's member at an
//! address that is gone.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kayak_core::base::names::ETCD;
use kayak_core::base::paths::{INVITATION_FILE, MANIFEST_DIR, SECRETS_DIR};
use kayak_core::cluster::{Cluster, Moved};
use kayak_core::pki::{KeyStore, etcd_member_id};
use kayak_core::plan::{ContainerState, PhaseId, Plan, Skipped, Step};
use kayak_core::render::component::etcd;
use kayak_core::render::invitation::Invitation;

use super::OperationError;
use crate::cluster::{ClusterHandle, members};
use crate::driver::{Driver, NodeId};
use crate::reconcile::execute::Executor;
use crate::reconcile::observe;
use crate::store::keystore::KeyError;

/// Starts nodes from their disks, as their machines do at boot. Returns whether any was stopped.
pub async fn start_reachable(executor: &Executor<'_>) -> Result<bool, OperationError> {
    let seen = observe::containers(executor.cluster).await?;
    let stopped = seen.nodes.iter().filter(|(_, node)| node.container == ContainerState::Stopped);
    let plan = Plan::of(PhaseId::Nodes, stopped.map(|(name, _)| Step::StartNode(name.clone())));
    executor.run(&plan, &seen).await?;
    Ok(plan.steps().next().is_some())
}

/// Returns the cluster with the settings and controllers that its node knew last, and with the new addresses of `peers`.
pub async fn as_known_to(
    driver: &dyn Driver,
    node: &NodeId,
    kept: &Cluster,
    peers: &[(String, IpAddr)],
) -> Result<Cluster, OperationError> {
    let known = members::known_to(driver, node).await?;
    let invitation = driver.get(node, INVITATION_FILE.into()).await?;
    let invitation = invitation.map(|json| serde_json::from_slice::<Invitation>(&json)).transpose();
    let cluster = invitation
        .map_err(std::io::Error::from)?
        .map_or_else(|| kept.clone(), |it| it.update_with_etcd(kept));
    let moved = |(node, to): &(String, IpAddr)| match known.get(node) {
        Some(&from) => Ok(Moved { node: node.clone(), from, to: *to }),
        None => Err(OperationError::NoPeer { node: node.clone(), known: known.keys().cloned().collect() }),
    };
    Ok(cluster.with_moved(peers.iter().map(moved).collect::<Result<_, _>>()?))
}

/// Stops a controller that joined, and gives its member the manifest and the certificates in `keys` for the new address. The
/// agent would request them from the API, which may need this member.
///
/// The kept assets get the address afterwards, so that an interrupted move is found again.
pub async fn move_member(executor: &Executor<'_>, keys: &KeyStore) -> Result<(), OperationError> {
    let cluster = executor.cluster;
    let Some(node) = cluster.assets.cluster.nodes.first() else { return Ok(()) };
    let name = || node.name.clone();
    let mut files = BTreeMap::new();
    for purpose in ["server", "peer"] {
        let pair = keys.pair(&etcd_member_id(node, purpose)).map_err(KeyError::NoCa)?;
        files.insert(format!("{SECRETS_DIR}/{ETCD}/{purpose}.crt"), pair.certificate.clone());
        files.insert(format!("{SECRETS_DIR}/{ETCD}/{purpose}.key"), pair.key.expose().into());
    }
    // Other changes of the manifest are left to the agent, which waits for its turn.
    let path = format!("{MANIFEST_DIR}/{ETCD}.yaml");
    if let Some(manifest) = cluster.driver.get(&cluster.node_id(&node.name), path.as_ref()).await? {
        let moved = etcd::at_address(&String::from_utf8_lossy(&manifest), node);
        files.insert(path, moved.ok_or_else(|| OperationError::NoManifest(name()))?);
    }
    let write = Step::WriteFiles { node: name(), paths: files.keys().cloned().collect() };
    let skipped = vec![Skipped::NodeStaysStopped(name())];
    let plan = Plan { skipped, ..Plan::of(PhaseId::Restart, [Step::StopNode(name()), write]) };
    // These files are the agent's, and so desired for this plan only.
    let mut assets = cluster.assets.clone();
    assets
        .files
        .extend(files.into_iter().map(|(path, text)| (format!("nodes/{}{path}", node.name), text.into())));
    let cluster = &ClusterHandle::with_client(assets, cluster.driver.clone(), cluster.client().clone());
    Ok(Executor { cluster, ..*executor }.run(&plan, &observe::containers(cluster).await?).await?)
}
