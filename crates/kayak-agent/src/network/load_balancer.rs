//! The load balancer that every node has in front of the API servers. docs/balancer.md describes it for users.
//!
//! A backend is an instance of the component on this node, or the frontend of another controller's agent. Each
//! connection goes to the ready backend with the fewest connections. Frontends with the policy [`TrafficPolicy::Local`]
//! hand out this node's instances only, so no connection is forwarded in a circle.
//!
//! ```text
//! discovery ──running instances──▶ Backends ──one prober each──▶ Pool ◀──pick── listener ▶ relay
//! controllers ──other controllers────┘
//! ```
//!
//! Timing:
//! - A ready instance of this node is checked every 0.5 s. If it does not answer, it gets no new connections after 1 s,
//!   and its connections are closed after 2 s.
//! - Another controller is checked every 0.8 s. If it does not answer, it gets no new connections after 0.8 s, and its
//!   connections are closed after 1.15 s: clients of a dead machine lose less than 2 s.
//! - While no other backend is ready, these connections are closed only after 10 s.
//! - A backend that answers but is not ready keeps its connections. They are closed after 1 s only if the instance
//!   fails a check other than `shutdown` and another backend is ready.
//! - An instance of this node that was unhealthy for a minute is checked once more with a long timeout, then restarted.
//! - Without a ready backend, a client is held for up to 8 s, but only while a backend may become ready: within 30 s
//!   after its start or after it was last ready. After that, the port is closed.

mod discovery;
mod handover;
mod health;
mod limits;
mod listener;
mod pool;
mod prober;
mod relay;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use kayak_core::base::chain::chain;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::node::{Frontend, InstanceStatus, Status};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::tls::{TlsClient, TlsError};
use crate::status::{FRONTEND, StatusStore};
use discovery::{Instance, Instances};
pub(crate) use handover::Handover;
use health::CheckPolicy;
pub(crate) use limits::Limits;
use listener::Listener;
use pool::{Backend, Pool, TrafficPolicy};
use prober::Prober;

/// The frontends of other controllers' agents, with their nodes' names.
pub(crate) type Peers = BTreeMap<SocketAddr, String>;

/// What the connections of all frontends share.
#[derive(Clone)]
pub(crate) struct Clients {
    pub(crate) limits: Limits,
    pub(crate) handover: Handover,
}

/// Starts the listeners and the discovery of backends. Established connections outlive the `tasks`.
///
/// `controllers` has the other API servers, now and after each change.
pub(crate) fn start(
    frontends: &[Frontend],
    controllers: &watch::Receiver<Peers>,
    clients: &Clients,
    status_store: &StatusStore,
    tasks: &mut JoinSet<()>,
) {
    status_store.no_frontends();
    if let Err(error) = try_start(frontends, controllers, clients, status_store, tasks) {
        let reason = chain(&error);
        status_store.trouble(FRONTEND, &format!("The load balancer cannot be set up: {reason}."));
    }
}

fn try_start(
    frontends: &[Frontend],
    controllers: &watch::Receiver<Peers>,
    clients: &Clients,
    status_store: &StatusStore,
    tasks: &mut JoinSet<()>,
) -> Result<(), TlsError> {
    let instances = watch::Sender::new(Instances::new());
    for frontend in frontends {
        let peers = if frontend.component == KUBE_APISERVER {
            controllers.clone()
        } else {
            watch::channel(peers(frontend)).1
        };
        serve(frontend, Pool::new(), instances.subscribe(), peers, clients, status_store, tasks)?;
    }
    if !frontends.is_empty() {
        let components = frontends.iter().map(|frontend| frontend.component.clone()).collect();
        tasks.spawn(discovery::run(components, instances, status_store.clone()));
    }
    Ok(())
}

/// Starts the listeners of one component, and keeps its pool up to date.
fn serve(
    frontend: &Frontend,
    pool: Pool,
    instances: watch::Receiver<Instances>,
    peers: watch::Receiver<Peers>,
    clients: &Clients,
    status_store: &StatusStore,
    tasks: &mut JoinSet<()>,
) -> Result<(), TlsError> {
    let tls = TlsClient::new(&frontend.server_name, frontend.ca_file.clone().into(), None)?;
    let local = frontend.own.iter().map(|address| (TrafficPolicy::Local, address));
    let cluster = frontend.shared.iter().map(|address| (TrafficPolicy::Cluster, address));
    for (policy, address) in local.chain(cluster) {
        let listener = Listener { address: *address, policy, pool: pool.clone(), clients: clients.clone() };
        tasks.spawn(listener.run(status_store.clone()));
    }
    let backends = Backends {
        component: frontend.component.clone(),
        port: frontend.port,
        prober: Arc::new(Prober {
            component: frontend.component.clone(),
            tls,
            path: frontend.ready_path.clone(),
        }),
        pool: pool.clone(),
        local: BTreeMap::new(),
        remote: BTreeMap::new(),
    };
    tasks.spawn(backends.follow(instances, peers));
    tasks.spawn(follow_checkpoint(frontend.component.clone(), pool.clone(), status_store.clone()));
    tasks.spawn(report(frontend.component.clone(), pool, status_store.clone()));
    Ok(())
}

