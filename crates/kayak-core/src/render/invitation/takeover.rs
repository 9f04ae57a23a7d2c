//! A controller that joined administers the cluster, and takes it over when the first machine is lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::MachineSettings;
use crate::base::version::minor;
use crate::cluster::{Cluster, Images, MachineFacts, ResolveError};
use crate::config::{Config, ConfigError, Role};
use crate::object::to_yaml;
use crate::pki::KeyStore;

/// What a controller needs beside the keys to render the cluster's assets. It is among the
/// [shared secrets](crate::render::shared_secrets), so it has no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterCopy {
    /// The text of `cluster.yaml`.
    configuration: String,
    /// See [`NAMES`](crate::render::shared_secrets::NAMES).
    api_names: String,
    /// Those of Kubernetes and etcd, such as `v1.36.3`.
    versions: [String; 2],
    /// See [`KeyStore::s3_credentials`].
    pub s3_credentials: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error(
        "the cluster's configuration is not valid for this version of kayak: install the cluster's version"
    )]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error(
        "the cluster has {program} {cluster}, and this kayak has {own}: install the cluster's version of kayak"
    )]
    Version { program: &'static str, cluster: String, own: String },
}

impl ClusterCopy {
    pub(crate) fn of(cluster: &Cluster, keys: &KeyStore, api_names: String) -> Self {
        Self {
            configuration: cluster.source.clone(),
            api_names,
            versions: versions(&cluster.images),
            s3_credentials: keys.s3_credentials.as_ref().map(|secret| secret.expose().to_owned()),
        }
    }

    /// Returns the value of the setting `kubernetes`.
    pub fn kubernetes(&self) -> Result<Option<String>, CopyError> {
        Ok(Config::parse(&self.configuration)?.kubernetes)
    }

    /// Refuses images with which a takeover would also be an upgrade to another minor version, or a downgrade.
    pub fn check_version(&self, images: &Images) -> Result<(), CopyError> {
        let patch = |version: &str| version.rsplit('.').next()?.parse::<u32>().ok();
        for ((program, cluster), own) in
            ["Kubernetes", "etcd"].into_iter().zip(&self.versions).zip(versions(images))
        {
            if minor(&own) != minor(cluster) || patch(&own) < patch(cluster) {
                return Err(CopyError::Version { program, cluster: cluster.clone(), own });
            }
        }
        Ok(())
    }

    /// Returns the cluster with the node of a machine that joined as its only configured one, with that machine's own settings.
    pub fn on(&self, joined: &Cluster, images: Images) -> Result<Cluster, CopyError> {
        let (original, mut own) = (Config::parse(&self.configuration)?, joined.config.clone());
        let mut config = Config { machines: Vec::new(), controllers: 1, workers: 0, ..original.clone() };
        MachineSettings::take(&mut own).write_into(&mut config);
        config.nodes.iter_mut().for_each(|settings| settings.name = Role::Controller.node_name(0));
        config.nodes.extend(original.nodes.iter().filter(|settings| settings.is_of_joined()).cloned());
        (config.name, config.network.interface) = (own.name, own.network.interface);
        let source = if config == original { self.configuration.clone() } else { text(&config) };
        let addresses = joined.nodes.iter().flat_map(|node| node.addresses().map(Into::into)).collect();
        let machine = MachineFacts {
            nameservers: joined.nameservers.clone(),
            interfaces: config.network.interface.clone().map(|name| (name, addresses)).into_iter().collect(),
            ca_bundle: joined.ca_bundle.clone(),
            placements: Vec::new(),
        };
        let name = joined.nodes.first().map(|node| node.name.as_str()).unwrap_or_default();
        Ok(Cluster::resolve(config, &source, images, &machine)?.with_first_node(name))
    }
}

fn versions(images: &Images) -> [String; 2] {
    let etcd = images.etcd.split('@').next().and_then(|tag| tag.rsplit(':').next());
    [images.kubernetes_version.clone(), etcd.unwrap_or_default().to_owned()]
}

/// Writes the settings that differ from their defaults.
fn text(config: &Config) -> String {
    fn without(value: Value, default: &Value) -> Value {
        let Value::Object(fields) = value else { return value };
        let own = fields.into_iter().filter(|(name, value)| default.get(name) != Some(value));
        own.map(|(name, value)| (name.clone(), without(value, &default[&name]))).collect()
    }
    // Configurations always serialize.
    let [config, default] =
        [config, &Config::default()].map(|it| serde_json::to_value(it).unwrap_or_default());
    to_yaml(&without(config, &default))
}

