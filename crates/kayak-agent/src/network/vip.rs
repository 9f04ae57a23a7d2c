//! The virtual IP for clients outside the cluster, which a living controller has.
//!
//! The holder of a Lease has the address. The Lease is in etcd, and only a controller whose own API server is ready
//! acquires it. A holder that cannot renew the Lease removes the address before another controller may acquire the
//! Lease.

mod announce;
mod election;
mod lease;
pub(crate) mod link;

use std::convert::Infallible;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::node::{NodeConfig, Status, vip_label};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::status::StatusStore;
use election::{Observed, RENEW_DEADLINE, RENEW_INTERVAL};
use lease::{Lease, Record};
use link::{LinkError, VirtualAddress};

const RETRY: Duration = Duration::from_millis(200);
const SUBJECT: &str = "virtual address";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Vip {
    address: VirtualAddress,
    node: String,
    kubeconfig: String,
}

impl Vip {
    /// Returns `None` if the cluster has no virtual IP, or the node is not a controller.
    pub(crate) fn of(config: &NodeConfig) -> Option<Self> {
        let address = VirtualAddress {
            address: config.controller.as_ref()?.vip?,
            label: vip_label(&config.cluster),
            node_address: config.address,
            interface: config.interface.clone(),
        };
        Some(Self { address, node: config.name.clone(), kubeconfig: config.kubeconfig.clone() })
    }
}

/// Runs until `ending` is true, then releases the lease.
pub(crate) async fn run(vip: Vip, status_store: StatusStore, mut ending: watch::Receiver<bool>) {
    let lease = Lease::new(vip.kubeconfig, vip.node);
    let mut candidate = Candidate { lease, vip: vip.address, status_store };
    // The result is not `Send`, so it must not leave this block.
    let ended = async { drop(ending.wait_for(|ending| *ending).await) };
    tokio::select! {
        never = candidate.run() => match never {},
        () = ended => {}
    }
    candidate.release().await;
}

struct Candidate {
    lease: Lease,
    vip: VirtualAddress,
    status_store: StatusStore,
}

/// The lease while this node holds it.
struct Term {
    record: Record,
    /// When the last successful renewal began.
    renewed: Instant,
}

impl Candidate {
    async fn run(&mut self) -> Infallible {
        let mut term = self.resume().await;
        loop {
            let current = match term.take() {
                Some(term) => term,
                None => self.acquire().await,
            };
            if let Err(error) = self.hold(current).await {
                let sentence = format!("The virtual address cannot be added: {}.", chain(&error));
                self.status_store.trouble(SUBJECT, &sentence);
                self.release().await;
                sleep(RETRY).await;
            }
        }
    }

    /// Returns the term of an earlier agent if it can be renewed. Otherwise removes the address that the agent may have
    /// left.
    async fn resume(&mut self) -> Option<Term> {
        let renewed = Instant::now();
        if let Ok(Some(record)) = self.lease.get().await
            && self.lease.is_mine(&record)
            && let Ok(record) = self.lease.write(Some(&record)).await
        {
            return Some(Term { record, renewed });
        }
        if let Err(error) = self.vip.remove_stale() {
            let sentence = format!("A stale virtual address cannot be removed: {}.", chain(&error));
            self.status_store.trouble(SUBJECT, &sentence);
        }
        None
    }

    async fn acquire(&mut self) -> Term {
        let mut observed = Observed::default();
        loop {
            wait_for_own_api(&self.status_store, true).await;
            let checked = Instant::now();
            match self.lease.get().await {
                Ok(record) => {
                    let lease = record.as_ref().map(|it| (it.holder.as_str(), it.version.as_str()));
                    if observed.may_acquire(lease, self.lease.node(), Instant::now()) {
                        let renewed = Instant::now();
                        match self.lease.write(record.as_ref()).await {
                            Ok(record) => return Term { record, renewed },
                            // Another controller may have been faster.
                            Err(error) => tracing::debug!("did not acquire the lease: {}", chain(&error)),
                        }
                    }
                }
                Err(error) => tracing::debug!("{}", chain(&error)),
            }
            sleep_until(observed.next_check(checked)).await;
        }
    }

    /// Has the address while the lease is renewed and the own API server is ready.
    async fn hold(&mut self, term: Term) -> Result<(), LinkError> {
        let (held, address) = (self.vip.add()?, self.vip.address);
        self.status_store.resolved(SUBJECT);
        self.status_store.vip(Some(address));
        tracing::info!(%address, "this node has the virtual address");
        let status_store = self.status_store.clone();
        let lost = tokio::select! {
            reason = self.renew(term) => Some(reason),
            () = wait_for_own_api(&status_store, false) => None,
        };
        let reason = lost.as_deref().unwrap_or("its API server is not ready");
        tracing::info!(%address, "this node gives up the virtual address: {reason}");
        // Before the lease is released.
        drop(held);
        self.status_store.vip(None);
        if lost.is_none() {
            self.release().await;
        }
        Ok(())
    }

    /// Renews the lease until the deadline is missed. Returns the reason.
    async fn renew(&mut self, Term { mut record, mut renewed }: Term) -> String {
        loop {
            sleep_until(renewed + RENEW_INTERVAL).await;
            let mut reason = "no API server answers in time".to_owned();
            loop {
                let started = Instant::now();
                match timeout_at(renewed + RENEW_DEADLINE, self.lease.write(Some(&record))).await {
                    Ok(Ok(now)) => {
                        (record, renewed) = (now, started);
                        break;
                    }
                    Ok(Err(error)) => reason = chain(&error),
                    Err(_) => return reason,
                }
                sleep(RETRY).await;
                // A conflict may come from an earlier renewal of this node, whose response was lost.
                match timeout_at(renewed + RENEW_DEADLINE, self.lease.get()).await {
                    Ok(Ok(Some(now))) if self.lease.is_mine(&now) => record = now,
                    Ok(Ok(_)) => return "another controller has the lease".into(),
                    Ok(Err(_)) => {}
                    Err(_) => return reason,
                }
            }
        }
    }

    async fn release(&mut self) {
        if let Err(error) = self.lease.release().await {
            tracing::debug!("the lease expires by itself: {}", chain(&error));
        }
    }
}

/// Waits until an API server of this node is ready, or until none is.
async fn wait_for_own_api(status_store: &StatusStore, ready: bool) {
    let is_ready = |status: &Status| {
        let mut instances = status.frontends.get(KUBE_APISERVER).into_iter().flatten();
        instances.any(|instance| instance.node.is_none() && instance.ready)
    };
    drop(status_store.wait(|status| is_ready(status) == ready).await);
}
