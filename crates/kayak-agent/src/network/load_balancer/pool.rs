//! The backends of one component, and the choice among them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kayak_core::node::InstanceStatus;
use kayak_core::node::checkpoint::{is_checkpoint, is_fallback};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How long clients are held after an instance started, or after a backend was last ready. The kubelet needs no API to
/// restart a container, and does so within seconds.
pub(super) const RESTART_WINDOW: Duration = Duration::from_secs(30);
/// The same for clients of [`TrafficPolicy::Local`] while another controller is ready, to which they go when refused.
/// Long enough for an instance that is about to be ready.
const LOCAL_WINDOW: Duration = Duration::from_secs(1);
/// How long clients are held for a backend that was not checked yet.
const FIRST_CHECK: Duration = Duration::from_secs(2);

const UNCHECKED: &str = "it was not checked yet";

/// The backends that the clients of a frontend get. The names are those of a Service's `internalTrafficPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrafficPolicy {
    /// This node's instances only.
    Local,
    Cluster,
}

/// An instance on this node, or the frontend of another controller's agent.
#[derive(Debug)]
pub(super) struct Backend {
    /// The pod's UID, or the frontend's address.
    pub(super) id: String,
    pub(super) address: SocketAddr,
    /// Empty for a frontend.
    pod: String,
    /// The other controller; `None` for an instance on this node.
    node: Option<String>,
    /// Why it gets no connections; `None` if it is ready.
    reason: Option<String>,
    /// Until when clients are held for it while it is not ready.
    hold_until: Instant,
    connections: Arc<AtomicUsize>,
    /// A change closes the established connections. So does the end of the backend.
    close: watch::Sender<()>,
}

impl Backend {
    /// An instance on this node whose container was created `age` ago.
    pub(super) fn local(uid: &str, pod: &str, address: SocketAddr, age: Duration) -> Self {
        Self {
            pod: pod.into(),
            ..Self::new(uid, address, RESTART_WINDOW.saturating_sub(age).max(FIRST_CHECK))
        }
    }

    pub(super) fn remote(node: &str, address: SocketAddr) -> Self {
        Self { node: Some(node.into()), ..Self::new(&address.to_string(), address, FIRST_CHECK) }
    }

    fn new(id: &str, address: SocketAddr, hold: Duration) -> Self {
        Self {
            id: id.into(),
            address,
            pod: String::new(),
            node: None,
            reason: Some(UNCHECKED.into()),
            hold_until: Instant::now() + hold,
            connections: Arc::default(),
            close: watch::Sender::new(()),
        }
    }

    fn is_ready(&self) -> bool {
        self.reason.is_none()
    }

    fn is_local(&self) -> bool {
        self.node.is_none()
    }

    fn pick(&self) -> Picked {
        self.connections.fetch_add(1, Ordering::Relaxed);
        Picked {
            id: self.id.clone(),
            address: self.address,
            close: self.close.subscribe(),
            connections: Arc::clone(&self.connections),
        }
    }

    pub(super) fn status(&self) -> InstanceStatus {
        InstanceStatus {
            uid: self.id.clone(),
            pod: self.pod.clone(),
            address: self.address.ip(),
            node: self.node.clone(),
            ready: self.is_ready(),
            reason: self.reason.clone(),
        }
    }
}

/// The backend chosen for one connection. It counts as a connection of the backend until it is dropped.
#[derive(Debug)]
pub(super) struct Picked {
    pub(super) id: String,
    pub(super) address: SocketAddr,
    /// Changes when the connection is to be closed. The sender is gone when the backend has ended.
    pub(super) close: watch::Receiver<()>,
    connections: Arc<AtomicUsize>,
}

impl Drop for Picked {
    fn drop(&mut self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// This node's backends come first.
    backends: Vec<Backend>,
    /// Whether containerd has listed this node's instances.
    is_listed: bool,
    /// Until when clients are held for an instance of this node that was ready and may have ended.
    hold_until: Option<Instant>,
    /// Whether the component's checkpoint is active.
    checkpoint: bool,
}

impl State {
    /// Returns the backends, or `None` while this node's instances are unknown.
    pub(super) fn listed(&self) -> Option<&[Backend]> {
        self.is_listed.then_some(&self.backends)
    }

    fn backends(&self, policy: TrafficPolicy) -> impl Iterator<Item = &Backend> {
        self.backends.iter().filter(move |backend| policy == TrafficPolicy::Cluster || backend.is_local())
    }

    /// Whether another controller is ready, and no instance of this node.
    fn is_only_remote_ready(&self) -> bool {
        let ready = |local| self.backends.iter().any(|it| it.is_ready() && it.is_local() == local);
        // A new agent may get the answer of another controller first.
        let is_unknown = |it: &Backend| it.is_local() && it.reason.as_deref() == Some(UNCHECKED);
        self.is_listed && ready(false) && !ready(true) && !self.backends.iter().any(is_unknown)
    }

    /// Whether the kubelet is about to start a checkpoint.
    fn is_checkpoint_pending(&self) -> bool {
        self.checkpoint && !self.backends.iter().any(|backend| is_checkpoint(&backend.pod))
    }

