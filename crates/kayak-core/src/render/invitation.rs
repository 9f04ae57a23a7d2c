//! What a cluster offers to machines that join it, and the node that such a machine makes of the offer.

mod machine_settings;
mod takeover;

pub use machine_settings::{ForeignSettings, MachineSettings};
pub use takeover::{ClusterCopy, CopyError, managers};

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::base::names::{
    CONTROLLERS_CONFIG_MAP, INVITATION_CONFIG_MAP, INVITATION_KEY, JOINED_CONFIG_MAP, JOINING_GROUP,
};
use crate::cluster::{Cluster, Joined, Moved, Node, Role};
use crate::config::{
    Api, Components, Config, Environment, Kubelet, NetworkMode, Overrides, StorageSettings, Taint,
};
use crate::object::{Object, ObjectId, cluster_role_binding, config_map, group, object, role_with_binding};
use crate::pki::MissingKey;
use crate::render::reserved::Reserved;
use crate::render::{admission, node_files};

/// How many seconds a joining machine waits for its certificate. Agents ignore older requests.
pub const CERTIFICATE_WITHIN: u32 = 60;
/// The duration of a kubelet's lease. A node with a younger one counts as running.
pub const LEASE_SECONDS: i64 = 40;

/// What a joining machine needs to know of the cluster. It contains no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Invitation {
    /// The settings that concern all nodes.
    pub config: Config,
    pub controllers: Vec<Node>,
    /// The image of all etcd members. Format 1 does not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd: Option<String>,
}

/// The options of `kayak join`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoiningNode {
    /// The cluster's name on this machine.
    pub cluster: String,
    /// The node's name.
    pub node: String,
    pub interface: String,
    /// `key=value` each.
    pub labels: Vec<String>,
    pub taints: Vec<Taint>,
    pub may_control: bool,
    pub settings: MachineSettings,
}

impl Invitation {
    /// Leaves out environment variables, which may contain a proxy's password.
    pub fn of(cluster: &Cluster) -> Self {
        let source = &cluster.config;
        let mut network = source.network.clone();
        (network.interface, network.nameservers) = (None, None);
        let kubelet = Kubelet {
            extra_args: source.kubelet.extra_args.clone(),
            config: source.kubelet.config.clone(),
            ..Kubelet::default()
        };
        let etcd = Overrides { env: Environment::new(), ..source.components.etcd.clone() };
        let config = Config {
            name: source.name.clone(),
            profile: source.profile,
            kubernetes: source.kubernetes.clone(),
            join: true,
            controller_label: source.controller_label.clone(),
            network,
            api: Api { vip: source.api.vip, ..Api::default() },
            components: Components { etcd, ..Components::default() },
            kubelet,
            metrics: source.metrics.clone(),
            storage: StorageSettings { path: None, ..source.storage },
            ..Config::default()
        };
        let controllers = cluster.controllers().cloned().collect();
        Self { config, controllers, etcd: Some(cluster.images.etcd.clone()) }
    }

    /// Adds the controllers in the data of the ConfigMap `kayak-controllers`: the configured ones may be off.
    pub fn add_controllers(&mut self, listed: &BTreeMap<String, String>) {
        for (name, frontend) in listed {
            let Ok(frontend) = frontend.parse::<SocketAddr>() else { continue };
            if self.controllers.iter().all(|node| node.name != *name) {
                self.controllers.push(Node::controller_at(name, frontend.ip()));
            }
        }
    }

    /// The configuration of the joining machine.
    pub fn configure(&self, joining: &JoiningNode) -> Config {
        let mut config = self.config.clone();
        config.name.clone_from(&joining.cluster);
        config.network.mode = NetworkMode::Host;
        config.network.interface = Some(joining.interface.clone());
        // Workers never hold the virtual IP.
        config.api.vip = config.api.vip.filter(|_| joining.may_control);
        joining.settings.write_into(&mut config);
        config
    }

