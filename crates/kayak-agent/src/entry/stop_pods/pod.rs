//! Ends the containers of one pod. The kubelet's annotations of the containers say how, so that no API is needed.

use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1 as core;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::node::shutdown::{Group, SHORTEST_GRACE};
use kayak_core::object::list;
use kayak_cri::v1::{
    Container, ContainerFilter, ContainerState, ContainerStatusRequest, StopContainerRequest,
};
use kayak_cri::{CONTAINER_NAME, RuntimeClient};
use kayak_system::pace::timeout;
use kube::Api;
use tokio::time::{Instant, timeout_at};

use super::hook;
use crate::client::cluster;
use crate::client::raw::Raw;
use crate::client::runtime::{self, RuntimeError};

/// The annotations with the grace period; a deleted pod has the first, too.
const GRACE_PERIODS: [&str; 2] =
    ["io.kubernetes.pod.deletionGracePeriod", "io.kubernetes.pod.terminationGracePeriod"];
/// 128 plus SIGKILL.
const KILLED: i32 = 137;
/// How long containerd may take after SIGKILL. A process that waits for a dead NAS never ends.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const API_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Pod {
    /// `NAMESPACE/NAME`.
    pub(super) name: String,
    pub(super) group: Group,
    grace: Duration,
    containers: Vec<Container>,
    /// The names of init containers, in the order of their start. Those that still run are sidecars.
    sidecars: Vec<String>,
    runtime: RuntimeClient,
}

impl Pod {
    /// Lists the users' pods that have running containers.
    pub(super) async fn running(mut runtime: RuntimeClient) -> Result<Vec<Self>, RuntimeError> {
        let mut running = runtime::containers(&mut runtime, ContainerFilter::default()).await?;
        running.retain(|container| container.state() == ContainerState::ContainerRunning);
        let mut pods = Vec::new();
        for sandbox in runtime::sandboxes(&mut runtime).await? {
            let containers: Vec<_> = running.extract_if(.., |it| it.pod_sandbox_id == sandbox.id).collect();
            let metadata = sandbox.metadata.unwrap_or_default();
            let group = Group::of(&metadata.namespace, &sandbox.labels.into_iter().collect());
            let (Some(group), Some(first)) = (group, containers.first()) else { continue };
            let seconds = GRACE_PERIODS.iter().find_map(|name| first.annotations.get(*name)?.parse().ok());
            pods.push(Self {
                name: format!("{}/{}", metadata.namespace, metadata.name),
                group,
                grace: group.grace(seconds),
                containers,
                sidecars: Vec::new(),
                runtime: runtime.clone(),
            });
        }
        pods.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(pods)
    }

    pub(super) fn longest_stop(&self) -> Duration {
        self.grace.max(SHORTEST_GRACE)
    }

    /// Runs all hooks at once, then ends the main containers, then the sidecars in reverse order. Returns warnings.
    pub(super) async fn stop(&self) -> Vec<String> {
        let deadline = Instant::now() + self.grace;
        let is_sidecar = |container: &&Container| self.sidecars.iter().any(|it| it == name(container));
        let (mut sidecars, main): (Vec<_>, Vec<_>) = self.containers.iter().partition(is_sidecar);
        sidecars.sort_by_key(|container| self.sidecars.iter().position(|it| it == name(container)));
        let stop = async |container| {
            [self.pre_stop(container, deadline).await, self.terminate(container, deadline).await]
        };
        let (main, mut warnings) = tokio::join!(
            join_all(main.into_iter().map(stop)),
            join_all(sidecars.iter().map(|sidecar| self.pre_stop(sidecar, deadline))),
        );
        warnings.extend(main.into_iter().flatten());
        for sidecar in sidecars.into_iter().rev() {
            warnings.push(self.terminate(sidecar, deadline).await);
        }
        warnings.into_iter().flatten().collect()
    }

    async fn pre_stop(&self, container: &Container, deadline: Instant) -> Option<String> {
        if self.grace.is_zero() {
            return None;
        }
        let reason = match timeout_at(deadline, hook::pre_stop(self.runtime.clone(), container)).await {
            Ok(done) => chain(&*done.err()?),
            Err(_) => format!("it did not end within {} s", self.grace.as_secs()),
        };
        Some(format!("the preStop hook of {} failed: {reason}", self.describe(container)))
    }

    async fn terminate(&self, container: &Container, deadline: Instant) -> Option<String> {
        // containerd counts whole seconds.
        let left = deadline.saturating_duration_since(Instant::now()) + Duration::from_millis(500);
        let left = left.max(SHORTEST_GRACE);
        let reason = match timeout(left + KILL_TIMEOUT, self.exit_code(&container.id, left)).await {
            // Without a grace period, the pod asks to be killed.
            Ok(Ok(KILLED)) if !self.grace.is_zero() => {
                format!("was killed after {} s", self.longest_stop().as_secs())
            }
            Ok(Ok(_)) => return None,
            Ok(Err(status)) => format!("could not be stopped: {}", status.message()),
            Err(_) => "did not end after SIGKILL".into(),
        };
        Some(format!("{} {reason}", self.describe(container)))
    }

    async fn exit_code(&self, id: &str, grace: Duration) -> Result<i32, tonic::Status> {
        let mut runtime = self.runtime.clone();
        let timeout = grace.as_secs().cast_signed();
        runtime.stop_container(StopContainerRequest { container_id: id.into(), timeout }).await?;
        let status =
            runtime.container_status(ContainerStatusRequest { container_id: id.into(), verbose: false });
        Ok(status.await?.into_inner().status.unwrap_or_default().exit_code)
    }

    fn describe(&self, container: &Container) -> String {
        format!("container `{}` of pod `{}`", name(container), self.name)
    }
}

fn name(container: &Container) -> &str {
    container.labels.get(CONTAINER_NAME).map_or("", String::as_str)
}

/// Asks the API which containers are sidecars: the runtime does not know. Without an answer, all containers of a pod end together.
pub(super) async fn find_sidecars(pods: &mut [Pod]) {
    let find = async |pod: &mut Pod| {
        let ask = async {
            let (namespace, name) = pod.name.split_once('/')?;
            let api =
                Api::<Raw<core::Pod>>::namespaced(cluster::client(KUBELET_KUBECONFIG).await.ok()?, namespace);
            api.get(name).await.ok()
        };
        if let Ok(Some(object)) = timeout(API_TIMEOUT, ask).await {
            let object = object.into_value();
            let names = list(&object["spec"]["initContainers"]).filter_map(|it| it["name"].as_str());
            pod.sidecars = names.map(str::to_owned).collect();
        }
    };
    join_all(pods.iter_mut().filter(|pod| pod.containers.len() > 1).map(find)).await;
}
