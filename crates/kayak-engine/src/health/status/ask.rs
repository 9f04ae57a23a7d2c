//! Queries the driver, all nodes and the API in parallel, each with a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use futures::{StreamExt as _, stream};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::BINARY;
use kayak_core::cluster::Cluster;
use kayak_core::node::Status;
use kayak_core::node::pods::PodRow;
use kayak_core::object::{Object, ObjectId};
use kayak_core::plan::look::Look;
use kayak_core::plan::{ContainerState, Edit, Fact};
use serde_json::Value;

use super::certificates::{self, Certificates};
use super::leases::{self, Renewals};
use super::network;
use super::problems::{self, Evidence};
use super::workloads::{self, Workloads};
use crate::api;
use crate::cluster::ClusterHandle;
use crate::cluster::disks::{self, DiskReport};
use crate::cluster::query::{TIMEOUT, within};
use crate::driver::{Driver, NetworkReport, NodeId};

const STATE_TIMEOUT: Duration = Duration::from_secs(1);
const PARALLEL_NODES: usize = 32;

#[derive(Debug, Clone)]
pub(super) struct Answers {
    pub(super) nodes: BTreeMap<String, NodeAnswer>,
    /// Read this through [`Self::api`]: the answer is stale if no node runs.
    pub(super) api: ApiAnswer,
    pub(super) network: Fact<NetworkReport>,
    pub(super) certificates: Certificates,
    pub(super) disks: Vec<DiskReport>,
    pub(super) seconds: f64,
}

#[derive(Debug, Clone)]
pub(super) struct NodeAnswer {
    pub(super) state: Fact<ContainerState>,
    /// The output of `kayak look` inside the node.
    pub(super) look: Fact<Look>,
}

#[derive(Debug, Clone)]
pub(super) struct ApiAnswer {
    pub(super) ready: Fact<()>,
    /// Node objects by name.
    pub(super) nodes: Fact<BTreeMap<String, Value>>,
    /// DaemonSets and Deployments of `kube-system` by kind and name.
    pub(super) workloads: Fact<Workloads>,
    /// Edits by users, only for workloads that do not run as they should.
    pub(super) edits: BTreeMap<ObjectId, Fact<Vec<Edit>>>,
    /// The pods of all namespaces; on a machine that joined, those of its node.
    pub(super) pods: Fact<Vec<Value>>,
    /// Leases of elected components that nobody renews.
    pub(super) leases: Renewals,
    pub(super) evidence: Evidence,
}

impl Answers {
    pub(super) fn any_node_runs(&self) -> bool {
        self.nodes.values().any(|node| node.state == Fact::Known(ContainerState::Running))
    }

    /// Returns an error if no node runs: another host might answer at the API's address then.
    pub(super) fn api(&self) -> Result<&ApiAnswer, String> {
        if self.any_node_runs() { Ok(&self.api) } else { Err("no node runs".into()) }
    }

    pub(super) fn look(&self, node: &str) -> Result<&Look, String> {
        self.nodes.get(node).ok_or("the node was not queried")?.look.known()
    }

    pub(super) fn agent(&self, node: &str) -> Result<&Status, String> {
        self.look(node)?.agent.known()
    }

    /// Returns the pods that the node's container runtime lists.
    pub(super) fn pods(&self, node: &str) -> Result<&Vec<PodRow>, String> {
        self.look(node)?.pods.known()
    }
}

impl ApiAnswer {
    fn unknown(reason: &str) -> Self {
        Self {
            ready: Fact::Unknown(reason.into()),
            nodes: Fact::Unknown(reason.into()),
            workloads: Fact::Unknown(reason.into()),
            edits: BTreeMap::new(),
            pods: Fact::Unknown(reason.into()),
            leases: Renewals::new(),
            evidence: Evidence::default(),
        }
    }
}

