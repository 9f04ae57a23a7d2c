//! A cluster with its assets, driver and API client.

pub(crate) mod agents;
pub mod disks;
pub(crate) mod failure;
pub mod members;
pub mod policies;
pub(crate) mod query;
pub mod recover;
pub mod stored;
pub mod tokens;
pub mod volumes;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use camino::Utf8PathBuf;
use futures::Stream;
use ipnet::IpNet;
use kayak_core::base::chain::chain;
use kayak_core::base::names::ETCD;
use kayak_core::base::paths::{BACKUP_DIR, BINARY, LOG_DIR};
use kayak_core::cluster::{Cluster, NODE_CA_BUNDLE, Node, Role};
use kayak_core::config::{NetworkMode, NodeSettings};
use kayak_core::node::FRONTEND_HOLDS;
use kayak_core::node::pods::{PodRow, State};
use kayak_core::object::Object;
use kayak_core::plan::Check;
use kayak_core::render::assets::{Assets, AssetsError};
use kayak_system::pace::timeout;

use crate::api::programs::OWN_DIGEST;
use crate::api::{self, ApiError};
use crate::cluster::agents::{Agents, Reported};
use crate::driver::{ClusterSpec, Driver, Mount, NodeId, NodeNetwork, NodeSpec, cluster_spec};

/// The timeout of `/readyz`: the agent's load balancer holds the request while no API server is ready.
const READYZ_TIMEOUT: Duration = FRONTEND_HOLDS.saturating_add(Duration::from_secs(2));
/// How many log lines of a container are evidence.
const EVIDENCE_LINES: usize = 8;
/// How many containers are evidence: an error must fit on a screen.
const EVIDENCE_CONTAINERS: usize = 3;

pub struct ClusterHandle {
    /// The desired state.
    pub assets: Assets,
    pub driver: Arc<dyn Driver>,
    /// The configured workers that their label has made controllers. They have that role in `assets.cluster`, so that plans
    /// and checks treat them as such; their files stay those of workers.
    pub promoted: BTreeSet<String>,
    client: kube::Client,
    /// Whether `client` was given, and not made from the assets.
    has_given_client: bool,
    agents: Agents,
    objects: OnceLock<Vec<Object>>,
}

impl ClusterHandle {
    /// Chooses a controller whose API answers; see [`api::client`].
    pub async fn new(assets: Assets, driver: Arc<dyn Driver>) -> Result<Self, ApiError> {
        let client = api::client(&assets.kubeconfig()).await?;
        let mut handle = Self { has_given_client: false, ..Self::with_client(assets, driver, client) };
        let cluster = &mut handle.assets.cluster;
        if cluster.joined.is_none() && cluster.has_workers() {
            // The agents list a demoted node until the plan has removed it.
            let controllers = &members::names(cluster, handle.driver.as_ref()).await - &cluster.demoted();
            for node in cluster
                .nodes
                .iter_mut()
                .filter(|it| it.role == Role::Worker && controllers.contains(&it.name))
            {
                node.role = Role::Controller;
                handle.promoted.insert(node.name.clone());
            }
        }
        Ok(handle)
    }

    pub fn with_client(assets: Assets, driver: Arc<dyn Driver>, client: kube::Client) -> Self {
        Self {
            assets,
            driver,
            client,
            has_given_client: true,
            promoted: BTreeSet::new(),
            agents: Agents::default(),
            objects: OnceLock::new(),
        }
    }

    /// The desired objects in the order of applying. They are parsed once, which takes some milliseconds.
    pub fn objects(&self) -> Result<&[Object], AssetsError> {
        if let Some(objects) = self.objects.get() {
            return Ok(objects);
        }
        let objects = self.assets.objects()?;
        Ok(self.objects.get_or_init(|| objects))
    }

    pub fn client(&self) -> &kube::Client {
        &self.client
    }

    /// Chooses a controller again, since the one of [`Self::client`] may have stopped. See [`api::client`] for `retries`.
    pub(crate) async fn reconnect(&self, retries: bool) -> Result<kube::Client, ApiError> {
        if self.has_given_client {
            return Ok(self.client.clone());
        }
        api::client_with_retries(&self.assets.kubeconfig(), retries).await
    }

