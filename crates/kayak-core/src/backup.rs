//! What a backup says about its cluster, and where it can be restored.

mod index;

pub use index::{Changes, Index, REGISTRY, count_by_resource};

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::version::minor;
use crate::cluster::Cluster;
use crate::config::{BackupSettings, Config, RefusedChange};
use crate::pki::{KeyStore, MissingKey, Secret};

/// The key in etcd that holds the [`LastBackup`] as JSON.
pub const LAST_BACKUP_KEY: &str = "/kayak/last-backup";

/// The cluster that a backup is made of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub cluster: String,
    /// For example `v1.36.7`.
    pub kubernetes: String,
    /// The nodes of the configuration, without those that joined.
    pub nodes: Vec<String>,
    /// The text of `cluster.yaml`.
    pub configuration: String,
}

/// Begins the trouble of a node that could not unpack its volumes.
pub const NOT_RESTORED: &str = "The volumes of the backup were not restored";

/// The first file of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// In Unix seconds.
    pub time: i64,
    #[serde(flatten)]
    pub origin: Origin,
}

/// What a controller needs for scheduled backups, besides the CAs and shared keys.
#[derive(Serialize, Deserialize)]
pub struct Schedule {
    pub settings: BackupSettings,
    pub origin: Origin,
    /// See [`KeyStore::given_files`].
    pub given_files: BTreeMap<String, String>,
}

/// The last backup that was stored and read back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// In Unix seconds.
    pub time: i64,
    pub bytes: u64,
    /// A path or a URL.
    pub location: String,
    /// Of the encrypted file, in hexadecimal digits.
    pub sha256: String,
}

#[derive(Debug, thiserror::Error)]
pub enum NotRestorable {
    #[error("the backup is of Kubernetes {backup}, and the cluster would have {cluster}")]
    Version { backup: String, cluster: String },
    #[error(transparent)]
    Setting(RefusedChange),
    #[error("the backup is of another cluster than the one on this machine")]
    OtherCluster,
    #[error(transparent)]
    Key(#[from] MissingKey),
}

impl Schedule {
    pub(crate) fn of(cluster: &Cluster, keys: &KeyStore) -> Option<Self> {
        let settings = cluster.config.backup.clone();
        settings.destination().map(|_| Self {
            settings,
            origin: Origin::of(cluster),
            given_files: keys.given_files(),
        })
    }
}

impl Origin {
    pub fn of(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.name().into(),
            kubernetes: cluster.images.kubernetes_version.clone(),
            nodes: cluster.nodes.iter().map(|node| node.name.clone()).collect(),
            configuration: cluster.source.clone(),
        }
    }

    /// For example `1.36`.
    pub fn minor_version(&self) -> Option<String> {
        minor(&self.kubernetes).map(|(major, minor)| format!("{major}.{minor}"))
    }

    /// Checks that a cluster can continue with the backup's objects.
    pub fn check(&self, cluster: &Cluster) -> Result<(), NotRestorable> {
        let (backup, version) = (self.kubernetes.clone(), cluster.images.kubernetes_version.clone());
        // An API server reads what its own minor version and the one before have stored.
        let readers = minor(&backup).map(|(major, minor)| [(major, minor), (major, minor.saturating_add(1))]);
        if !readers.zip(minor(&version)).is_some_and(|(readers, own)| readers.contains(&own)) {
            return Err(NotRestorable::Version { backup, cluster: version });
        }
        // Another version of kayak may have had other rules.
        let Ok(former) = Config::parse(&self.configuration) else { return Ok(()) };
        let refused = cluster.config.refused_change(&Config { join: false, ..former }, true);
        refused.map(NotRestorable::Setting).map_or(Ok(()), Err)
    }

    /// Returns the keys with which the existing cluster `name` continues. It keeps its `own`, which may have replaced stolen
    /// ones since the backup, and adds what decrypts the backup's Secrets.
    pub fn merge_keys(
        &self,
        saved: &KeyStore,
        name: &str,
        mut own: KeyStore,
    ) -> Result<KeyStore, NotRestorable> {
        let known: BTreeMap<_, _> = own.encryption_keys()?.into_iter().collect();
        let mut lines: Vec<_> = own.encryption_key()?.expose().lines().map(str::to_owned).collect();
        // Keys are numbered by time, and the next rotation would encrypt with the newest.
        let number = |id: &str| id.strip_prefix("kayak-")?.parse::<i64>().ok();
        for (id, key) in saved.encryption_keys()? {
            match known.get(&id) {
                Some(same) if *same == key => {}
                None if name == self.cluster && known.keys().any(|newer| number(newer) > number(&id)) => {
                    lines.push(format!("{id}:{}", key.expose()));
                }
                _ => return Err(NotRestorable::OtherCluster),
            }
        }
        own.encryption_key = Some(Secret::new(lines.join("\n")));
        Ok(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Images, MachineFacts};

    fn cluster(version: &str, text: &str) -> Cluster {
        let images = Images::of(version, |name| Ok::<_, ()>(name.into())).unwrap();
        Cluster::resolve(Config::parse(text).unwrap(), text, images, &MachineFacts::default()).unwrap()
    }

    #[test]
    fn backup_fits_other_nodes_and_the_next_version_but_not_other_ranges() {
        let origin = Origin::of(&cluster("v1.36.7", "controllers: 3"));
        let fits = |version, text| origin.check(&cluster(version, text)).is_ok();
        assert!(fits("v1.36.1", "name: other\nnetwork: { nodes: 10.9.0.0/24 }") && fits("v1.37.0", ""));
        assert!(!fits("v1.35.9", "") && !fits("v1.38.0", ""));
        assert!(!fits("v1.36.7", "network: { services: 10.9.0.0/16 }"));
    }

    #[test]
    fn replaced_encryption_key_returns_for_decryption_only() {
        let keys =
            |text: &str| KeyStore { encryption_key: Some(Secret::new(text.into())), ..KeyStore::default() };
        let origin = Origin::of(&cluster("v1.36.7", ""));
        let merge = |name, own| {
            Some(origin.merge_keys(&keys("old"), name, keys(own)).ok()?.encryption_key?.expose().to_owned())
        };
        assert_eq!(merge("renamed", "old").unwrap(), "old");
        for own in ["kayak-9:new", "kayak-9:new\nkayak-1:old"] {
            assert_eq!(merge("kayak", own).unwrap(), "kayak-9:new\nkayak-1:old");
        }
        assert_eq!((merge("kayak", "foreign"), merge("other", "kayak-9:foreign")), (None, None));
        assert!(origin.merge_keys(&keys("kayak-10:forged"), "kayak", keys("kayak-9:own")).is_err());
    }
}