pub(super) async fn all(cluster: &ClusterHandle, objects: &[Object]) -> Answers {
    let nodes = &cluster.assets.cluster.nodes;
    let states: Vec<_> = stream::iter(nodes)
        .map(|node| state(&cluster.driver, cluster.node_id(&node.name)))
        .buffered(PARALLEL_NODES)
        .collect()
        .await;
    let runs = states.contains(&Fact::Known(ContainerState::Running));
    let looks = stream::iter(nodes.iter().zip(states)).map(|(node, state)| async move {
        let look = look(&cluster.driver, cluster.node_id(&node.name), &state).await;
        (node.name.clone(), NodeAnswer { state, look })
    });
    let api = async {
        if runs {
            api(cluster.client(), joined(&cluster.assets.cluster), objects).await
        } else {
            ApiAnswer::unknown("no node runs")
        }
    };
    let network = network::ask(&cluster.driver, cluster.assets.cluster.name());
    let disks = disks::of_cluster(cluster.driver.as_ref(), &cluster.assets.cluster);
    let (nodes, api, network, certificates, disks) = tokio::join!(
        looks.buffered(PARALLEL_NODES).collect(),
        api,
        network,
        certificates::look(cluster),
        disks
    );
    Answers { nodes, api, network, certificates, disks, seconds: 0.0 }
}

pub(super) async fn state(driver: &Arc<dyn Driver>, node: NodeId) -> Fact<ContainerState> {
    let ask = async { driver.state(&node).await.map_err(|e| chain(&e)) };
    within("the driver", STATE_TIMEOUT, ask).await
}

async fn look(driver: &Arc<dyn Driver>, node: NodeId, state: &Fact<ContainerState>) -> Fact<Look> {
    match state {
        Fact::Known(ContainerState::Running) => {}
        Fact::Known(ContainerState::Absent | ContainerState::Stopped) => return not_running(),
        Fact::Unknown(reason) => return Fact::Unknown(reason.clone()),
    }
    let command = [BINARY, "look"].map(str::to_owned);
    let ask = async {
        let output = driver.output(&node, &command).await.map_err(|e| chain(&e))?;
        if output.code != 0 {
            return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
        }
        serde_json::from_slice(&output.stdout).map_err(|e| e.to_string())
    };
    within("the node", TIMEOUT, ask).await
}

pub(super) fn not_running() -> Fact<Look> {
    Fact::Unknown("the node does not run".into())
}

/// Returns the node of a machine that joined. Its credentials may read only its Node object and its pods.
pub(super) fn joined(cluster: &Cluster) -> Option<&str> {
    cluster.nodes.first().filter(|_| cluster.joined.is_some()).map(|node| node.name.as_str())
}

pub(super) async fn api(client: &kube::Client, joined: Option<&str>, objects: &[Object]) -> ApiAnswer {
    let leases = async {
        let asked = joined.is_none().then(|| within("the API", TIMEOUT, leases::ask(client)));
        OptionFuture::from(asked).await.and_then(|leases| leases.known().ok().cloned()).unwrap_or_default()
    };
    let (answer, leases) = tokio::join!(Box::pin(lists(client, joined, objects)), Box::pin(leases));
    ApiAnswer { leases, ..answer }
}

