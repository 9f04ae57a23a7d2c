//! Counts this node's pods, and runs placeholders as [`Reserve`] decides.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use kayak_core::chain::chain;
use kayak_core::checkpoint::reserve::{PLACEHOLDER_PREFIX, Reserve};
use kayak_core::checkpoint::{COMPONENTS, is_checkpoint};
use kayak_core::paths::{KUBELET_KUBECONFIG, MANIFEST_DIR};
use kube::api::{Api, PartialObjectMeta};
use kube::runtime::watcher::{self, Event, watcher};

use crate::cluster::{self, ApiError, ClusterError};
use crate::files;
use crate::raw::Raw;
use crate::status::StatusStore;

const SUBJECT: &str = "room for checkpoints";
const RETRY: Duration = Duration::from_secs(1);

/// With less room than this the scheduler may be giving it to pods, one of which a new placeholder would displace.
const PLENTY: usize = 10;
/// Room that stayed free for this time is not wanted by the scheduler.
const QUIET: Duration = Duration::from_secs(20);

type Metadata = Raw<PartialObjectMeta<Pod>>;

#[derive(Debug, thiserror::Error)]
enum ReserveError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Watch(#[from] ApiError),
    #[error(transparent)]
    File(#[from] io::Error),
}

pub(super) fn placeholder(component: &str) -> PathBuf {
    Path::new(MANIFEST_DIR).join(format!("{PLACEHOLDER_PREFIX}{component}.json"))
}

pub(crate) async fn run(node: String, reserve: Reserve, status_store: StatusStore) {
    loop {
        match follow(&node, &reserve, &status_store).await {
            Ok(()) => {}
            Err(ReserveError::File(error)) => {
                status_store.trouble(SUBJECT, &format!("No room is reserved for checkpoints: {error}."));
            }
            // Other parts of the agent report an API or a certificate that is missing.
            Err(error) => tracing::debug!("{}", chain(&error)),
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn follow(node: &str, reserve: &Reserve, status_store: &StatusStore) -> Result<(), ReserveError> {
    let counted = format!("spec.nodeName={node},status.phase!=Failed,status.phase!=Succeeded");
    let api = Api::<Metadata>::all(cluster::client(KUBELET_KUBECONFIG).await?);
    let mut events = pin!(watcher(api, watcher::Config::default().fields(&counted)));
    let (mut pods, mut is_listed) = (BTreeSet::new(), false);
    let mut is_quiet = false;
    loop {
        let checkpoints = status_store.status().checkpoints;
        // A node that stops being a controller reports no checkpoints.
        if is_listed && !checkpoints.is_empty() {
            place(reserve, pods.len(), is_quiet)?;
            status_store.resolved(SUBJECT);
        }
        is_quiet = false;
        tokio::select! {
            () = tokio::time::sleep(QUIET) => is_quiet = true,
            // The scheduler counts a stopped checkpoint until its container has ended.
            _ = status_store.wait(|status| status.checkpoints != checkpoints) => is_quiet = true,
            event = events.try_next() => match event.map_err(ApiError::from)? {
                Some(Event::Init) => (pods, is_listed) = (BTreeSet::new(), false),
                Some(Event::InitDone) => is_listed = true,
                Some(Event::InitApply(pod) | Event::Apply(pod)) => pods.extend(uid(pod)),
                Some(Event::Delete(pod)) => drop(uid(pod).map(|uid| pods.remove(&uid))),
                None => return Ok(()),
            },
        }
    }
}

/// Returns `None` for placeholders and checkpoints.
fn uid(pod: Metadata) -> Option<String> {
    let is_own = pod.is_annotated("kubernetes.io/config.mirror")
        && (is_checkpoint(pod.name()) || pod.name().starts_with(PLACEHOLDER_PREFIX));
    (!is_own).then(|| pod.into_value()["metadata"]["uid"].to_string())
}

/// Runs a placeholder for each checkpoint that does not run, as far as there is room.
fn place(reserve: &Reserve, pods: usize, is_quiet: bool) -> io::Result<()> {
    let (active, idle): (Vec<_>, Vec<_>) =
        COMPONENTS.into_iter().partition(|it| super::manifest(it).exists());
    let has_placeholders = idle.iter().any(|component| placeholder(component).exists());
    let room = reserve.room(pods, has_placeholders).saturating_sub(active.len());
    let (with, without) = idle.split_at(room.min(idle.len()));
    without.iter().try_for_each(|component| files::remove(&placeholder(component)))?;
    for component in with {
        let (path, pod) = (placeholder(component), reserve.placeholder(component).to_string().into_bytes());
        if files::read_if_exists(&path)?.map_or(is_quiet || room >= PLENTY, |placed| placed != pod) {
            files::write_private(&path, &pod)?;
        }
    }
    Ok(())
}
