//! Loads a user's images into nodes.

mod archive;
pub mod docker;

use std::fmt;
use std::fs::File;
use std::io::{self, Seek as _};
use std::time::SystemTime;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::is_own_image;
use kayak_core::registry::{LOADED, LOADED_FILE};

use crate::driver::{Driver, DriverError, ExecIo, NodeId};

/// The script that runs in nodes.
const LOAD: &str = include_str!("images/load.sh");

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("failed to read `{images}`")]
    Read { images: Source, source: io::Error },
    #[error("`{images}` has an image named `{name}`, and `kayak.local` is for the cluster's own images")]
    Reserved { images: Source, name: String },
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
    /// Copies images, and refuses those that would replace the cluster's own. The copy uses disk space in `scratch` until
    /// this is dropped.
    pub async fn read(images: Source, name: Option<&str>, scratch: &Utf8Path) -> Result<Self, ImageError> {
        let (name, scratch) = (name.map(str::to_owned), scratch.to_owned());
        let read = tokio::task::spawn_blocking(move || {
            let fail = |source| ImageError::Read { images: images.clone(), source };
            let copy = tempfile::tempfile_in(&scratch).map_err(fail)?;
            let texts = archive::copy(&images, io::BufWriter::new(&copy)).map_err(fail)?;
            match texts.into_iter().chain(name.clone()).find(|name| is_own_image(name)) {
                Some(name) => Err(ImageError::Reserved { images, name }),
                None => Ok(Self { source: images, name, copy, id: id() }),
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn images_with_reserved_names_are_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let scratch = Utf8Path::from_path(scratch.path()).unwrap();
        let index = scratch.join("index.json");
        for (key, own) in [
            ("io.containerd.image.name", "kayak.local/kubernetes:v1.36.3"),
            ("org.opencontainers.image.ref.name", "docker.io/KAYAK.local/pause@sha256:00"),
        ] {
            std::fs::write(&index, format!(r#"{{"manifests":[{{"annotations":{{"{key}":"{own}"}}}}]}}"#))
                .unwrap();
            let refused =
                Images::read(Source::File(scratch.into()), None, scratch).await.err().unwrap().to_string();
            assert!(refused.contains(&format!("`{own}`")), "{refused}");
        }
        std::fs::write(&index, "{}").unwrap();
        assert!(Images::read(Source::File(scratch.into()), Some("example/web:1"), scratch).await.is_ok());
        let refused = Images::read(Source::File(scratch.into()), Some("kayak.local/etcd:v3"), scratch).await;
        assert!(matches!(refused, Err(ImageError::Reserved { name, .. }) if name == "kayak.local/etcd:v3"));
    }
}
