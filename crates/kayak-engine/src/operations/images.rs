//! Loads a user's images into nodes.

mod archive;
mod contents;
pub mod docker;
#[cfg(any(test, fuzzing))]
mod fuzz;

pub use contents::Unusable;
#[cfg(fuzzing)]
pub use fuzz::decode;

use std::fmt;
use std::fs::File;
use std::io::{self, Seek as _};
use std::time::SystemTime;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::config::image_name::normalize;
use kayak_core::render::registry::{LOADED, LOADED_FILE};

use crate::driver::{Driver, DriverError, ExecIo, NodeId};

/// The script that runs in nodes.
const LOAD: &str = include_str!("images/load.sh");

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("failed to read `{images}`")]
    Read { images: Source, source: io::Error },
    #[error("`{images}` cannot be loaded")]
    Unusable { images: Source, source: Unusable },
    #[error(transparent)]
    Node(#[from] DriverError),
    #[error("containerd on node `{node}` rejects `{images}`: {stderr}")]
    Refused { node: String, images: Source, stderr: String },
    #[error("containerd on node `{node}` does not remove the images: {stderr}")]
    Kept { node: String, stderr: String },
    #[error("an internal task failed")]
    Task(#[source] tokio::task::JoinError),
}

/// Where a user's images are.
#[derive(Debug, Clone)]
pub enum Source {
    /// An OCI layout (directory or archive), or a `docker save` archive.
    File(Utf8PathBuf),
    /// An image of Docker or Podman on this machine.
    Docker(docker::Image),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.fmt(f),
            Self::Docker(image) => image.fmt(f),
        }
    }
}

/// A validated copy of a user's images.
pub struct Images {
    source: Source,
    /// The reference for an image without one.
    name: Option<String>,
    /// An unlinked archive.
    copy: File,
    /// Tells these images from others in a node.
    id: u128,
}

impl Images {
    /// Copies images under the names that the kubelet looks for. Refuses those that no pod could use, or that would replace
    /// the cluster's own. The copy uses disk space in `scratch` until this is dropped.
    pub async fn read(images: Source, name: Option<&str>, scratch: &Utf8Path) -> Result<Self, ImageError> {
        let (name, scratch) = (name.map(str::to_owned), scratch.to_owned());
        let read = tokio::task::spawn_blocking(move || {
            let fail = |source| ImageError::Read { images: images.clone(), source };
            let refuse = |source| ImageError::Unusable { images: images.clone(), source };
            let name = name.as_deref().map(normalize).transpose().map_err(|error| refuse(error.into()))?;
            let copy = tempfile::tempfile_in(&scratch).map_err(fail)?;
            let copied = archive::copy(&images, name.as_deref(), io::BufWriter::new(&copy));
            copied.map_err(|error| error.downcast().map_or_else(fail, refuse))?;
            Ok(Self { source: images, name, copy, id: id() })
        });
        read.await.map_err(ImageError::Task)?
    }

    /// Returns the bytes that a node needs for the images: containerd keeps the layers, and unpacks them, which may double them.
    pub fn size_in_node(&self) -> io::Result<u64> {
        Ok(3 * self.copy.metadata()?.len())
    }

    /// Loads the images into a node's container runtime, and returns their references.
    pub async fn load(&self, driver: &dyn Driver, node: &NodeId) -> Result<Vec<String>, ImageError> {
        let mut copy = &self.copy;
        let rewound = copy.rewind().and_then(|()| copy.try_clone());
        let fail = |source| ImageError::Read { images: self.source.clone(), source };
        let mut input = tokio::fs::File::from_std(rewound.map_err(fail)?);
        let id = self.id.to_string();
        let mut command = ["bash", "-c", LOAD, "load", &id, LOADED, LOADED_FILE].map(str::to_owned).to_vec();
        command.extend(self.name.iter().map(|name| format!("--index-name={name}")));
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let io = ExecIo::Streams { stdin: &mut input, stdout: &mut stdout, stderr: &mut stderr };
        if driver.exec(node, &command, io).await? != 0 {
            let stderr = String::from_utf8_lossy(&stderr).trim().to_owned();
            return Err(ImageError::Refused { node: node.name.clone(), images: self.source.clone(), stderr });
        }
        Ok(String::from_utf8_lossy(&stdout).lines().map(str::to_owned).collect())
    }
}

/// Returns the names of the images that users loaded into a running node.
pub async fn loaded(driver: &dyn Driver, node: &NodeId) -> Result<Vec<String>, DriverError> {
    let images = driver.images(node).await?;
    Ok(images.iter().filter_map(|name| name.strip_prefix(LOADED)).map(str::to_owned).collect())
}

/// Removes loaded images from a running node, which may lack some. Running pods keep their files.
pub async fn remove(driver: &dyn Driver, node: &NodeId, names: &[String]) -> Result<(), ImageError> {
    let mut command = ["ctr", "--namespace=k8s.io", "images", "remove", "--sync"].map(str::to_owned).to_vec();
    command.extend(names.iter().flat_map(|name| [name.clone(), format!("{LOADED}{name}")]));
    let output = driver.output(node, &command).await?;
    if output.code == 0 {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(ImageError::Kept { node: node.name.clone(), stderr })
}

fn id() -> u128 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |now| now.as_nanos())
}
