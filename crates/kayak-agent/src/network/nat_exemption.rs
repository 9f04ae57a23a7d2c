//! Exempts the node's own connections to the API, to etcd and to the kubelet from address translation.
//!
//! Users may create a Service with a controller's address and port, or a pod with such a `hostPort`. The rules of
//! kube-proxy or of the CNI plugin would then redirect the connections of agents, kubelets and kube-proxy. Without the
//! API, kube-proxy would never notice that the object was deleted.

mod rules;

use std::convert::Infallible;
use std::io;

use kayak_core::node::{NAT_EXEMPTION_TABLE, NodeConfig};
use tokio::sync::watch;

use crate::network::load_balancer::Peers;
use crate::network::nftables;
use crate::runner::retry;
use crate::status::StatusStore;

const SUBJECT: &str = "NAT exemption";

/// Writes the rules, and again when another program deletes them.
pub(crate) async fn run(config: NodeConfig, controllers: watch::Receiver<Peers>, status_store: StatusStore) {
    let consequence = "A Service or a pod's `hostPort` may cut this node off from the API";
    retry::keep(&status_store, SUBJECT, consequence, || keep(&config, controllers.clone(), &status_store))
        .await;
}

async fn keep(
    config: &NodeConfig,
    mut controllers: watch::Receiver<Peers>,
    status_store: &StatusStore,
) -> io::Result<Infallible> {
    let deletions = nftables::Deletions::watch()?;
    loop {
        let rules = rules::render(config, &controllers.borrow_and_update());
        nftables::run(&["--file", "-"], &rules).await?;
        status_store.resolved(SUBJECT);
        tokio::select! {
            // The last known controllers stay if the sender is gone.
            Ok(()) = controllers.changed() => {}
            deleted = deletions.of_table(NAT_EXEMPTION_TABLE) => deleted?,
        }
    }
}

#[cfg(test)]
mod tests;