    /// Gives a machine that joined the cluster's current settings. Those of the machine stay, and the version of Kubernetes,
    /// whose images it has.
    #[must_use]
    pub fn update(&self, cluster: &Cluster) -> Cluster {
        let (Some(joined), Some(node)) = (&cluster.joined, cluster.nodes.first()) else {
            return cluster.clone();
        };
        let mut own = cluster.config.clone();
        let joining = JoiningNode {
            cluster: own.name.clone(),
            node: node.name.clone(),
            interface: own.network.interface.clone().unwrap_or_default(),
            labels: joined.labels.clone(),
            taints: joined.taints.clone(),
            may_control: joined.may_control,
            settings: MachineSettings::take(&mut own),
        };
        let config = Config { kubernetes: own.kubernetes, ..self.configure(&joining) };
        let source = serde_json::to_string_pretty(&config).unwrap_or_default();
        let mut joined = Joined { controllers: self.controllers.clone(), ..joined.clone() };
        for node in &mut joined.controllers {
            node.address = Moved::correct(&joined.moved, &node.name, node.address);
        }
        Cluster { config, source, joined: Some(joined), ..cluster.clone() }
    }

    /// Renders the files of a joined machine's node that change with the cluster's settings.
    pub fn files(&self, cluster: &Cluster) -> Result<node_files::Files, MissingKey> {
        let updated = self.update_with_etcd(cluster);
        // A machine that takes the cluster over writes the files of its node itself.
        let node = updated.nodes.first().filter(|own| self.controllers.iter().all(|it| it.name != own.name));
        node.map_or(Ok(node_files::Files::new()), |node| node_files::settings(&updated, node))
    }

    /// As [`Self::update`], also with the cluster's image of etcd, which the machine's bundle may not have.
    #[must_use]
    pub fn update_with_etcd(&self, cluster: &Cluster) -> Cluster {
        let mut updated = self.update(cluster);
        updated.images.etcd = self.etcd.clone().unwrap_or(updated.images.etcd);
        updated
    }

    /// The reserved names and addresses that a joining machine can check itself. The controllers' agents check all of
    /// them.
    pub fn reserved(&self, cluster: &Cluster) -> Reserved {
        let (config, nodes) = (self.config.clone(), self.controllers.clone());
        Reserved::of(&Cluster { config, nodes, joined: None, ..cluster.clone() })
    }

    /// Turns a configuration resolved on this machine into the joined cluster.
    pub fn join(&self, cluster: Cluster, joining: &JoiningNode) -> Cluster {
        let cluster = cluster.with_first_node(&joining.node);
        let nodes = cluster.nodes.into_iter().next().map(|node| Node { role: Role::Worker, ..node });
        let joined = Joined {
            controllers: self.controllers.clone(),
            labels: joining.labels.clone(),
            taints: joining.taints.clone(),
            may_control: joining.may_control,
            moved: Vec::new(),
        };
        Cluster { nodes: nodes.into_iter().collect(), joined: Some(joined), ..cluster }
    }
}

/// The ConfigMap with the [`Invitation`].
pub fn invitation_id() -> ObjectId {
    ObjectId::in_system("v1", "ConfigMap", INVITATION_CONFIG_MAP)
}

