//! The files of a node: the configuration of its agent, containerd and kubelet.

mod units;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::base::format;
use crate::base::names::{ETCD, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER};
use crate::base::paths::{
    AGENT_KUBECONFIG, CA_FILE, CLUSTER_CONFIG, ETCD_MEMBERS_FILE, JOINED_CLUSTER, KUBELET_KUBECONFIG,
    KUBELET_PKI, MANIFEST_DIR, NODE_CONFIG, SECRETS_DIR,
};
use crate::base::ports::{
    API_PORT, CONTROLLER_MANAGER_PORT, ETCD_CLIENT_PORT, IMAGES_PORT, LOCAL_API_PORT, SCHEDULER_PORT,
};
use crate::cluster::{Cluster, Node, Role};
use crate::config::NetworkMode;
use crate::node::checkpoint::reserve::Reserve;
use crate::node::{Controller, EtcdClient, Frontend, NodeConfig, Packages, PodNetworkConfig, Signer};
use crate::object::to_yaml;
use crate::pki::{API_SERVER_NAME, Authority, KeyStore, MissingKey, agent_id};
use crate::render::component::{self, etcd};
use crate::render::shared_secrets::{self, PKI};
use crate::render::workload::static_pod;
use crate::render::{kubeconfig, promotion, registry};

/// The files of the agent's client certificate on a controller, below [`SECRETS_DIR`].
const AGENT: &str = "agent/client";

#[derive(Clone, PartialEq, Eq)]
pub enum Content {
    File(Vec<u8>),
    /// A symbolic link and its target.
    Link(String),
}

impl From<String> for Content {
    fn from(text: String) -> Self {
        Self::File(text.into_bytes())
    }
}

/// Whether a node renews a file itself, so that kayak writes it only once.
pub fn is_seed(node_path: &str) -> bool {
    node_path.starts_with(KUBELET_PKI)
}

/// Whether containerd, the kubelet or a part of the agent restarts when a file changes.
pub(crate) fn is_of_units(node_path: &str) -> bool {
    const DIRECTORIES: [&str; 2] = ["/etc/kubernetes/containerd/", "/etc/kubernetes/kubelet/"];
    [NODE_CONFIG, promotion::CONFIG_FILE, CA_FILE, registry::LOGINS].contains(&node_path)
        || DIRECTORIES.iter().any(|directory| node_path.starts_with(directory))
}

pub type Files = BTreeMap<String, Content>;

/// Renders all files of a node, by their absolute paths there.
pub fn files(cluster: &Cluster, node: &Node, keys: &KeyStore) -> Result<Files, MissingKey> {
    let mut files = settings(cluster, node)?;
    files.insert(CA_FILE.into(), keys.ca(Authority::Kubernetes)?.to_owned().into());
    files.extend(kubelet_identity(cluster, node, keys)?);
    files.extend(registry::files(cluster, keys)?.into_iter().map(|(path, text)| (path, text.into())));
    if let Some(candidate) = promotion::candidate(cluster, node) {
        // The agent writes its certificate and key to another file later.
        let id = format!("{}-kubelet", node.name);
        let identity = [candidate.agent_file.clone(), candidate.agent_file];
        let agent = kubeconfig::with_files(cluster, keys, &id, &identity)?;
        files.insert(AGENT_KUBECONFIG.into(), agent.into());
    }
    if cluster.joined.is_some() {
        files.insert(JOINED_CLUSTER.into(), format::write(cluster).unwrap_or_default().into());
    }
    if node.role == Role::Controller {
        files.extend(controller_files(cluster, node, keys)?);
    }
    Ok(files)
}

/// Renders the files of a node that depend on nothing but settings.
pub fn settings(cluster: &Cluster, node: &Node) -> Result<Files, MissingKey> {
    let units = units::config_files(cluster, node);
    let mut files: Files = units.into_iter().map(|(path, text)| (path.into(), text.into())).collect();
    files.insert(NODE_CONFIG.into(), node_config(cluster, node).into());
    if let Some(candidate) = promotion::candidate(cluster, node) {
        let acting = promotion::acting(node);
        files.insert(candidate.config_file, node_config(cluster, &acting).into());
        files.insert(candidate.member_file, promotion::member_manifest(cluster, &acting)?.into());
    }
    Ok(files)
}

