//! The status of the node: parts of the agent report it here, and clients read it from a socket.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use fs_err as fs;
use ipnet::IpNet;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::base::paths::STATUS_SOCKET;
use kayak_core::node::services::Summary;
use kayak_core::node::{
    CheckpointStatus, EtcdCondition, InstanceStatus, MemberStatus, Status, UnitStatus, UserPodStatus,
};
use rustix::net::sockopt::socket_peercred;
use rustix::process::Pid;
use tokio::io::{AsyncBufReadExt, AsyncWrite, AsyncWriteExt, BufReader, Lines};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::system::{files, wait};

/// A client that forwards the status to a closed pipe notices it at the next line only.
const REPEAT_AFTER: Duration = Duration::from_secs(10);

/// The prefix of subjects about frontends.
pub(crate) const FRONTEND: &str = "frontend";

#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    #[error("failed to listen on `{STATUS_SOCKET}`")]
    Listen(#[source] io::Error),
    #[error("failed to connect to the agent at `{STATUS_SOCKET}`")]
    Connect(#[source] io::Error),
    #[error("failed to read the agent's status from `{STATUS_SOCKET}`")]
    Read(#[source] io::Error),
    #[error("failed to write the agent's status")]
    Write(#[source] io::Error),
    #[error("failed to parse the agent's status")]
    Parse(#[source] serde_json::Error),
}

#[derive(Debug, Clone)]
pub(crate) struct StatusStore {
    state: Arc<watch::Sender<State>>,
    /// The owner of the troubles that are reported through this handle.
    reporter: Arc<str>,
}

#[derive(Debug, Default)]
struct State {
    status: Status,
    /// The subjects of `status.troubles` and their reporters, in the same order.
    subjects: Vec<(String, Arc<str>)>,
    /// How often an API server has stopped being ready.
    failovers: usize,
}

impl StatusStore {
    pub(crate) fn new() -> Self {
        Self { state: Arc::new(watch::Sender::new(State::default())), reporter: Arc::default() }
    }

    pub(crate) fn for_reporter(&self, name: &str) -> Self {
        Self { state: Arc::clone(&self.state), reporter: name.into() }
    }

    /// Removes all troubles of this reporter.
    pub(crate) fn withdraw_troubles(&self) {
        self.remove_troubles(|(_, reporter)| *reporter == self.reporter);
    }

    /// Reports what is wrong with `subject`. Replaces the earlier report about it, and logs a new one as a warning.
    pub(crate) fn trouble(&self, subject: &str, sentence: &str) {
        if self.set_trouble(subject, sentence) {
            tracing::warn!(subject, "{sentence}");
        }
    }

    /// As `trouble`, for what happens each time a control plane starts or stops.
    pub(crate) fn transient_trouble(&self, subject: &str, sentence: &str) {
        if self.set_trouble(subject, sentence) {
            tracing::info!(subject, "{sentence}");
        }
    }

    /// Returns whether the report is new.
    fn set_trouble(&self, subject: &str, sentence: &str) -> bool {
        self.change(|state| {
            let known = state.subjects.iter().position(|(known, _)| known == subject);
            if known.is_some_and(|at| state.status.troubles[at] == sentence) {
                return;
            }
            state.remove_trouble(known);
            state.subjects.push((subject.to_owned(), Arc::clone(&self.reporter)));
            state.status.troubles.push(sentence.to_owned());
        })
    }

    pub(crate) fn resolved(&self, subject: &str) {
        self.remove_troubles(|(known, _)| known == subject);
    }

    /// Removes the reports about all subjects with this prefix.
    pub(crate) fn resolved_all(&self, prefix: &str) {
        self.remove_troubles(|(subject, _)| subject.starts_with(prefix));
    }

    fn remove_troubles(&self, is_selected: impl Fn(&(String, Arc<str>)) -> bool) {
        self.change(|state| {
            while let Some(at) = state.subjects.iter().position(&is_selected) {
                state.remove_trouble(Some(at));
            }
        });
    }

    pub(crate) fn is_troubled(&self, subject: &str) -> bool {
        self.state.borrow().subjects.iter().any(|(known, _)| known == subject)
    }

    pub(crate) fn unit(&self, name: &str, unit: &UnitStatus) {
        self.change(|state| {
            let before = state.status.units.insert(name.to_owned(), unit.clone());
            if before.is_some_and(|before| before.ready) != unit.ready {
                let reason = unit.reason.as_deref().unwrap_or("it is healthy");
                tracing::info!(unit = name, ready = unit.ready, "{reason}");
            }
        });
    }

    pub(crate) fn unit_not_ready(&self, name: &str, reason: &str) {
        self.change(|state| {
            let unit = state.status.units.entry(name.to_owned()).or_default();
            unit.ready = false;
            unit.reason = Some(reason.to_owned());
        });
    }

    pub(crate) fn no_unit(&self, name: &str) {
        self.change(|state| drop(state.status.units.remove(name)));
    }

    pub(crate) fn frontend(&self, component: &str, instances: Vec<InstanceStatus>) {
        self.change(|state| {
            let before = state.status.frontends.get(component).filter(|_| component == KUBE_APISERVER);
            let stays =
                |old: &InstanceStatus| instances.iter().any(|new| new.ready && new.address == old.address);
            state.failovers += before.into_iter().flatten().filter(|old| old.ready && !stays(old)).count();
            state.status.frontends.insert(component.to_owned(), instances);
        });
    }

    pub(crate) fn failovers(&self) -> usize {
        self.state.borrow().failovers
    }

    pub(crate) fn services(&self, services: Vec<Summary>) {
        self.change(|state| state.status.services = services);
    }

    pub(crate) fn no_frontends(&self) {
        self.change(|state| state.status.frontends.clear());
        self.resolved_all(FRONTEND);
    }

    /// Reports the node's etcd member; `None` if the node should have none.
    pub(crate) fn etcd(&self, member: Option<MemberStatus>) {
        self.change(|state| {
            if let Some(member) = &member
                && state.status.etcd.as_ref().is_none_or(|before| before.reason != member.reason)
            {
                let reason = member.reason.as_deref().unwrap_or("it is healthy");
                tracing::info!(healthy = member.healthy, "the node's etcd member: {reason}");
            }
            state.status.etcd = member;
        });
    }

    pub(crate) fn etcd_conditions(&self, conditions: Vec<EtcdCondition>) {
        self.change(|state| state.status.etcd_conditions = conditions);
    }

    pub(crate) fn vip(&self, address: Option<IpAddr>) {
        self.change(|state| state.status.vip = address);
    }

    pub(crate) fn pod_cidrs(&self, ranges: &[IpNet]) {
        self.change(|state| state.status.pod_cidrs = ranges.to_vec());
    }

    pub(crate) fn checkpoint(&self, component: &str, checkpoint: &CheckpointStatus) {
        self.change(|state| {
            let before = state.status.checkpoints.insert(component.to_owned(), checkpoint.clone());
            if before.as_ref() != Some(checkpoint) {
                tracing::info!(component, ?checkpoint, "the checkpoint changed");
            }
        });
    }

    pub(crate) fn no_checkpoints(&self) {
        self.change(|state| state.status.checkpoints.clear());
    }

    pub(crate) fn user_pods(&self, user_pods: BTreeMap<String, UserPodStatus>) {
        self.change(|state| state.status.user_pods = user_pods);
    }

    pub(crate) fn status(&self) -> Status {
        self.state.borrow().status.clone()
    }

    /// Waits until the status fulfils a condition.
    pub(crate) async fn wait(&self, condition: impl Fn(&Status) -> bool) -> Status {
        let mut receiver = self.state.subscribe();
        let state = receiver.wait_for(|state| condition(&state.status)).await;
        // An error would mean that `self` is gone.
        state.map(|state| state.status.clone()).unwrap_or_default()
    }

    /// Returns whether the status has changed.
    fn change(&self, change: impl FnOnce(&mut State)) -> bool {
        self.state.send_if_modified(|state| {
            let before = state.status.clone();
            change(state);
            state.status != before
        })
    }
}

impl State {
    fn remove_trouble(&mut self, at: Option<usize>) {
        if let Some(at) = at {
            self.subjects.remove(at);
            self.status.troubles.remove(at);
        }
    }
}

/// Starts to serve the status on the socket: a JSON line at once and after each change.
pub(crate) fn serve(status_store: &StatusStore) -> Result<(), StatusError> {
    let listener = listen(Path::new(STATUS_SOCKET)).map_err(StatusError::Listen)?;
    let status_store = status_store.clone();
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(report(stream, status_store.state.subscribe()))),
                Err(error) => {
                    tracing::warn!("failed to accept a connection to `{STATUS_SOCKET}`: {error}");
                    // Probably out of file descriptors: the next attempt would fail at once.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    });
    Ok(())
}

/// Creates a socket that only root may use.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    files::remove(path)?;
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn report(mut stream: UnixStream, mut states: watch::Receiver<State>) {
    loop {
        // Structs and maps with text keys can always be serialized.
        let mut line = serde_json::to_vec(&states.borrow_and_update().status).unwrap_or_default();
        line.push(b'\n');
        if stream.write_all(&line).await.is_err() {
            return;
        }
        tokio::select! {
            changed = timeout(REPEAT_AFTER, states.changed()) => {
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
            }
            () = closed(&stream) => return,
        }
    }
}

async fn closed(stream: &UnixStream) {
    while stream.readable().await.is_ok() {
        match stream.try_read(&mut [0; 16]) {
            Ok(0) => return,
            Err(error) if error.kind() != ErrorKind::WouldBlock => return,
            _ => {}
        }
    }
}

/// Copies the agent's status to `writer`, a JSON line at once and after each change, until the agent or the writer ends.
/// Waits for an agent that has not started yet.
pub async fn follow(mut writer: impl AsyncWrite + Unpin) -> Result<(), StatusError> {
    let mut agent = Follower::connect().await?;
    while let Some(mut line) = agent.0.next_line().await.map_err(StatusError::Read)? {
        line.push('\n');
        writer.write_all(line.as_bytes()).await.map_err(StatusError::Write)?;
        writer.flush().await.map_err(StatusError::Write)?;
    }
    Ok(())
}

pub(crate) struct Follower(Lines<BufReader<UnixStream>>);

impl Follower {
    /// Waits for an agent that has not started yet.
    pub(crate) async fn connect() -> Result<Self, StatusError> {
        let stream = wait::for_listener(Path::new(STATUS_SOCKET)).await.map_err(StatusError::Connect)?;
        Ok(Self(BufReader::new(stream).lines()))
    }

    /// Returns the agent's process id.
    pub(crate) fn pid(&mut self) -> io::Result<Pid> {
        Ok(socket_peercred(self.0.get_ref().get_ref())?.pid)
    }

    /// Returns `None` when the agent has ended.
    pub(crate) async fn next(&mut self) -> Result<Option<Status>, StatusError> {
        let line = self.0.next_line().await.map_err(StatusError::Read)?;
        line.map(|line| serde_json::from_str(&line).map_err(StatusError::Parse)).transpose()
    }
}

/// Returns the agent's status. Waits for an agent that has not started yet.
pub async fn read() -> Result<Status, StatusError> {
    let status = Follower::connect().await?.next().await?;
    status.ok_or_else(|| StatusError::Read(ErrorKind::UnexpectedEof.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_trouble_of_each_subject_is_reported_until_it_is_resolved() {
        let status_store = StatusStore::new();
        let troubles = || status_store.status().troubles;
        status_store.trouble("a", "A is bad.");
        status_store.trouble("b", "B is bad.");
        status_store.trouble("a", "A is worse.");
        assert_eq!(troubles(), ["B is bad.", "A is worse."]);
        status_store.resolved("b");
        status_store.resolved("b");
        assert_eq!(troubles(), ["A is worse."]);
    }

    #[tokio::test]
    async fn client_gets_a_line_at_once_and_after_each_change() {
        let status_store = StatusStore::new();
        let (server, client) = UnixStream::pair().unwrap();
        tokio::spawn(report(server, status_store.state.subscribe()));
        let mut follower = Follower(BufReader::new(client).lines());
        assert_eq!(follower.next().await.unwrap(), Some(Status::default()));
        status_store.trouble("a", "A is bad.");
        assert_eq!(follower.next().await.unwrap().unwrap().troubles, ["A is bad."]);
        status_store.trouble("a", "A is bad.");
        status_store.resolved("a");
        assert_eq!(follower.next().await.unwrap(), Some(Status::default()));
    }
}
