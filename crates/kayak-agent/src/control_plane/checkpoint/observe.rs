//! Observes a control-plane component on this node and in the cluster.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use kayak_core::base::chain::chain;
use kayak_core::base::names::{KUBE_APISERVER, TEMPORARY_PREFIX};
use kayak_core::node::checkpoint::generation::Origin;
use kayak_core::node::checkpoint::is_checkpoint;
use kayak_core::node::checkpoint::state::{LeaseMemory, Need, Own, Remote, Seen, State};
use kayak_core::node::{InstanceStatus, NodeConfig, Status};
use kayak_cri::v1::Container;
use kayak_cri::{CONTAINER_NAME, POD_NAME, POD_UID};
use kayak_system::pace::{self, timeout};
use kube::api::Api;

use super::api;
use crate::client::cluster;
use crate::client::runtime::running_system_containers;
use crate::status::StatusStore;
use crate::system::starvation;

pub(super) const API_TIMEOUT: Duration = Duration::from_secs(5);

/// What runs on this node, for all components.
pub(super) struct NodeView {
    status: Status,
    /// `None` if the runtime does not answer.
    containers: Option<Vec<Container>>,
}

impl NodeView {
    pub(super) async fn observe(status_store: &StatusStore) -> Self {
        let containers = match running_system_containers().await {
            // The load balancer may not have seen them yet.
            Ok(containers) if !status_store.is_troubled("runtime") => Some(containers),
            Ok(_) => None,
            Err(error) => {
                tracing::debug!("the running containers are unknown: {}", chain(&error));
                None
            }
        };
        Self { status: status_store.status(), containers }
    }

    /// Whether any controller has a ready API server.
    pub(super) fn api_is_ready(&self) -> bool {
        self.backends(KUBE_APISERVER).iter().any(|instance| instance.ready)
    }

    fn backends(&self, component: &str) -> &[InstanceStatus] {
        self.status.frontends.get(component).map(Vec::as_slice).unwrap_or_default()
    }

    /// This node's running containers of a component.
    fn instances(&self, component: &str) -> Vec<Instance> {
        let of_component = |container: &&Container| label(container, CONTAINER_NAME) == component;
        let instance = |container: &Container| {
            let uid = label(container, POD_UID);
            let mut backends = self.backends(component).iter();
            Instance {
                container: container.id.clone(),
                of: Origin {
                    pod: label(container, POD_NAME).to_owned(),
                    uid: uid.to_owned(),
                    created_at: container.created_at,
                },
                ready: backends.any(|one| one.node.is_none() && one.uid == uid && one.ready),
            }
        };
        self.containers.iter().flatten().filter(of_component).map(instance).collect()
    }

    /// Whether an instance of a component is only short of CPU time. `missed` is the time without a serving instance, by [`now`].
    pub(super) async fn has_starved_instance(&self, component: &str, missed: Duration) -> bool {
        for instance in self.instances(component) {
            if let Some(pid) = starvation::instance_process(component, &instance.of.uid)
                && starvation::is_starved(
                    pid,
                    Instant::now().checked_sub(missed * pace::slowness()).unwrap_or_else(Instant::now),
                )
                .await
            {
                return true;
            }
        }
        false
    }

    /// Returns the id of the checkpoint's container.
    pub(super) fn checkpoint_container(&self, component: &str) -> Option<String> {
        let checkpoint = self.instances(component).into_iter().find(|one| is_checkpoint(&one.of.pod));
        checkpoint.map(|instance| instance.container)
    }
}

fn label<'a>(container: &'a Container, name: &str) -> &'a str {
    container.labels.get(name).map(String::as_str).unwrap_or_default()
}

struct Instance {
    container: String,
    of: Origin,
    ready: bool,
}

/// The generations of a component's checkpoint.
pub(super) struct Kept<'a> {
    pub(super) state: State,
    /// The instance that the newest generation was made of.
    pub(super) newest: Option<&'a Origin>,
}

/// Observes one component. Returns also the instance that a new generation would be made of.
pub(super) async fn observe(
    config: &NodeConfig,
    view: &NodeView,
    component: &str,
    need: Need,
    kept: &Kept<'_>,
    lease: &mut LeaseMemory,
) -> (Seen, Option<Origin>) {
    let (checkpoints, others): (Vec<_>, Vec<_>) =
        view.instances(component).into_iter().partition(|one| is_checkpoint(&one.of.pod));
    let (temporary, own): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|one| one.of.pod.starts_with(TEMPORARY_PREFIX));
    // During a rollout there are two: the ready one counts, or else the newest.
    let own = own.into_iter().max_by_key(|one| (one.ready, one.of.created_at));
    let is_known = view.containers.is_some() && view.status.frontends.contains_key(component);
    let (mut own, of) = match own {
        _ if !is_known => (Own::Unknown, None),
        Some(one) if one.ready => (Own::Serving { kept: kept.newest == Some(&one.of) }, Some(one.of)),
        Some(_) => (Own::Starting, None),
        None => (Own::Missing, None),
    };
    let mut remote = match need {
        _ if temporary.iter().any(|one| one.ready) => Remote::Serves,
        Need::Api if view.backends(KUBE_APISERVER).iter().any(|one| one.node.is_some() && one.ready) => {
            Remote::Serves
        }
        Need::Api => Remote::Missing,
        // A ready instance takes part in the leader election, so the lease does not matter.
        Need::Leader if of.is_some() || !view.api_is_ready() || kept.state == State::Empty => {
            *lease = LeaseMemory::default();
            Remote::Unknown
        }
        Need::Leader => remote_leader(config, component, lease).await,
    };
    if need == Need::Leader && own == Own::Missing && remote == Remote::Missing && kept.state == State::Kept {
        match timeout(API_TIMEOUT, api::has_pod(component, &config.name)).await {
            Ok(Ok(true)) => own = Own::Starting,
            Ok(Ok(false)) => {}
            Ok(Err(_)) | Err(_) => remote = Remote::Unknown,
        }
    }
    let can_start = match need {
        Need::Api => view.status.etcd.as_ref().is_some_and(|member| member.healthy),
        Need::Leader => view.api_is_ready(),
    };
    let checkpoint_serves = checkpoints.iter().any(|one| one.ready);
    (Seen { own, checkpoint_serves, remote, can_start }, of)
}

/// Finds out from the component's lease whether an instance on another node leads.
async fn remote_leader(config: &NodeConfig, component: &str, memory: &mut LeaseMemory) -> Remote {
    let read = async {
        let client = cluster::client(&config.kubeconfig).await.ok()?;
        Api::<Lease>::namespaced(client, "kube-system").get_opt(component).await.ok()
    };
    let Ok(Some(lease)) = timeout(API_TIMEOUT, read).await else { return Remote::Unknown };
    let spec = lease.and_then(|lease| lease.spec).unwrap_or_default();
    let renewal = format!("{:?} {:?}", spec.renew_time, spec.lease_transitions);
    memory.see(&config.name, spec.holder_identity.as_deref(), &renewal, now())
}

/// Returns the time since the first call, by a clock that never goes back, and that is slower on a slow processor.
pub(super) fn now() -> Duration {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed() / pace::slowness()
}