/// The kubelet's kubeconfig and first certificates.
///
/// kayak issues them, so that the node does not wait for a signer that runs on itself. On a machine that joined,
/// which has no CA key, the kubelet requests its serving certificate. For rotation the current certificate has to be
/// a link.
fn kubelet_identity(cluster: &Cluster, node: &Node, keys: &KeyStore) -> Result<Files, MissingKey> {
    let id = format!("{}-kubelet", node.name);
    let current = format!("{KUBELET_PKI}/kubelet-client-current.pem");
    let kubeconfig = kubeconfig::with_files(cluster, keys, &id, &[current.clone(), current])?;
    let mut files = Files::from([(KUBELET_KUBECONFIG.into(), kubeconfig.into())]);
    let mut pairs = vec![("client", id.clone())];
    if cluster.joined.is_none() {
        pairs.push(("server", format!("{id}-serving")));
    }
    for (kind, id) in pairs {
        let pair = keys.pair(&id)?;
        let first = first_certificate(kind);
        let pem = format!("{}{}", pair.certificate, pair.key.expose());
        files.insert(format!("{KUBELET_PKI}/{first}"), pem.into());
        files.insert(format!("{KUBELET_PKI}/kubelet-{kind}-current.pem"), Content::Link(first));
    }
    Ok(files)
}

/// The name of the kubelet's certificate that kayak issued.
fn first_certificate(kind: &str) -> String {
    format!("kubelet-{kind}-first.pem")
}

fn controller_files(cluster: &Cluster, node: &Node, keys: &KeyStore) -> Result<Files, MissingKey> {
    let etcd = component::member(cluster, node, keys)?;
    let manifest = format!("{MANIFEST_DIR}/{ETCD}.yaml");
    let mut files = Files::from([
        (CLUSTER_CONFIG.into(), cluster.source.clone().into()),
        (ETCD_MEMBERS_FILE.into(), etcd::members_file(cluster).into()),
        (manifest, to_yaml(&static_pod(&etcd)).into()),
    ]);
    let agent = agent_id(node);
    let identity = ["crt", "key"].map(|kind| format!("{SECRETS_DIR}/{AGENT}.{kind}"));
    files.insert(AGENT_KUBECONFIG.into(), kubeconfig::with_files(cluster, keys, &agent, &identity)?.into());
    let own = etcd.secrets.into_iter().map(|(name, content)| (format!("{ETCD}/{name}"), content));
    let own = own.chain(keys.pair_files(AGENT, &agent)?);
    let secrets = shared_secrets::render(cluster, keys)?.into_iter().chain(own);
    files.extend(
        secrets.map(|(path, content)| (format!("{SECRETS_DIR}/{path}"), content.expose().to_owned().into())),
    );
    Ok(files)
}

fn node_config(cluster: &Cluster, node: &Node) -> String {
    // Structs of strings and numbers always serialize.
    format::write(&config(cluster, node)).unwrap_or_default()
}

fn config(cluster: &Cluster, node: &Node) -> NodeConfig {
    NodeConfig {
        cluster: cluster.name().into(),
        name: node.name.clone(),
        address: node.address,
        second_address: node.second_address,
        interface: cluster.interface(node),
        hosts: hosts(cluster, node),
        nameservers: cluster.nameservers.clone(),
        sysctls: sysctls(cluster),
        units: units::units(cluster, node),
        frontends: frontends(cluster, node),
        api_address: cluster.api_node_ip(),
        pod_network: cluster.pod_network().map(|network| PodNetworkConfig {
            provider: network.provider,
            pod_cidrs: cluster.config.network.pods.all().collect(),
            overhead: cluster.tunnel_overhead(),
            policies: cluster.enforces_policies(),
            kubeconfig: KUBELET_KUBECONFIG.into(),
        }),
        // A worker's agent uses the kubelet's identity, which the kubelet renews.
        kubeconfig: match node.role {
            Role::Worker => KUBELET_KUBECONFIG,
            Role::Controller => AGENT_KUBECONFIG,
        }
        .into(),
        controller: (node.role == Role::Controller).then(|| Controller {
            etcd: etcd_client(),
            vip: cluster.config.api.vip,
            label: cluster.config.controller_label.clone(),
            signer: signer(cluster),
            images: Some(node.at(IMAGES_PORT)),
            reserve: Some(Reserve {
                image: cluster.images.pause.clone(),
                max_pods: units::max_pods(cluster),
            }),
        }),
        candidate: promotion::candidate(cluster, node),
        joined: cluster.joined.is_some(),
        moved: cluster.joined.iter().flat_map(|joined| joined.moved.clone()).collect(),
        services: crate::node::services::Mode::of(&cluster.config.network),
        publishes_with_others: cluster.machines.len() > 1 && !cluster.config.network.publish.is_empty(),
        metrics: cluster.config.metrics.prometheus_namespace.is_some(),
        packages: cluster.settings(node).filter(|it| !it.packages.is_empty()).map(|settings| Packages {
            names: settings.packages.clone(),
            sources: settings.package_sources.clone(),
            env: registry::proxy(cluster),
        }),
    }
}