    pub fn node_id(&self, node: &str) -> NodeId {
        NodeId::new(self.assets.cluster.name(), node)
    }

    /// Whether the configuration lists the node as a controller. Promoted workers and nodes that joined are not listed so.
    pub fn is_configured_controller(&self, node: &str) -> bool {
        self.assets.cluster.controllers().any(|it| it.name == node) && !self.promoted.contains(node)
    }

    pub fn cluster_spec(&self) -> ClusterSpec {
        cluster_spec(&self.assets.cluster)
    }

    pub fn node_spec(&self, node: &Node) -> NodeSpec {
        let cluster = &self.assets.cluster;
        let settings = cluster.settings(node);
        let memory = settings.and_then(|settings| settings.memory.as_ref());
        // A worker must not read or replace backups before it is promoted, and a promotion does not restart it.
        let is_configured = self.is_configured_controller(&node.name);
        // A lost disk for backups must not keep the cluster from starting.
        let backups = cluster
            .config
            .backup
            .directory
            .clone()
            .filter(|path| is_configured && (!cluster.machines.is_empty() || path.is_dir()));
        let network = match cluster.config.network.mode {
            NetworkMode::Host => NodeNetwork::Host,
            NetworkMode::Bridge => bridged(cluster, node),
        };
        NodeSpec {
            agent_format: kayak_core::base::format::AGENT,
            agent_digest: OWN_DIGEST.clone(),
            id: self.node_id(&node.name),
            image: cluster.images.node.clone(),
            network,
            memory_limit: memory.and_then(|memory| u64::try_from(memory.units()).ok()),
            mounts: settings
                .map(mounts)
                .unwrap_or_default()
                .into_iter()
                .chain(cluster.ca_bundle.as_ref().map(trusted))
                .chain(backups.map(|host| Mount { host, node: BACKUP_DIR.into(), writable: true }))
                .collect(),
            storage: cluster.config.storage.path.clone(),
            publishes: cluster.can_be_controller(node) && !cluster.config.network.publish.is_empty(),
            command: NodeSpec::init(),
        }
    }

    /// Asks the API whether it is ready, through the endpoint that clients use.
    pub async fn readyz(&self) -> Result<(), String> {
        let answer = timeout(READYZ_TIMEOUT, api::ready(&self.client)).await;
        answer.unwrap_or_else(|_| Err("no API server answers".into()))
    }

    /// Returns the status of a node's agent, now and at every change.
    pub(crate) fn agent(&self, node: &str) -> impl Stream<Item = Reported> + use<> {
        self.agents.of(&self.driver, self.node_id(node))
    }

    /// Makes the next checks ask a node's agent again. Call it after a change that restarts something there.
    pub(crate) fn forget(&self, node: &str) {
        self.agents.forget(&self.node_id(node));
    }

    /// Returns the last log lines of unhealthy containers. They come from the container runtime, since the API may be the
    /// unhealthy part.
    pub(crate) async fn evidence(&self, check: &Check) -> Vec<String> {
        let etcd = ETCD.to_owned();
        let first = || self.assets.cluster.nodes.first().map(|n| n.name.clone());
        let (node, component) = match check {
            Check::UnitsReady(node)
            | Check::TemporaryServes(node)
            | Check::TemporaryGone(node)
            | Check::CheckpointsIdle(node)
            | Check::Registered(node)
            | Check::PodsRestarted(node)
            | Check::NodeReady(node) => (Some(node.clone()), None),
            Check::Member(node) | Check::MemberUpdated(node) => (Some(node.clone()), Some(&etcd)),
            Check::SelfHostedInstance { node, component } => (Some(node.clone()), Some(component)),
            Check::RolledOut(id) => (first(), Some(&id.name)),
            Check::Answers(component) => (first(), Some(component)),
            // The node may be on another machine.
            Check::NodeUpdated(_) => (None, None),
            Check::ApiServes | Check::Absent(_) => (first(), None),
        };
        let Some(node) = node else { return Vec::new() };
        if let Check::RolledOut(id) = check
            && let Some(cause) = failure::cause(self, id).await
        {
            return vec![cause];
        }
        match self.unhealthy(&node, component).await {
            Ok(lines) if lines.is_empty() => self.console(&node).await,
            Ok(lines) => lines,
            Err(error) => {
                let mut lines = vec![format!("failed to list the containers of `{node}`: {error}")];
                lines.extend(self.console(&node).await);
                lines
            }
        }
    }

