//! A client of the Container Runtime Interface, version 1, and of containerd's list of images.

use std::path::{Path, PathBuf};

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint, Uri};

/// Generated from `proto/api.proto`.
#[expect(clippy::all, clippy::pedantic, reason = "upstream's comments are not written for rustdoc")]
pub mod v1 {
    tonic::include_proto!("runtime.v1");
}

/// Generated from `proto/images.proto`.
#[expect(clippy::pedantic, reason = "generated code")]
pub mod containerd {
    tonic::include_proto!("containerd.services.images.v1");
}

/// Encodes and decodes the messages in [`v1`].
pub use prost::Message;

pub type RuntimeClient = v1::runtime_service_client::RuntimeServiceClient<Channel>;

// Labels that the kubelet sets on containers and sandboxes.
pub const POD_UID: &str = "io.kubernetes.pod.uid";
pub const POD_NAME: &str = "io.kubernetes.pod.name";
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// An annotation of containers.
pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";

#[derive(Debug, thiserror::Error)]
#[error("failed to connect to the runtime at `{}`", socket.display())]
pub struct ConnectError {
    socket: PathBuf,
    #[source]
    source: tonic::transport::Error,
}

/// Connects to the runtime that listens on the unix socket.
pub async fn connect(socket: impl AsRef<Path>) -> Result<RuntimeClient, ConnectError> {
    // As in the kubelet (cri-client's maxMsgSize): lists of containers can exceed the default of 4 MiB.
    Ok(RuntimeClient::new(channel(socket.as_ref()).await?).max_decoding_message_size(16 << 20))
}

/// Pulls an image, unless the runtime has it.
pub async fn ensure_image(
    socket: impl AsRef<Path>,
    reference: &str,
) -> Result<Result<(), tonic::Status>, ConnectError> {
    let mut client = v1::image_service_client::ImageServiceClient::new(channel(socket.as_ref()).await?);
    let image = Some(v1::ImageSpec { image: reference.into(), ..v1::ImageSpec::default() });
    let status = client.image_status(v1::ImageStatusRequest { image: image.clone(), verbose: false }).await;
    Ok(match status.map(|status| status.into_inner().image) {
        Ok(None) => client
            .pull_image(v1::PullImageRequest { image, ..v1::PullImageRequest::default() })
            .await
            .map(drop),
        found => found.map(drop),
    })
}

/// Lists the images that the kubelet does not delete: those of the cluster, and those that users loaded.
pub async fn pinned_images(
    socket: impl AsRef<Path>,
) -> Result<Result<Vec<containerd::Image>, tonic::Status>, ConnectError> {
    let mut client = containerd::images_client::ImagesClient::new(channel(socket.as_ref()).await?);
    let filters = vec![r#"labels."io.cri-containerd.pinned"==pinned"#.to_owned()];
    let mut request = tonic::Request::new(containerd::ListImagesRequest { filters });
    request
        .metadata_mut()
        .insert("containerd-namespace", tonic::metadata::MetadataValue::from_static("k8s.io"));
    Ok(client.list(request).await.map(|response| response.into_inner().images))
}

async fn channel(socket: &Path) -> Result<Channel, ConnectError> {
    let path = socket.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // The name is not resolved, but containerd refuses requests whose `:authority` is not a host name.
    Endpoint::from_static("http://localhost")
        .connect_with_connector(connector)
        .await
        .map_err(|source| ConnectError { socket: socket.to_owned(), source })
}