/// The invitation, and the rights of bootstrap tokens. Empty if no machine may join.
pub(crate) fn objects(cluster: &Cluster) -> Vec<Object> {
    if !cluster.config.join {
        return Vec::new();
    }
    let invitation = serde_json::to_string(&Invitation::of(cluster)).unwrap_or_default();
    let holders = group(JOINING_GROUP);
    let invitation = config_map(INVITATION_CONFIG_MAP, &json!({ INVITATION_KEY: invitation }));
    // Controllers' agents own the data.
    let records = object(json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": JOINED_CONFIG_MAP, "namespace": "kube-system" },
    }));
    let request_certificates = cluster_role_binding("kayak:joining", "system:node-bootstrapper", &holders);
    let read_invitation = role_with_binding(
        "kube-system",
        "kayak:joining",
        &holders,
        &json!([
            { "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [INVITATION_CONFIG_MAP, CONTROLLERS_CONFIG_MAP], "verbs": ["get"] },
        ]),
    );
    // To check whether a node's name is in use. `list` is not needed.
    let read_leases = role_with_binding(
        "kube-node-lease",
        "kayak:joining",
        &holders,
        &json!([{ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get"] }]),
    );
    let objects = [invitation, records, request_certificates].into_iter();
    objects.chain(read_invitation).chain(read_leases).chain(admission::joined(cluster)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;
    use crate::render::promotion;

    const HOME: &str = "join: true\nnetwork: { mode: host, interface: tun0, egress: false, pods: 10.9.0.0/16 }\n\
                        kubelet: { env: { HTTPS_PROXY: 'http://me:secret@proxy' }, config: { maxPods: 50 } }";

    pub(super) fn joining() -> JoiningNode {
        JoiningNode {
            cluster: "there".into(),
            node: "attic".into(),
            interface: "eth0".into(),
            labels: vec!["disk=big".into()],
            taints: Vec::new(),
            may_control: false,
            settings: MachineSettings::default(),
        }
    }

    #[test]
    fn invitation_has_the_settings_of_all_nodes_and_no_secret() {
        let invitation = Invitation::of(&resolve(HOME).unwrap());
        let text = serde_json::to_string(&invitation).unwrap();
        assert!(
            text.contains("10.9.0.0/16") && text.contains("maxPods") && text.contains("10.8.0.1"),
            "{text}"
        );
        assert!(!text.contains("secret") && !text.contains("tun0"), "{text}");
        assert_eq!(serde_json::from_str::<Invitation>(&text).unwrap(), invitation);
    }

    #[test]
    fn joining_machine_has_one_node_at_its_own_address() {
        let invitation = Invitation::of(&resolve(HOME).unwrap());
        let config = invitation.configure(&joining()).validated().unwrap();
        let there = invitation.join(resolve(&serde_json::to_string(&config).unwrap()).unwrap(), &joining());
        let [node] = there.nodes.as_slice() else { panic!("{:?}", there.nodes) };
        assert_eq!((node.name.as_str(), node.role), ("attic", Role::Worker));
        assert_eq!(node.address.to_string(), "192.0.2.2");
        assert_eq!(there.host_network().unwrap().address, node.address);
        assert_eq!(there.api_url(), "https://10.8.0.1:6443");
        assert_eq!(there.controllers().count(), 0, "it manages no controller");
    }

    #[test]
    fn joined_machine_follows_the_clusters_settings_and_keeps_its_own() {
        let own = "nodes: [{ name: controller-0, memory: 2Gi }]";
        let settings = MachineSettings::of(Config::parse(own).unwrap()).unwrap();
        let joining = JoiningNode { may_control: true, settings, ..joining() };
        let invitation = Invitation::of(&resolve(HOME).unwrap());
        let config = invitation.configure(&joining).validated().unwrap();
        let there = invitation.join(resolve(&serde_json::to_string(&config).unwrap()).unwrap(), &joining);
        assert_eq!(invitation.update(&there).config, there.config);

        let changed = format!(
            "{}\ncomponents: {{ etcd: {{ extraArgs: {{ max-wals: 3 }} }} }}",
            HOME.replace("50", "60")
        );
        let changed = Invitation::of(&resolve(&changed).unwrap());
        let (old, new) = (invitation.files(&there).unwrap(), changed.files(&there).unwrap());
        let differ: Vec<_> = old.keys().filter(|path| old[*path] != new[*path]).collect();
        assert_eq!(
            differ,
            [
                "/etc/kubernetes/kayak/controller/etcd.yaml",
                "/etc/kubernetes/kayak/controller/node.json",
                "/etc/kubernetes/kubelet/config.yaml"
            ]
        );
        assert_eq!(changed.update(&there).config.nodes, there.config.nodes);

        let upgraded = Invitation { etcd: Some("kayak.local/etcd:v9".into()), ..invitation };
        let manifest = upgraded.files(&there).unwrap().remove(promotion::MEMBER_FILE);
        assert!(
            matches!(manifest, Some(node_files::Content::File(it)) if String::from_utf8_lossy(&it).contains("etcd:v9"))
        );
    }

    #[test]
    fn machines_join_only_if_the_configuration_allows_it() {
        assert!(objects(&resolve("").unwrap()).is_empty());
        assert!(!objects(&resolve(HOME).unwrap()).is_empty());
    }
}