    fn find(&mut self, id: &str) -> Option<&mut Backend> {
        self.backends.iter_mut().find(|backend| backend.id == id)
    }
}

/// The backends of one component, shared by discovery, probers and listeners.
#[derive(Debug, Clone)]
pub(super) struct Pool {
    state: watch::Sender<State>,
}

impl Pool {
    pub(super) fn new() -> Self {
        Self { state: watch::Sender::new(State::default()) }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Notes that this node's instances are known. Returns whether they were unknown before.
    pub(super) fn set_listed(&self) -> bool {
        self.state.send_if_modified(|state| !std::mem::replace(&mut state.is_listed, true))
    }

    /// Returns until when a backend may become ready, as far as is known now. If that is not in the future, the port is
    /// closed instead of holding clients.
    ///
    /// Holding clients for longer can block the start of the node. A kubelet that starts without an API asks for its
    /// Node between two rounds of mounting volumes (`updateReconstructedFromNodeStatus`). While that request is held,
    /// no static pod starts, etcd and the API server included. A closed port ends the request at once; the kubelet
    /// retries a connection that is accepted and then closed for 10 s.
    pub(super) fn hold_until(&self, policy: TrafficPolicy) -> Instant {
        let now = Instant::now();
        let window = now + RESTART_WINDOW;
        let state = self.state.borrow();
        if state.is_checkpoint_pending() {
            // The kubelet creates the mirror pod before it starts a static pod (`tryReconcileMirrorPods`), and must not
            // be held with that.
            return if state.backends(policy).any(Backend::is_ready) { window } else { now };
        }
        let backends = state.backends(policy);
        let backends = backends.map(|it| if it.is_ready() { window } else { it.hold_until });
        let unlisted = (!state.is_listed).then_some(window);
        let until = backends.chain(unlisted).chain(state.hold_until).max().unwrap_or(now);
        if policy == TrafficPolicy::Local && state.is_only_remote_ready() {
            until.checked_sub(RESTART_WINDOW).map_or(now, |last_ready| last_ready + LOCAL_WINDOW)
        } else {
            until
        }
    }

    /// Waits until a backend may become ready, or until none may.
    pub(super) async fn wait(&self, policy: TrafficPolicy, may_become_ready: bool) {
        let mut changes = self.subscribe();
        loop {
            // First, so that a change during the look below is not missed.
            changes.mark_unchanged();
            let until = self.hold_until(policy);
            let may = until > Instant::now();
            if may == may_become_ready {
                return;
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep_until(until), if may => {}
            }
        }
    }

    pub(super) fn has_ready_remote(&self) -> bool {
        self.state.borrow().backends.iter().any(|backend| backend.is_ready() && !backend.is_local())
    }

    pub(super) fn set_checkpoint(&self, active: bool) {
        self.state.send_modify(|state| state.checkpoint = active);
    }

    pub(super) fn add(&self, backend: Backend) {
        self.state.send_modify(|state| {
            let at = if backend.is_local() {
                state.backends.partition_point(Backend::is_local)
            } else {
                state.backends.len()
            };
            state.backends.insert(at, backend);
        });
    }

    /// Notes that the instance's container was restarted.
    pub(super) fn restarted(&self, id: &str) {
        self.state.send_if_modified(|state| {
            let Some(backend) = state.find(id) else { return false };
            backend.hold_until = Instant::now() + RESTART_WINDOW;
            true
        });
    }

    pub(super) fn remove(&self, id: &str) {
        self.state.send_modify(|state| {
            if state.find(id).is_some_and(|backend| backend.is_ready() && backend.is_local()) {
                state.hold_until = Some(Instant::now() + RESTART_WINDOW);
            }
            state.backends.retain(|backend| backend.id != id);
        });
    }

    /// Marks the backend as ready, or as not ready for a `reason`.
    pub(super) fn set_ready(&self, id: &str, reason: Option<&str>) {
        self.state.send_if_modified(|state| {
            let Some(backend) = state.find(id) else { return false };
            let (was_ready, is_local) = (backend.is_ready(), backend.is_local());
            let before = std::mem::replace(&mut backend.reason, reason.map(str::to_owned));
            if was_ready && reason.is_some() {
                let until = Instant::now() + RESTART_WINDOW;
                backend.hold_until = until;
                if is_local {
                    state.hold_until = Some(until);
                }
            }
            before.as_deref() != reason
        });
    }

    /// Closes the established connections of a backend if another one is ready.
    pub(super) fn move_connections(&self, id: &str) {
        if self.has_other_ready(id) {
            self.close_connections(id);
        }
    }

    pub(super) fn has_other_ready(&self, id: &str) -> bool {
        self.state.borrow().backends.iter().any(|backend| backend.is_ready() && backend.id != id)
    }

    pub(super) fn close_connections(&self, id: &str) {
        if let Some(backend) = self.state.borrow().backends.iter().find(|backend| backend.id == id) {
            backend.close.send_replace(());
        }
    }

    /// Chooses the backend for a new connection; `None` if none is ready.
    pub(super) fn pick(&self, policy: TrafficPolicy) -> Option<Picked> {
        let state = self.state.borrow();
        let ready = state.backends(policy).filter(|backend| backend.is_ready());
        // A temporary instance is about to end, with the requests that it has not read yet. Among equals `min_by_key`
        // takes the first, which is on this node if possible.
        let backend = ready
            .min_by_key(|backend| (is_fallback(&backend.pod), backend.connections.load(Ordering::Relaxed)))?;
        Some(backend.pick())
    }

    /// Returns the backend of a connection that the former agent established; `None` if it has ended.
    pub(super) async fn pick_again(&self, id: &str) -> Option<Picked> {
        let find = |state: &State| state.backends.iter().position(|backend| backend.id == id);
        let mut changes = self.subscribe();
        let state = changes.wait_for(|state| state.is_listed || find(state).is_some()).await.ok()?;
        find(&state).map(|at| state.backends[at].pick())
    }
}

#[cfg(test)]
mod tests;
