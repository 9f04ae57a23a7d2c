//! Requests to containerd's CRI service.

use std::time::Duration;

use kayak_core::base::paths::CRI_SOCKET;
use kayak_core::object::{Object, ObjectError, list};
use kayak_cri::v1::{
    Container, ContainerFilter, ContainerState, ContainerStateValue, ListContainersRequest,
    ListPodSandboxRequest, PodSandbox, StopContainerRequest,
};
use kayak_cri::{CONTAINER_NAME, ConnectError, POD_NAMESPACE, POD_UID, RuntimeClient};

#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the runtime failed to {action}")]
    Request {
        action: &'static str,
        #[source]
        source: Box<tonic::Status>,
    },
    #[error("failed to find the images of a manifest")]
    Manifest(#[source] ObjectError),
}

impl RuntimeError {
    /// Returns a function for `map_err`.
    pub(crate) fn failed_to(action: &'static str) -> impl Fn(tonic::Status) -> Self {
        move |status| Self::Request { action, source: Box::new(status) }
    }
}

pub(crate) async fn connect() -> Result<RuntimeClient, RuntimeError> {
    Ok(kayak_cri::connect(CRI_SOCKET).await?)
}

pub(crate) async fn containers(
    runtime: &mut RuntimeClient,
    filter: ContainerFilter,
) -> Result<Vec<Container>, RuntimeError> {
    let response = runtime.list_containers(ListContainersRequest { filter: Some(filter) }).await;
    Ok(response.map_err(RuntimeError::failed_to("list containers"))?.into_inner().containers)
}

pub(crate) async fn sandboxes(runtime: &mut RuntimeClient) -> Result<Vec<PodSandbox>, RuntimeError> {
    let response = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await;
    Ok(response.map_err(RuntimeError::failed_to("list pods"))?.into_inner().items)
}

/// Stops a container of a pod. The kubelet starts it again.
pub(crate) async fn stop(pod_uid: &str, name: &str, grace: Duration) -> Result<(), RuntimeError> {
    let labels = [(POD_UID, pod_uid), (CONTAINER_NAME, name)];
    let filter = ContainerFilter {
        state: Some(ContainerStateValue { state: ContainerState::ContainerRunning.into() }),
        label_selector: labels.map(|(label, value)| (label.to_owned(), value.to_owned())).into(),
        ..ContainerFilter::default()
    };
    let mut runtime = connect().await?;
    for container in containers(&mut runtime, filter).await? {
        let timeout = grace.as_secs().cast_signed();
        let stopped = runtime.stop_container(StopContainerRequest { container_id: container.id, timeout });
        stopped.await.map_err(RuntimeError::failed_to("stop a container"))?;
    }
    Ok(())
}

/// Pulls the images of a pod's manifest that the node does not have.
pub(crate) async fn ensure_images(manifest: &str) -> Result<(), RuntimeError> {
    for pod in Object::parse_all(manifest).map_err(RuntimeError::Manifest)? {
        for image in list(&pod.value()["spec"]["containers"]).filter_map(|it| it["image"].as_str()) {
            kayak_cri::ensure_image(CRI_SOCKET, image)
                .await?
                .map_err(RuntimeError::failed_to("pull an image"))?;
        }
    }
    Ok(())
}

/// Lists the running containers in `kube-system`.
pub(crate) async fn running_system_containers() -> Result<Vec<Container>, RuntimeError> {
    let filter = ContainerFilter {
        state: Some(ContainerStateValue { state: ContainerState::ContainerRunning.into() }),
        label_selector: [(POD_NAMESPACE.to_owned(), "kube-system".to_owned())].into(),
        ..ContainerFilter::default()
    };
    containers(&mut connect().await?, filter).await
}
