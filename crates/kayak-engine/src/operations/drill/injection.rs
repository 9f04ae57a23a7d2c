//! Injects faults.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::ready;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::base::paths::ETCD_ORDER_FILE;
use kayak_core::operations::drill::{Injection, Places, Template};
use kayak_core::render::component::etcd::Order;
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Target, TerminatedPods};
use crate::cluster::ClusterHandle;
use crate::driver::{DriverError, FileContent, NodeFile, NodeId};

/// How often a node's processes are listed: there is no event for a new one.
const INTERVAL: Duration = Duration::from_millis(200);
const FIELD_MANAGER: &str = "kayak-drill";

/// How long the API may take to roll out the first pod of a bad template.
const ROLLED_OUT_WITHIN: Duration = Duration::from_mins(1);

/// Unless the message says otherwise, nothing was broken.
#[derive(Debug, thiserror::Error)]
pub enum InjectError {
    #[error(transparent)]
    Node(#[from] DriverError),
    #[error("the API rejects a request")]
    Api(#[from] kube::Error),
    #[error("`{program}` does not run on node `{node}`")]
    NoProcess { node: String, program: String },
    #[error(
        "no new API server was rolled out within {} s; `kayak up --revert daemonset/{}` reverts the template",
        ROLLED_OUT_WITHIN.as_secs(),
        KUBE_APISERVER
    )]
    NotRolledOut,
}

#[derive(Debug)]
pub struct Injected {
    pub at: Instant,
    /// The pods whose containers the fault has ended.
    pub pods: TerminatedPods,
    /// The lease that the killed process held, and its identity.
    pub(super) leader: Option<(String, String)>,
    killed: Option<Killed>,
}

#[derive(Debug)]
struct Killed {
    node: NodeId,
    program: &'static str,
    /// All processes of the program before the fault.
    old: BTreeSet<u32>,
}

impl Injected {
    pub(super) async fn process_restarted(&self, cluster: &ClusterHandle) {
        let Some(Killed { node, program, old }) = &self.killed else { return };
        loop {
            match processes(cluster, node, program).await {
                Ok(now) if now.iter().any(|process| !old.contains(process)) => return,
                Ok(_) => {}
                Err(error) => tracing::debug!("failed to list the processes of the node: {error}"),
            }
            sleep(INTERVAL).await;
        }
    }
}

pub async fn inject(
    cluster: &ClusterHandle,
    target: &Target,
    places: &Places,
) -> Result<Injected, InjectError> {
    let pods = TerminatedPods::of(cluster.client(), |pod| terminates(target, pod)).await?;
    let Target { fault, nodes } = target;
    let ids: Vec<_> = nodes.iter().map(|node| cluster.node_id(node)).collect();
    let (mut killed, mut leader) = (None, None);
    let at = match fault.injection {
        Injection::KillUnit(program) | Injection::KillComponent(_, program) => {
            let node = ids.into_iter().next().unwrap_or_else(|| cluster.node_id(""));
            let old = processes(cluster, &node, program).await?;
            let Some(first) = old.first() else {
                return Err(InjectError::NoProcess { node: node.name, program: program.into() });
            };
            let held = places.holders.get(fault.name);
            let held = held.filter(|held| held.starts_with(&format!("{}_", node.name)));
            leader = held.map(|held| (fault.name.to_owned(), held.clone()));
            let kill = ["kill".to_owned(), "-KILL".into(), first.to_string()];
            let at = Instant::now();
            cluster.driver.output(&node, &kill).await?;
            killed = Some(Killed { node, program, old });
            at
        }
        Injection::Power | Injection::PowerOfAll => cluster.driver.cut_power(&ids).await?,
        Injection::Member => {
            let at = cluster.driver.cut_power(&ids).await?;
            for node in &ids {
                let content = FileContent::private(Order::Discard.word());
                cluster.driver.put(node, &[NodeFile { path: ETCD_ORDER_FILE.into(), content }]).await?;
            }
            at
        }
        Injection::Rollout(template) => roll_out(cluster.client(), template).await?,
    };
    Ok(Injected { at, pods, leader, killed })
}

