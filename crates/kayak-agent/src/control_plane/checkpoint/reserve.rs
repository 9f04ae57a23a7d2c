//! Counts this node's pods, and runs placeholders as [`Reserve`] decides.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kayak_core::base::paths::MANIFEST_DIR;
use kayak_core::node::checkpoint::COMPONENTS;
use kayak_core::node::checkpoint::reserve::{PLACEHOLDER_PREFIX, Reserve};

use super::node_pods::{self, NodePod};
use crate::client::mirror::Mirror;
use crate::runner::retry::keep;
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "room for checkpoints";

/// With less room than this the scheduler may be giving it to pods, one of which a new placeholder would displace.
const PLENTY: usize = 10;
/// Room that stayed free for this time is not wanted by the scheduler.
const QUIET: Duration = Duration::from_secs(20);

pub(super) fn placeholder(component: &str) -> PathBuf {
    Path::new(MANIFEST_DIR).join(format!("{PLACEHOLDER_PREFIX}{component}.json"))
}

pub(crate) async fn run(node: String, reserve: Reserve, status_store: StatusStore) {
    let pods = node_pods::watch(&node, &status_store);
    let consequence = "No room is reserved for checkpoints";
    keep(&status_store, SUBJECT, consequence, || follow(pods.clone(), &reserve, &status_store)).await;
}

async fn follow(
    mut pods: Mirror<NodePod>,
    reserve: &Reserve,
    status_store: &StatusStore,
) -> io::Result<Infallible> {
    let mut is_quiet = false;
    loop {
        let count = pods.current().await.iter().filter(|pod| !pod.is_of_agent).count();
        let checkpoints = status_store.status().checkpoints;
        // A node that stops being a controller reports no checkpoints.
        if !checkpoints.is_empty() {
            place(reserve, count, is_quiet)?;
            status_store.resolved(SUBJECT);
        }
        is_quiet = tokio::select! {
            () = tokio::time::sleep(QUIET) => pods.is_current(),
            // The scheduler counts a stopped checkpoint until its container has ended.
            _ = status_store.wait(|status| status.checkpoints != checkpoints) => pods.is_current(),
            () = pods.changed() => false,
        };
    }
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