/// Returns the controllers of other machines that manage the cluster instead of this one, which has the `own` nodes.
///
/// `inviting` are the controllers in the cluster's [`Invitation`](super::Invitation). They manage the cluster as long as they are
/// `listed` in the ConfigMap `kayak-controllers`.
pub fn managers(own: &[String], inviting: &[&str], listed: &BTreeMap<String, String>) -> Vec<String> {
    let is_own = own.iter().any(|node| inviting.contains(&node.as_str()));
    listed.keys().filter(|name| !is_own && inviting.contains(&name.as_str())).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::joining;
    use super::super::{Invitation, JoiningNode};
    use super::*;
    use crate::cluster::tests::resolve;

    const FIRST: &str = "join: true # a comment\nnetwork: { mode: host, interface: tun0 }\npodSecurity: baseline\n\
                         kubelet: { env: { GOGC: 50 } }\nnodes: [{ name: controller-0, devices: [/dev/dri] }]";

    fn taken_over(first: &Cluster) -> Cluster {
        let settings =
            MachineSettings::of(Config::parse("nodes: [{ name: controller-0, memory: 2Gi }]").unwrap());
        let joining = JoiningNode { may_control: true, settings: settings.unwrap(), ..joining() };
        let invitation = Invitation::of(first);
        let config = serde_json::to_string(&invitation.configure(&joining)).unwrap();
        let joined = invitation.join(resolve(&config).unwrap(), &joining);
        ClusterCopy::of(first, &KeyStore::default(), String::new()).on(&joined, first.images.clone()).unwrap()
    }

    #[test]
    fn successor_has_the_clusters_settings_and_those_of_its_machine() {
        let cluster = taken_over(&resolve(FIRST).unwrap());
        let [node] = cluster.nodes.as_slice() else { panic!("{:?}", cluster.nodes) };
        assert_eq!(
            (node.name.as_str(), node.role, node.address),
            ("attic", Role::Controller, [192, 0, 2, 2].into())
        );
        let settings = cluster.settings(node).unwrap();
        assert!(cluster.joined.is_none() && settings.memory.is_some() && settings.devices.is_empty());
        assert!(
            ["baseline", "GOGC", "eth0"].iter().all(|word| cluster.source.contains(word)),
            "{}",
            cluster.source
        );
        assert!(!cluster.source.contains("pods"), "defaults are left out: {}", cluster.source);
        let again = resolve(&cluster.source).unwrap().with_first_node("attic");
        assert_eq!((again.config, again.nodes), (cluster.config, cluster.nodes), "the next `up`");
    }

    #[test]
    fn only_one_machine_manages_the_cluster() {
        let (first, successor) = (["controller-0".to_owned()], ["attic".to_owned()]);
        let (former, new) = (["controller-0"], ["attic"]);
        let listed = |names: &[&str]| names.iter().map(|name| ((*name).into(), String::new())).collect();
        let (both, left) = (listed(&["attic", "controller-0"]), listed(&["attic"]));
        assert!(managers(&first, &former, &both).is_empty());
        assert_eq!(managers(&successor, &former, &both), former);
        assert!(managers(&successor, &former, &left).is_empty(), "the first one was removed");
        assert_eq!(managers(&first, &new, &left), new, "it has come back");
    }

    #[test]
    fn takeover_changes_no_minor_version_and_does_not_downgrade() {
        let mut cluster = resolve(FIRST).unwrap();
        cluster.images.kubernetes_version = "v1.36.7".into();
        cluster.images.etcd = "kayak.local/etcd:v3.6.9@sha256:a".into();
        let copy = ClusterCopy::of(&cluster, &KeyStore::default(), String::new());
        let fits = |version: &str| {
            copy.check_version(&Images { kubernetes_version: version.into(), ..cluster.images.clone() })
                .is_ok()
        };
        assert_eq!(["v1.36.7", "v1.36.10", "v1.36.6", "v1.37.9"].map(fits), [true, true, false, false]);
        assert!(
            copy.check_version(&Images { etcd: "kayak.local/etcd:v3.6.8".into(), ..cluster.images }).is_err()
        );
    }
}