/// Whether a fault ends the containers of a pod.
fn terminates(Target { fault, nodes }: &Target, pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
    let is_there = node.is_some_and(|node| nodes.contains(node));
    match fault.injection {
        Injection::KillComponent(component, _) => {
            let name = pod.labels().get("app.kubernetes.io/name");
            let is_own = pod.namespace().as_deref() == Some("kube-system");
            is_there && is_own && name.is_some_and(|name| name == component)
        }
        Injection::Power | Injection::Member | Injection::PowerOfAll => is_there,
        Injection::KillUnit(_) | Injection::Rollout(_) => false,
    }
}

/// Returns the processes of a node whose command line begins with `program`; PIDs sort the oldest first.
async fn processes(
    cluster: &ClusterHandle,
    node: &NodeId,
    program: &str,
) -> Result<BTreeSet<u32>, DriverError> {
    let list = ["ps", "-o", "pid,args"].map(str::to_owned);
    let output = cluster.driver.output(node, &list).await?;
    Ok(matching(&String::from_utf8_lossy(&output.stdout), program))
}

fn matching(list: &str, program: &str) -> BTreeSet<u32> {
    let found = list.lines().filter_map(|line| {
        let (pid, command) = line.trim().split_once(' ')?;
        let rest = command.trim_start().strip_prefix(program)?;
        pid.parse().ok().filter(|_| rest.is_empty() || rest.starts_with(' '))
    });
    found.collect()
}

/// Rolls out API servers that cannot serve, and deletes the old ones once the first new pod exists.
async fn roll_out(client: &kube::Client, template: Template) -> Result<Instant, InjectError> {
    let workloads = Api::<DaemonSet>::namespaced(client.clone(), "kube-system");
    let pods = Api::<Pod>::namespaced(client.clone(), "kube-system");
    let label = format!("app.kubernetes.io/name={KUBE_APISERVER}");
    let is_own = |pod: &Pod| {
        let owners = pod.metadata.owner_references.iter().flatten();
        owners.into_iter().any(|owner| owner.kind == "DaemonSet") && pod.metadata.deletion_timestamp.is_none()
    };
    let listed = pods.list(&ListParams::default().labels(&label)).await?;
    let old: BTreeSet<_> = listed.items.into_iter().filter(is_own).map(|pod| pod.name_any()).collect();

    let live = workloads.get(KUBE_APISERVER).await?;
    let spec = live.spec.and_then(|spec| spec.template.spec);
    let container = spec.and_then(|spec| spec.containers.into_iter().next()).unwrap_or_default();
    let bad = match template {
        Template::Flag(flag) => {
            let args: Vec<_> = container.args.into_iter().flatten().chain([flag.to_owned()]).collect();
            json!({ "name": container.name, "args": args })
        }
        Template::Image(image) => json!({ "name": container.name, "image": image }),
    };
    let bad = Patch::Strategic(json!({ "spec": { "template": { "spec": { "containers": [bad] } } } }));
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
    workloads.patch(KUBE_APISERVER, &params, &bad).await?;

    let seen = watcher(pods.clone(), watcher::Config::default().labels(&label)).default_backoff();
    let new = seen.applied_objects().filter_map(async |pod| pod.ok());
    let mut new = std::pin::pin!(new.filter(|pod| ready(is_own(pod) && !old.contains(&pod.name_any()))));
    if timeout(ROLLED_OUT_WITHIN, new.next()).await.ok().flatten().is_none() {
        return Err(InjectError::NotRolledOut);
    }
    let at = Instant::now();
    for pod in old {
        match pods.delete(&pod, &DeleteParams::default()).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_match_by_whole_words() {
        let list = "PID   ARGS\n   12 /usr/bin/kayak agent\n 4711 /usr/bin/kayak agent-status --follow\n   13 etcd --name=a\n";
        let pids = |program| matching(list, program).into_iter().collect::<Vec<_>>();
        assert_eq!(pids("/usr/bin/kayak agent"), [12]);
        assert_eq!(pids("etcd"), [13]);
        assert!(pids("kube-proxy").is_empty());
    }
}
