//! Updates the programs of a machine that joined, which no driver reaches.
//!
//! `kayak up` names a controller in the Node's annotation [`UPDATE_FROM`], and the agent downloads that controller's programs.
//! It keeps their archive, because the machine starts the node with its own, older programs.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err::{self as fs, File};
use kayak_core::base::chain::chain;
use kayak_core::base::format::AGENT;
use kayak_core::base::names::{AGENT_DIGEST, KUBE_APISERVER, UPDATE_FROM};
use kayak_core::base::ports::IMAGES_PORT;
use kayak_core::node::Status;
use kayak_core::object::digest;
use kayak_system::durable::sync_directory;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::{Value, json};

use super::{URL_PATH, install};
use crate::client::cluster::{self, ClusterError};
use crate::client::http_client::{self, HttpError};
use crate::client::mirror::{self, Mirror};
use crate::node::images;
use crate::runner::retry::Retry;
use crate::status::StatusStore;
use crate::system::files;

const ARCHIVES: &str = "/var/lib/kayak/programs";
const DOWNLOAD: &str = "/var/lib/kayak/programs/download.tar";
/// The archive from its installation until its programs work. A restart of the node discards it.
const UNCONFIRMED: &str = "/var/lib/kayak/programs/unconfirmed.tar";
/// Exists once an agent has installed programs since the node started.
const INSTALLED_FILE: &str = "/run/kayak/programs";
const SUBJECT: &str = "programs";
/// After a failed download, which may have been 300 MB.
const PAUSE_AFTER_DOWNLOAD: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum JoinedError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("`{0}` is no controller")]
    NoController(String),
    #[error(transparent)]
    Download(#[from] HttpError),
    #[error(transparent)]
    File(#[from] io::Error),
}

/// Installs the downloaded programs again if the node has just started. Returns whether it did.
pub(crate) fn restore() -> bool {
    if !Path::new(ARCHIVES).exists() || Path::new(INSTALLED_FILE).exists() {
        return false;
    }
    let restored = files::remove(Path::new(UNCONFIRMED)).and_then(|()| archive_path()).and_then(|path| {
        if path.exists() {
            install_file(&path).map(|()| true)
        } else {
            fs::remove_dir_all(ARCHIVES).map(|()| false)
        }
    });
    restored.unwrap_or_else(|error| {
        tracing::error!("the node starts with the programs of its machine: {error}");
        false
    })
}

/// The archive is named after the machine's kayak, which runs as init: another kayak there brings its own programs.
fn archive_path() -> io::Result<PathBuf> {
    Ok(Path::new(ARCHIVES).join(digest(&fs::read("/proc/1/exe")?)).with_extension("tar"))
}

fn install_file(archive: &Path) -> io::Result<()> {
    files::write(Path::new(INSTALLED_FILE), &[])?;
    install(File::open(archive)?, Path::new("/"))
}

pub(crate) async fn run(node: String, status_store: StatusStore) {
    let (own, mut retry) = (mirror::own_node(&node, &status_store), Retry::new(&status_store));
    loop {
        match follow(&node, own.clone(), &status_store).await {
            // The agent is being replaced. Meanwhile the mirror may still have the annotation.
            Ok(()) => return,
            // Other parts of the agent report an API or a certificate that is missing.
            Err(error @ JoinedError::Cluster(_)) => {
                tracing::debug!("{}", chain(&error));
            }
            Err(error) => {
                status_store
                    .trouble(SUBJECT, &format!("The node keeps its former programs: {}.", chain(&error)));
                tokio::time::sleep(PAUSE_AFTER_DOWNLOAD).await;
            }
        }
        retry.pause().await;
    }
}

/// Reports this agent when its units work, until it is asked to update the node.
async fn follow(
    node: &str,
    mut object: Mirror<Value>,
    status_store: &StatusStore,
) -> Result<(), JoinedError> {
    let works = |status: &Status| !status.units.is_empty() && status.units.values().all(|unit| unit.ready);
    let (mut own, mut annotations) = (None, Value::Null);
    loop {
        tokio::select! {
            mut nodes = object.next() => {
                annotations = nodes.pop().map_or(Value::Null, |mut node| node["metadata"]["annotations"].take());
            }
            _ = status_store.wait(works), if own.is_none() && annotations.is_object() => own = Some(confirm()?),
        }
        if let Some(controller) = annotations[UPDATE_FROM].as_str() {
            if let Err(error) = download(server_of(controller, status_store)?).await {
                files::remove(Path::new(DOWNLOAD))?;
                return Err(error);
            }
            let annotated =
                cluster::annotate_node(node, json!({ UPDATE_FROM: null, AGENT_DIGEST: "" })).await;
            kill_process(getpid(), Signal::HUP).map_err(io::Error::from)?;
            return Ok(annotated?);
        }
        if own.as_ref().is_some_and(|own| annotations[AGENT_DIGEST] != *own) {
            cluster::annotate_node(node, json!({ AGENT_DIGEST: own })).await?;
        }
        status_store.resolved(SUBJECT);
    }
}

/// Keeps the programs, which work, for the next start of the node. Returns the value of [`AGENT_DIGEST`].
fn confirm() -> io::Result<String> {
    if fs::exists(UNCONFIRMED)? {
        fs::rename(UNCONFIRMED, archive_path()?)?;
        sync_directory(Path::new(ARCHIVES))?;
    }
    Ok(format!("{AGENT}-{}", digest(&fs::read("/proc/self/exe")?)))
}

/// Workers have serving certificates too, so only the address of a known controller is trusted.
fn server_of(controller: &str, status_store: &StatusStore) -> Result<SocketAddr, JoinedError> {
    let instances = status_store.status().frontends.remove(KUBE_APISERVER).unwrap_or_default();
    let instance = instances.iter().find(|instance| instance.node.as_deref() == Some(controller));
    let instance = instance.ok_or_else(|| JoinedError::NoController(controller.into()))?;
    Ok(SocketAddr::new(instance.address, IMAGES_PORT))
}

/// Downloads the programs and installs them.
async fn download(server: SocketAddr) -> Result<(), JoinedError> {
    tracing::info!(%server, "downloading programs");
    let tls = images::client(server)?;
    fs::create_dir_all(ARCHIVES)?;
    let mut file = fs::tokio::File::create(DOWNLOAD).await?;
    http_client::download(server, &tls, URL_PATH, &mut file).await?;
    file.sync_all().await?;
    // The load balancer runs on this thread.
    let installed = tokio::task::spawn_blocking(|| {
        install_file(Path::new(DOWNLOAD))?;
        fs::rename(DOWNLOAD, UNCONFIRMED)
    });
    Ok(installed.await.map_err(io::Error::from)??)
}