async fn lists(client: &kube::Client, joined: Option<&str>, objects: &[Object]) -> ApiAnswer {
    let start = Instant::now();
    let only = |field| joined.map(|node| format!("?fieldSelector={field}={node}")).unwrap_or_default();
    let nodes = format!("/api/v1/nodes{}", only("metadata.name"));
    let pods = format!("/api/v1/pods{}", only("spec.nodeName"));
    let paths =
        ["daemonsets", "deployments"].map(|kind| format!("/apis/apps/v1/namespaces/kube-system/{kind}"));
    let (ready, nodes, daemon_sets, deployments, pods, mut evidence) = tokio::join!(
        within("the API", TIMEOUT, api::ready(client)),
        within("the API", TIMEOUT, list(client, &nodes)),
        within("the API", TIMEOUT, list(client, &paths[0])),
        within("the API", TIMEOUT, list(client, &paths[1])),
        within("the API", TIMEOUT, list(client, &pods)),
        Box::pin(problems::ask(client, joined, objects)),
    );
    if ready.known().is_err() {
        // A silent API fails a check of its own.
        evidence.refused = None;
    }
    let workloads = match (daemon_sets, deployments) {
        (Fact::Known(daemon_sets), Fact::Known(deployments)) => {
            let kind = |kind, items: Vec<Value>| by_name(items).map(move |(name, it)| ((kind, name), it));
            Fact::Known(kind("DaemonSet", daemon_sets).chain(kind("Deployment", deployments)).collect())
        }
        (Fact::Unknown(reason), _) | (_, Fact::Unknown(reason)) => Fact::Unknown(reason),
    };
    let edits = match &workloads {
        Fact::Known(workloads) => {
            // The lists above have used up part of the timeout.
            let left = TIMEOUT.saturating_sub(start.elapsed());
            workloads::edits(client, objects, workloads, left).await
        }
        Fact::Unknown(_) => BTreeMap::new(),
    };
    ApiAnswer {
        ready,
        edits,
        nodes: map(nodes, |items| by_name(items).collect()),
        workloads,
        pods,
        leases: Renewals::new(),
        evidence,
    }
}

pub(crate) async fn list(client: &kube::Client, path: &str) -> Result<Vec<Value>, String> {
    let request = http::Request::get(path).body(Vec::new());
    let mut list: Value = client.request(request.map_err(|e| chain(&e))?).await.map_err(|e| chain(&e))?;
    match list["items"].take() {
        Value::Array(items) => Ok(items),
        _ => Err(format!("the response for {path} is not a list")),
    }
}

fn by_name(items: Vec<Value>) -> impl Iterator<Item = (String, Value)> {
    items.into_iter().map(|item| (item["metadata"]["name"].as_str().unwrap_or_default().to_owned(), item))
}

fn map<T, U>(fact: Fact<T>, change: impl FnOnce(T) -> U) -> Fact<U> {
    match fact {
        Fact::Known(fact) => Fact::Known(change(fact)),
        Fact::Unknown(reason) => Fact::Unknown(reason),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns the answers of running nodes; tests then change them.
    pub(in super::super) fn answers(nodes: &[(&str, Status)]) -> Answers {
        let answer = |status: &Status| NodeAnswer {
            state: Fact::Known(ContainerState::Running),
            look: Fact::Known(Look {
                storage: None,
                agent: Fact::Known(status.clone()),
                pods: Fact::Known(Vec::new()),
                kubelet: Fact::Known("v1.36.3".into()),
                containerd: Fact::Known("2.2.1".into()),
                remote_members: None,
                dns: None,
                network: None,
            }),
        };
        Answers {
            nodes: nodes.iter().map(|(name, status)| ((*name).to_owned(), answer(status))).collect(),
            api: ApiAnswer {
                ready: Fact::Known(()),
                nodes: Fact::Known(BTreeMap::new()),
                workloads: Fact::Known(BTreeMap::new()),
                edits: BTreeMap::new(),
                pods: Fact::Known(Vec::new()),
                leases: Renewals::new(),
                evidence: Evidence::default(),
            },
            network: Fact::Known(NetworkReport { is_isolated: true, faults: Vec::new() }),
            certificates: Certificates::new(),
            disks: Vec::new(),
            seconds: 0.0,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_names_the_silent_peer() {
        let start = tokio::time::Instant::now();
        let answer = within("the API", TIMEOUT, std::future::pending::<Result<(), String>>()).await;
        assert_eq!(answer, Fact::Unknown("the API did not answer within 3 s".into()));
        assert_eq!(start.elapsed(), TIMEOUT);
    }

    #[test]
    fn api_answer_is_ignored_if_no_node_runs() {
        let mut answers = answers(&[("controller-0", Status::default())]);
        assert!(answers.api().is_ok());
        for state in [Fact::Known(ContainerState::Stopped), Fact::Unknown("?".into())] {
            answers.nodes.get_mut("controller-0").unwrap().state = state;
            assert_eq!(answers.api().unwrap_err(), "no node runs");
        }
    }
}
