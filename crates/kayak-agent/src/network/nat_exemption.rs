//! Exempts the node's own connections to the API, to etcd and to the kubelet from address translation.
//!
//! Users may create a Service with a controller's address and port, or a pod with such a `hostPort`. The rules of
//! kube-proxy or of the CNI plugin would then redirect the connections of agents, kubelets and kube-proxy. Without the
//! API, kube-proxy would never notice that the object was deleted.

mod rules;

use std::convert::Infallible;
use std::io;

use kayak_core::node::{NAT_EXEMPTION_TABLE, NodeConfig};
use kayak_system::netlink::Events;
use rustix::net::netlink::NETFILTER;
use tokio::sync::watch;

use crate::network::load_balancer::Peers;
use crate::runner::retry;
use crate::status::StatusStore;
use crate::system::command;

const SUBJECT: &str = "NAT exemption";

#[derive(Debug, thiserror::Error)]
enum ExemptionError {
    #[error(transparent)]
    Nft(io::Error),
    #[error("failed to receive events of nftables")]
    Events(#[source] io::Error),
}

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
) -> Result<Infallible, ExemptionError> {
    /// The bit of `NFNLGRP_NFTABLES` in linux/netfilter/nfnetlink.h.
    const NFTABLES: u32 = 1 << 6;
    let events = Events::subscribe(Some(NETFILTER), NFTABLES).map_err(ExemptionError::Events)?;
    loop {
        let rules = rules::render(config, &controllers.borrow_and_update());
        nft(&["--file", "-"], &rules).await?;
        status_store.resolved(SUBJECT);
        tokio::select! {
            // The last known controllers stay if the sender is gone.
            Ok(()) = controllers.changed() => {}
            deleted = wait_for_deletion(&events) => deleted?,
        }
    }
}

/// Waits until the table does not exist any more.
async fn wait_for_deletion(events: &Events) -> Result<(), ExemptionError> {
    /// `NFNL_SUBSYS_NFTABLES` and `NFT_MSG_DELTABLE` in linux/netfilter/nfnetlink.h and nf_tables.h.
    const DELETED_TABLE: u16 = 10 << 8 | 2;
    loop {
        events.next_of_kind(DELETED_TABLE).await.map_err(ExemptionError::Events)?;
        let tables = nft(&["list", "tables", "inet"], "").await?;
        if !tables.lines().any(|line| line.split(' ').next_back() == Some(NAT_EXEMPTION_TABLE)) {
            return Ok(());
        }
    }
}

async fn nft(arguments: &[&str], input: &str) -> Result<String, ExemptionError> {
    command::run("nft", arguments, input).await.map_err(ExemptionError::Nft)
}

#[cfg(test)]
mod tests;
