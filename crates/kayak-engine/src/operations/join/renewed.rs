//! What the node of a joined machine changes by itself: certificates, and files that follow the cluster's settings.

use std::collections::BTreeMap;

use camino::Utf8Path;
use kayak_core::base::paths::{CA_FILE, KUBELET_PKI};
use kayak_core::pki::pem_blocks;
use kayak_core::render::assets::{Assets, Content};
use kayak_core::render::node_files;

use crate::driver::{Driver, DriverError, NodeId};

/// Replaces the cluster's CA, the node's certificate and its settings in the assets of a joined machine by those on the
/// node's disk.
pub async fn follow_node(assets: &mut Assets, driver: &dyn Driver) -> Result<(), DriverError> {
    let cluster = &assets.cluster;
    let Some(node) = cluster.nodes.first().filter(|_| cluster.joined.is_some()) else { return Ok(()) };
    let id = NodeId::new(cluster.name(), &node.name);
    let read = async |path: &str| {
        let bytes = driver.get(&id, Utf8Path::new(path)).await?;
        Ok::<_, DriverError>(String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default())
    };
    let ca = read(CA_FILE).await?;
    let identity = pem_blocks(&read(&format!("{KUBELET_PKI}/kubelet-client-current.pem")).await?);
    let (key, certificate): (Vec<_>, Vec<_>) =
        identity.into_iter().partition(|block| block.contains("PRIVATE KEY"));
    let mut renewed = vec![("tls/ca.crt".to_owned(), ca)];
    if !certificate.is_empty() && !key.is_empty() {
        renewed.extend([
            (format!("tls/{}-kubelet.crt", node.name), certificate.concat()),
            (format!("tls/{}-kubelet.key", node.name), key.concat()),
        ]);
    }
    let settings = node_files::settings(cluster, node);
    for path in settings.map_err(|error| DriverError::new("render the node's settings", error))?.keys() {
        renewed.push((format!("nodes/{}{path}", node.name), read(path).await?));
    }
    let changes = renewed.into_iter().filter_map(|(path, new)| {
        let Some(Content::File(old)) = assets.files.get(&path) else { return None };
        let old = String::from_utf8(old.clone()).ok()?;
        (!old.is_empty() && !new.is_empty() && old != new).then_some((old, new))
    });
    let changes: BTreeMap<_, _> = changes.collect();
    if !changes.is_empty() {
        assets.replace(&changes);
    }
    Ok(())
}