/// A single task, which is aborted when the set is dropped.
type ProberTask = JoinSet<()>;

/// Adds the backends of one component to its pool, removes them, and runs a prober for each.
struct Backends {
    component: String,
    port: u16,
    prober: Arc<Prober>,
    pool: Pool,
    /// This node's instances by pod UID: when the container was created, and the prober.
    local: BTreeMap<String, (i64, ProberTask)>,
    /// Other controllers' frontends: the node's name, and the prober.
    remote: BTreeMap<SocketAddr, (String, ProberTask)>,
}

impl Backends {
    async fn follow(mut self, mut instances: watch::Receiver<Instances>, mut peers: watch::Receiver<Peers>) {
        loop {
            self.update_remote(&peers.borrow_and_update());
            tokio::select! {
                changed = instances.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let running = instances.borrow_and_update().get(&self.component).cloned();
                    self.update_local(&running.unwrap_or_default());
                }
                // The last known peers stay if the sender is gone.
                Ok(()) = peers.changed() => {}
            }
        }
    }

    fn update_local(&mut self, running: &[Instance]) {
        let is_first = self.pool.set_listed();
        let ended = self.local.extract_if(.., |uid, _| !running.iter().any(|it| it.uid == *uid));
        for (uid, _prober) in ended {
            self.pool.remove(&uid);
        }
        for instance in running {
            if let Some((created_at, _)) = self.local.get_mut(&instance.uid) {
                if std::mem::replace(created_at, instance.created_at) != instance.created_at {
                    self.pool.restarted(&instance.uid);
                }
                continue;
            }
            // The machine's clock is needed only for instances that ran before the agent looked.
            let age = if is_first { instance.age(SystemTime::now()) } else { Duration::ZERO };
            let address = SocketAddr::new(instance.address(), self.port);
            let backend = Backend::local(&instance.uid, &instance.pod, address, age);
            let prober = self.add(backend, health::LOCAL);
            self.local.insert(instance.uid.clone(), (instance.created_at, prober));
        }
    }

    fn update_remote(&mut self, peers: &Peers) {
        let removed = self.remote.extract_if(.., |address, (node, _)| peers.get(address) != Some(node));
        for (address, _prober) in removed {
            self.pool.remove(&address.to_string());
        }
        for (address, node) in peers {
            if !self.remote.contains_key(address) {
                let prober = self.add(Backend::remote(node, *address), health::REMOTE);
                self.remote.insert(*address, (node.clone(), prober));
            }
        }
    }

    fn add(&self, backend: Backend, policy: CheckPolicy) -> ProberTask {
        let (id, address) = (backend.id.clone(), backend.address);
        self.pool.add(backend);
        let mut task = ProberTask::new();
        task.spawn(prober::run(Arc::clone(&self.prober), self.pool.clone(), id, address, policy));
        task
    }
}

/// The other controllers that a node's configuration names.
pub(crate) fn peers(frontend: &Frontend) -> Peers {
    frontend.peers.iter().map(|(node, address)| (*address, node.clone())).collect()
}

/// Tells the pool whether the component's checkpoint is active.
async fn follow_checkpoint(component: String, pool: Pool, status_store: StatusStore) {
    for active in [true, false].into_iter().cycle() {
        let is_active = |status: &Status| status.checkpoints.get(&component).is_some_and(|one| one.active);
        status_store.wait(|status| is_active(status) == active).await;
        pool.set_checkpoint(active);
    }
}

/// Writes the backends to the status store whenever they change.
async fn report(component: String, pool: Pool, status_store: StatusStore) {
    let mut changes = pool.subscribe();
    loop {
        let backends: Option<Vec<InstanceStatus>> =
            changes.borrow_and_update().listed().map(|all| all.iter().map(Backend::status).collect());
        if let Some(backends) = backends {
            status_store.frontend(&component, backends);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