    /// Lists a node's pods and containers from its container runtime, with the last lines of each log.
    pub(crate) async fn pods(&self, node: &str, tail: usize) -> Result<Vec<PodRow>, String> {
        let tail = format!("--tail={tail}");
        let command = [BINARY, "pods", "--output=json", &tail].map(str::to_owned);
        let output = self.driver.output(&self.node_id(node), &command).await.map_err(|e| chain(&e))?;
        if output.code != 0 {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }
        serde_json::from_slice(&output.stdout).map_err(|e| e.to_string())
    }

    async fn unhealthy(&self, node: &str, component: Option<&String>) -> Result<Vec<String>, String> {
        let pods = self.pods(node, EVIDENCE_LINES).await?;
        let all = pods.iter().flat_map(|pod| pod.containers.iter().map(move |container| (pod, container)));
        let chosen = all.filter(|(_, container)| match component {
            Some(component) => container.name == *component,
            None => container.is_unhealthy(),
        });
        let mut chosen: Vec<_> = chosen.collect();
        // Others were restarted, but run now.
        chosen.sort_by_key(|(_, container)| container.state == State::Running);
        let mut lines = Vec::new();
        for (pod, container) in chosen.into_iter().take(EVIDENCE_CONTAINERS) {
            lines.push(format!("{}/{} ({}) logged last:", pod.name, container.name, container.state));
            lines.extend(container.log.iter().map(|line| format!("  {line}")));
        }
        Ok(lines)
    }

    /// Returns the last log lines of agent and init, for nodes without a container runtime.
    async fn console(&self, node: &str) -> Vec<String> {
        let id = self.node_id(node);
        let tail = ["tail".to_owned(), format!("--lines={EVIDENCE_LINES}"), format!("{LOG_DIR}/agent.log")];
        let agent = self.driver.output(&id, &tail).await.map(|output| output.stdout);
        let agent = agent.map_or_else(|e| chain(&e), |stdout| String::from_utf8_lossy(&stdout).into_owned());
        let init = self.driver.console(&id).await.unwrap_or_else(|e| chain(&e));
        agent.lines().chain(init.lines()).map(str::to_owned).collect()
    }
}

fn bridged(cluster: &Cluster, node: &Node) -> NodeNetwork {
    let with_length = |(address, (range, gateway)): (IpAddr, (IpNet, IpAddr))| {
        (IpNet::new_assert(address, range.prefix_len()), gateway)
    };
    let (first, second) = cluster.gateways(cluster.machine_of(&node.name));
    let (address, gateway) = with_length((node.address, first));
    let second = node.second_address.zip(second).map(with_length);
    NodeNetwork::Bridge { address, gateway, second }
}

/// Mounts the machine's CAs over those of the node.
fn trusted(bundle: &Utf8PathBuf) -> Mount {
    Mount { host: bundle.clone(), node: NODE_CA_BUNDLE.into(), writable: false }
}

/// Returns the configured mounts. Devices are mounts, too: a node may use every device that it sees.
fn mounts(settings: &NodeSettings) -> Vec<Mount> {
    let mount = |host: &Utf8PathBuf, node: &Utf8PathBuf, writable| Mount {
        host: host.clone(),
        node: node.clone(),
        writable,
    };
    let devices = settings.devices.iter().map(|path| mount(path, path, true));
    settings.mounts.iter().map(|m| mount(&m.host, m.node(), m.writable)).chain(devices).collect()
}
