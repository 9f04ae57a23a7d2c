//! Finds the running control-plane instances of this node.
//!
//! containerd's list is the truth. Its events only say when to list again; containerd sends them without being
//! configured to (`internal/cri/server/container_events.go`).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use kayak_core::base::chain::chain;
use kayak_core::base::paths::CRI_SOCKET;
use kayak_cri::v1::{Container, GetEventsRequest};
use kayak_cri::{CONTAINER_NAME, POD_NAME, POD_UID};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::client::runtime::{self, RuntimeError};
use crate::status::StatusStore;
use crate::system::wait;

/// Events may get lost.
const RELIST: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(200);

/// A running instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Instance {
    pub(super) uid: String,
    pub(super) pod: String,
    /// When its container was created, in nanoseconds since 1970.
    pub(super) created_at: i64,
}

impl Instance {
    pub(super) fn address(&self) -> IpAddr {
        IpAddr::V4(kayak_core::node::instance::address(&self.uid))
    }

    /// Zero if the container was created in the future: the machine's clock may be wrong.
    pub(super) fn age(&self, now: SystemTime) -> Duration {
        let created = SystemTime::UNIX_EPOCH + Duration::from_nanos(self.created_at.try_into().unwrap_or(0));
        now.duration_since(created).unwrap_or_default()
    }
}

/// Running instances by component.
pub(super) type Instances = BTreeMap<String, Vec<Instance>>;

#[derive(Debug, thiserror::Error)]
enum DiscoveryError {
    #[error("failed to wait for containerd's socket")]
    Wait(#[source] std::io::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("containerd ended its stream of events")]
    Ended,
}

/// Keeps `instances` up to date.
///
/// The last list stays while containerd does not answer: containers outlive its restart.
pub(super) async fn run(
    components: Vec<String>,
    instances: watch::Sender<Instances>,
    status_store: StatusStore,
) {
    loop {
        let Err(error) = follow(&components, &instances, &status_store).await;
        status_store.trouble("runtime", &format!("containerd does not answer: {}.", chain(&error)));
        tokio::time::sleep(RETRY).await;
    }
}

async fn follow(
    components: &[String],
    instances: &watch::Sender<Instances>,
    status_store: &StatusStore,
) -> Result<Infallible, DiscoveryError> {
    let socket = wait::for_listener(Path::new(CRI_SOCKET)).await;
    drop(socket.map_err(DiscoveryError::Wait)?);
    let happened = Notify::new();
    let relist = async {
        loop {
            let containers = runtime::running_system_containers().await?;
            status_store.resolved("runtime");
            let now = by_component(components, &containers);
            instances.send_if_modified(|before| {
                let changed = *before != now;
                *before = now;
                changed
            });
            let _event_or_timeout = timeout(RELIST, happened.notified()).await;
        }
    };
    tokio::select! {
        ended = receive_events(&happened) => ended,
        ended = relist => ended,
    }
}

/// Receives events without a pause: containerd hands them out one by one, and starts no container while a receiver is
/// slow (`internal/eventq`).
async fn receive_events(happened: &Notify) -> Result<Infallible, DiscoveryError> {
    let mut runtime = runtime::connect().await?;
    let failed = RuntimeError::failed_to("send events");
    // This returns only with the first event: grpc-go sends no headers before.
    let events = runtime.get_container_events(GetEventsRequest {}).await;
    let mut events = events.map_err(&failed)?.into_inner();
    happened.notify_one();
    while events.message().await.map_err(&failed)?.is_some() {
        happened.notify_one();
    }
    Err(DiscoveryError::Ended)
}

fn by_component(components: &[String], containers: &[Container]) -> Instances {
    let mut all: Instances = components.iter().map(|component| (component.clone(), Vec::new())).collect();
    for container in containers {
        let label = |name| container.labels.get(name).cloned();
        let instances = label(CONTAINER_NAME).and_then(|name| all.get_mut(&name));
        if let (Some(instances), Some(uid)) = (instances, label(POD_UID)) {
            let pod = label(POD_NAME).unwrap_or_default();
            instances.push(Instance { uid, pod, created_at: container.created_at });
        }
    }
    for instances in all.values_mut() {
        // While a container is replaced, its pod has two with the same name: keep the newest.
        instances.sort_by(|a, b| b.cmp(a));
        instances.dedup_by(|older, newer| older.uid == newer.uid);
        instances.reverse();
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_found_by_their_labels() {
        let container = |name: &str, uid: &str, created_at| Container {
            created_at,
            labels: [(CONTAINER_NAME, name), (POD_UID, uid), (POD_NAME, "pod")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Container::default()
        };
        let containers = [
            container("kube-apiserver", "2", 9),
            container("etcd", "3", 1),
            container("kube-apiserver", "1", 7),
            container("kube-apiserver", "1", 8),
            container("kube-apiserver", "1", 6),
        ];
        let components = ["kube-apiserver", "kube-scheduler"].map(str::to_owned);
        let found = by_component(&components, &containers);
        let instances: Vec<_> =
            found["kube-apiserver"].iter().map(|found| (found.uid.as_str(), found.created_at)).collect();
        assert_eq!(instances, [("1", 8), ("2", 9)]);
        assert_eq!(found["kube-scheduler"], []);
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn container_created_in_the_future_has_age_zero() {
        let age = |created_at, now| {
            let instance = Instance { uid: "1".into(), pod: "pod".into(), created_at };
            instance.age(SystemTime::UNIX_EPOCH + Duration::from_secs(now)).as_secs()
        };
        assert_eq!(age(3_000_000_000, 10), 7);
        assert_eq!(age(30_000_000_000, 10), 0);
    }
}
