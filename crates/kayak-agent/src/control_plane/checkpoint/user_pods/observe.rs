//! Observes a checkpointed pod in the runtime and in the API.

use std::collections::BTreeSet;

use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::node::Status;
use kayak_core::node::checkpoint::generation::Origin;
use kayak_core::node::checkpoint::user_pods::state::{Api as ApiSeen, Binding, Own};
use kayak_core::node::checkpoint::user_pods::{
    Identity, containers_of, has_ended, is_checkpointed, is_ready,
};
use kayak_cri::v1::{Container, ContainerState};
use kayak_cri::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID};
use serde_json::Value;

/// Whether any controller has a ready API server.
pub(super) fn api(status: &Status) -> ApiSeen {
    match status.frontends.get(KUBE_APISERVER) {
        None => ApiSeen::Unknown,
        Some(instances) if instances.iter().any(|instance| instance.ready) => ApiSeen::Serves,
        Some(_) => ApiSeen::Down,
    }
}

/// Returns the newest pod with this identity that should run on this node. One that is being deleted counts only if there
/// is no other.
pub(super) fn bound<'a>(identity: &Identity, pods: &'a [Value]) -> Option<&'a Value> {
    let is_bound = |pod: &&Value| {
        is_checkpointed(pod) && !has_ended(pod) && Identity::of(pod).as_ref() == Some(identity)
    };
    pods.iter().filter(is_bound).max_by_key(|pod| {
        let is_deleted = pod["metadata"]["deletionTimestamp"].is_string();
        (!is_deleted, pod["metadata"]["creationTimestamp"].as_str())
    })
}

pub(super) fn binding(identity: &Identity, pods: Option<&[Value]>) -> Binding {
    match pods.map(|pods| bound(identity, pods)) {
        None => Binding::Unknown,
        Some(Some(_)) => Binding::Bound,
        Some(None) => Binding::Gone,
    }
}

/// Returns this node's containers of a pod, without those of its checkpoint, whose UID is `checkpoint`.
pub(super) fn containers_of_pod<'a>(
    identity: &Identity,
    checkpoint: &str,
    containers: &'a [Container],
) -> Vec<&'a Container> {
    let is_own = |container: &&Container| {
        label(container, POD_UID) != checkpoint
            && identity.is_of(label(container, POD_NAMESPACE), label(container, POD_NAME))
    };
    containers.iter().filter(is_own).collect()
}

pub(super) fn ended(containers: &[&Container]) -> BTreeSet<String> {
    containers.iter().filter(|one| !is_running(one)).map(|container| container.id.clone()).collect()
}

/// Returns the state of a pod and its running instance. `pod` is the API's object, if known, and `old` are containers that
/// ended before.
pub(super) fn own(
    containers: &[&Container],
    pod: Option<&Value>,
    old: &BTreeSet<String>,
) -> (Own, Option<Origin>) {
    let uid = pod.and_then(|pod| pod["metadata"]["uid"].as_str());
    let is_current = |container: &&&Container| uid.is_none_or(|uid| label(container, POD_UID) == uid);
    let containers: Vec<_> = containers.iter().filter(is_current).collect();
    let running: Vec<_> = containers.iter().filter(|container| is_running(container)).collect();
    let names = pod.map(containers_of).unwrap_or_default();
    let runs = |name: &&str| running.iter().any(|container| label(container, CONTAINER_NAME) == *name);
    let Some(newest) = running.iter().max_by_key(|one| one.created_at).filter(|_| names.iter().all(runs))
    else {
        let has_started = containers.iter().any(|container| !old.contains(&container.id));
        return (if has_started { Own::Started } else { Own::Missing }, None);
    };
    // After a restart of the node, the API still has the status of the former containers.
    let is_in_status = |container: &Container| {
        let statuses = pod.and_then(|pod| pod["status"]["containerStatuses"].as_array());
        let id = format!("containerd://{}", container.id);
        statuses.into_iter().flatten().any(|status| status["containerID"] == *id)
    };
    let mut main = running.iter().filter(|container| names.contains(&label(container, CONTAINER_NAME)));
    let healthy = pod.is_some_and(is_ready) && main.all(|container| is_in_status(container));
    let of = Origin {
        pod: label(newest, POD_NAME).to_owned(),
        uid: label(newest, POD_UID).to_owned(),
        created_at: newest.created_at,
    };
    (Own::Running { healthy, kept: false }, Some(of))
}

/// Whether any container of the checkpoint with this UID runs.
pub(super) fn checkpoint_runs(checkpoint: &str, containers: &[Container]) -> bool {
    containers.iter().any(|container| label(container, POD_UID) == checkpoint && is_running(container))
}

fn is_running(container: &Container) -> bool {
    container.state() == ContainerState::ContainerRunning
}

fn label<'a>(container: &'a Container, name: &str) -> &'a str {
    container.labels.get(name).map(String::as_str).unwrap_or_default()
}

#[cfg(test)]
mod tests;
