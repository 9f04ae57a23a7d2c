//! Registers the node again after its Node object was deleted. A kubelet does so only when it starts.

use std::time::Duration;

use kayak_system::pace::timeout;

use crate::client::mirror;
use crate::node::supervise;
use crate::status::StatusStore;

const SUBJECT: &str = "registration";
/// A kubelet that has just started tries to register at least every 7 s.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Restarts the kubelet once each time the Node is missing.
pub(crate) async fn run(node: String, status_store: StatusStore) {
    let (mut own, mut has_restarted) = (mirror::own_node(&node, &status_store), false);
    loop {
        if !own.current().await.is_empty() {
            has_restarted = false;
            status_store.resolved(SUBJECT);
            own.changed().await;
        } else if timeout(REGISTRATION_TIMEOUT, own.changed()).await.is_ok() || !own.is_current() {
            // The kubelet has registered the node, or gets its time again when the API is back.
        } else if has_restarted {
            let sentence = format!(
                "The cluster does not accept the Node `{node}`: its kubelet started again and could not register it. If \
                 the node was removed, `kayak down` removes the rest."
            );
            status_store.trouble(SUBJECT, &sentence);
        } else {
            tracing::warn!("the Node `{node}` was deleted; restarting the kubelet, which registers it again");
            match supervise::restart("kubelet").await {
                Ok(()) => has_restarted = true,
                Err(error) => {
                    let sentence =
                        format!("The Node `{node}` does not exist: failed to restart the kubelet: {error}.");
                    status_store.trouble(SUBJECT, &sentence);
                }
            }
        }
    }
}
