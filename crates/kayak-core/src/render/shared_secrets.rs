//! The private files that all controllers share: the cluster's CAs and keys, and the files of API server, controller
//! manager, scheduler and metrics-server.
//!
//! `kayak up` writes them to the nodes of its own machine. Controllers on other machines get them from a controller's
//! agent, and again when the digest in the ConfigMap [`SHARED_SECRETS_CONFIG_MAP`] changes. Each controller renews its
//! own copies of the certificates.

use std::collections::BTreeMap;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::backup::Schedule;
use crate::base::format;
use crate::base::names::{
    CA_KEY, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, METRICS_SERVER,
    SHARED_SECRETS_CONFIG_MAP, SHARED_SECRETS_KEY,
};
use crate::cluster::Cluster;
use crate::object::{Object, config_map, hex};
use crate::pki::{Authority, KeyStore, MissingKey, Secret, certificates, is_leaf};
use crate::render::component;
use crate::render::invitation::ClusterCopy;

/// The directory of the CAs, the service accounts' key and the encryption key. The file names are those in `tls/` of
/// the asset directory.
pub const PKI: &str = "pki";
/// The directories of the files, below [`crate::base::paths::SECRETS_DIR`].
pub const DIRECTORIES: [&str; 5] =
    [PKI, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, METRICS_SERVER];

/// The file in [`PKI`] with the names in the shared certificates: it changes the digest when they change.
///
/// If nodes can be promoted, it is a [`ClusterCopy`] with these names. Another file would make older agents refuse
/// all of them, and would stay after `kayak upgrade undo`.
pub const NAMES: &str = "names";

/// Content by path below [`crate::base::paths::SECRETS_DIR`].
pub type SharedSecrets = BTreeMap<String, Secret>;

pub fn render(cluster: &Cluster, keys: &KeyStore) -> Result<SharedSecrets, MissingKey> {
    let mut pki = keys.root_files()?;
    let copy = || format::write(&ClusterCopy::of(cluster, keys, names(cluster))).unwrap_or_default();
    pki.insert(NAMES.into(), Secret::new(if cluster.promotes_nodes() { copy() } else { names(cluster) }));
    // Also without backups, to replace a former schedule. Structs of strings and numbers always serialize.
    let schedule = Schedule::of(cluster, keys).and_then(|schedule| format::write(&schedule).ok());
    pki.insert("backup.json".into(), Secret::new(schedule.unwrap_or_default()));
    let components = component::control_plane(cluster, keys)?.into_iter().map(|it| (it.name, it.secrets));
    let directories =
        components.chain([(PKI, pki), (METRICS_SERVER, component::metrics_server::secrets(keys)?)]);
    let files = directories.flat_map(|(directory, files)| {
        files.into_iter().map(move |(name, content)| (format!("{directory}/{name}"), content))
    });
    Ok(files.collect())
}

fn names(cluster: &Cluster) -> String {
    let names = certificates(cluster).into_iter().filter(|spec| spec.id == KUBE_APISERVER).flat_map(|spec| {
        spec.names.into_iter().chain(spec.addresses.into_iter().map(|address| address.to_string()))
    });
    names.map(|name| name + "\n").collect()
}

/// The SHA-256 of all files except renewable certificates, in hexadecimal digits. It is public: random keys cannot be
/// guessed from it.
pub fn digest(files: &SharedSecrets) -> String {
    let mut hash = Sha256::new();
    for (path, content) in files.iter().filter(|(path, _)| !is_leaf(path.rsplit('/').next().unwrap_or(path)))
    {
        for part in [path.as_str(), content.expose()] {
            hash.update(part.len().to_be_bytes());
            hash.update(part);
        }
    }
    hex(&hash.finalize())
}

/// The ConfigMap that announces new files to promoted controllers. `None` if there can be none.
pub(crate) fn digest_object(cluster: &Cluster, keys: &KeyStore) -> Result<Option<Object>, MissingKey> {
    if !cluster.promotes_nodes() {
        return Ok(None);
    }
    let ca = keys.ca(Authority::Kubernetes)?;
    let data = json!({ SHARED_SECRETS_KEY: digest(&render(cluster, keys)?), CA_KEY: ca });
    Ok(Some(config_map(SHARED_SECRETS_CONFIG_MAP, &data)))
}
