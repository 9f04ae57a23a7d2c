//! Finds dead nodes within seconds, by requests to their kubelets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kayak_core::base::paths::CA_FILE;
use kayak_core::base::ports::KUBELET_PORT;
use kayak_core::node::services::Node;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::http_client::{Connection, HttpError};
use crate::client::tls::TlsClient;

const INTERVAL: Duration = Duration::from_millis(500);
/// Leaves half of five seconds for the rest of a failover.
const SILENCE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Liveness {
    /// Whether each address is dead, and the task that finds out.
    probes: BTreeMap<IpAddr, (Arc<AtomicBool>, JoinSet<()>)>,
    change: Arc<Notify>,
}

impl Liveness {
    /// Returns the names of the dead ones among these nodes, and probes only these nodes from now on.
    pub(super) fn dead(&mut self, nodes: &[Node]) -> BTreeSet<String> {
        let nodes: Vec<_> =
            nodes.iter().filter_map(|node| Some((&node.name, *node.host.addresses.first()?))).collect();
        self.probes.retain(|probed, _| nodes.iter().any(|(_, address)| address == probed));
        let is_dead = |&(_, address): &(_, IpAddr)| {
            let (is_dead, task) = self.probes.entry(address).or_default();
            if task.is_empty() {
                task.spawn(probe(address, Arc::clone(is_dead), Arc::clone(&self.change)));
            }
            is_dead.load(Ordering::Relaxed)
        };
        nodes.into_iter().filter(is_dead).map(|(name, _)| name.clone()).collect()
    }

    pub(super) async fn changed(&self) {
        self.change.notified().await;
    }
}

async fn probe(address: IpAddr, is_dead: Arc<AtomicBool>, change: Arc<Notify>) {
    let mut connection = None;
    loop {
        let answered = async {
            while ask(address, &mut connection).await.is_err() {
                sleep(INTERVAL).await;
            }
        };
        let is_silent = timeout(SILENCE, answered).await.is_err();
        if is_dead.swap(is_silent, Ordering::Relaxed) != is_silent {
            tracing::info!(%address, is_silent, "a node's kubelet stopped or began to answer");
            change.notify_one();
        }
        sleep(INTERVAL).await;
    }
}

/// Any answer counts, so no credentials are needed.
async fn ask(address: IpAddr, kept: &mut Option<Connection>) -> Result<(), HttpError> {
    let mut connection = if let Some(connection) = kept.take() {
        connection
    } else {
        let tls = TlsClient::new(&address.to_string(), CA_FILE.into(), None).map_err(HttpError::Tls)?;
        Connection::open((address, KUBELET_PORT).into(), Some(&tls)).await?
    };
    connection.get("/").await?;
    *kept = Some(connection);
    Ok(())
}