/// etcd's members resolve each other's names by the hosts file.
fn hosts(cluster: &Cluster, node: &Node) -> BTreeMap<String, IpAddr> {
    let named = cluster.all_controllers().chain([node]);
    named.map(|n| (n.name.clone(), n.address)).collect()
}

/// If nodes may be promoted, every controller signs certificates of new etcd members.
fn signer(cluster: &Cluster) -> Option<Signer> {
    let file = |kind: &str| format!("{SECRETS_DIR}/{PKI}/{}.{kind}", Authority::Etcd.id());
    cluster.promotes_nodes().then(|| Signer { certificate_file: file("crt"), key_file: file("key") })
}

fn etcd_client() -> EtcdClient {
    let file = |name: &str| format!("{SECRETS_DIR}/{ETCD}/{name}");
    EtcdClient {
        address: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), ETCD_CLIENT_PORT),
        ca_file: file("ca.crt"),
        certificate_file: file("health-client.crt"),
        key_file: file("health-client.key"),
    }
}

/// The agent's load balancers: the API's on every node, those of controller manager and scheduler on controllers.
fn frontends(cluster: &Cluster, node: &Node) -> Vec<Frontend> {
    let local = |port| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port);
    let frontend = |component: &str, port, path: &str, server_name: &str| Frontend {
        component: component.into(),
        own: Vec::new(),
        shared: Vec::new(),
        peers: BTreeMap::new(),
        port,
        ready_path: path.into(),
        server_name: server_name.into(),
        ca_file: CA_FILE.into(),
    };
    let others = cluster.all_controllers().filter(|other| other.name != node.name);
    let mut api = Frontend {
        shared: vec![local(LOCAL_API_PORT), SocketAddr::new(cluster.api_node_ip(), API_PORT)],
        peers: others.map(|other| (other.name.clone(), other.at(API_PORT))).collect(),
        ..frontend(KUBE_APISERVER, API_PORT, "/readyz", API_SERVER_NAME)
    };
    if node.role == Role::Worker {
        return vec![api];
    }
    api.own = node.addresses().map(|address| SocketAddr::new(address, API_PORT)).collect();
    // `kubectl port-forward` to a pod on the node's network connects to localhost.
    api.own.push(local(API_PORT));
    // All controllers listen at the virtual IP, and the one that holds it gets the connections.
    api.own.extend(cluster.config.api.vip.map(|vip| SocketAddr::new(vip, API_PORT)));
    // The API server's `componentstatuses` query these two on localhost.
    let elected = [(KUBE_CONTROLLER_MANAGER, CONTROLLER_MANAGER_PORT), (KUBE_SCHEDULER, SCHEDULER_PORT)];
    let elected = elected
        .map(|(name, port)| Frontend { own: vec![local(port)], ..frontend(name, port, "/healthz", name) });
    [api].into_iter().chain(elected).collect()
}

/// Kernel settings of a node with its own network. With `network.mode: host`, the driver changes the machine's
/// settings and restores them later.
fn sysctls(cluster: &Cluster) -> BTreeMap<String, String> {
    if cluster.config.network.mode == NetworkMode::Host {
        return BTreeMap::new();
    }
    let mut sysctls = vec![
        ("net.ipv4.ip_forward", "1"),
        // Packets to and from a Service can take different interfaces.
        ("net.ipv4.conf.all.rp_filter", "0"),
        ("net.ipv4.conf.default.rp_filter", "0"),
    ];
    if cluster.config.network.pods.ipv6().is_some() {
        sysctls.extend([
            ("net.ipv6.conf.all.forwarding", "1"),
            // The node has the same address on all pods' links. Duplicate address detection would delay each pod by a
            // second.
            ("net.ipv6.conf.default.accept_dad", "0"),
        ]);
    }
    sysctls.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
}
