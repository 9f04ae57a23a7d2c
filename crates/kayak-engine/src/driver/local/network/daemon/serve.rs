//! The network daemon's loop.

use std::convert::Infallible;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_system::netlink::Events;
use rustix::net::netlink::NETFILTER;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout_at};

use super::copies::Copies;
use super::relay::Relay;
use crate::driver::ClusterSpec;
use crate::driver::local::lifecycle::recorded_network;
use crate::driver::local::network::{Tools, firewall, isolation};
use crate::driver::local::{LocalError, Paths, paths};

/// The bit of `NFNLGRP_NFTABLES` in linux/netfilter/nfnetlink.h.
const NFTABLES: u32 = 1 << 6;
/// A reload consists of many changes.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// How often iptables-legacy is read, and a failed repair is repeated.
const POLL: Duration = Duration::from_secs(3);
/// Repairs in a row after which the daemon slows down: another program may remove what it adds.
const BURST: u32 = 5;

/// Runs the network daemon of a cluster. It waits for a byte on its standard input, and writes one when it serves.
pub async fn serve(paths: &Paths, cluster: &str) -> Result<Infallible, LocalError> {
    paths::check_name(cluster)?;
    rustix::process::setsid().map_err(|error| LocalError::Daemon(error.into()))?;
    tokio::io::stdin().read_u8().await.map_err(LocalError::Daemon)?;
    let events = Events::subscribe(Some(NETFILTER), NFTABLES).map_err(LocalError::Daemon)?;
    if let Some(relay) = Relay::bind(&recorded_network(paths, cluster)?.0)? {
        tokio::spawn(relay.run());
    }
    let mut stdout = tokio::io::stdout();
    let reported = async { stdout.write_all(b"\n").await.and(stdout.flush().await) };
    if let Err(error) = reported.await {
        tracing::warn!("the kayak that has started this daemon is gone: {error}");
    }
    let (mut copies, mut repairs, mut last_error) = (Copies::default(), 0, None);
    loop {
        let repaired = async {
            let (spec, tools) = recorded_network(paths, cluster)?;
            repair(paths, &spec, &tools, &mut copies).await
        };
        let repaired = repaired.await.map_err(|error| chain(&error));
        repairs = if repaired == Ok(false) { 0 } else { repairs + 1 };
        // The log is in memory, and must not grow with each attempt.
        match &repaired {
            Ok(true) if repairs <= BURST => {
                tracing::warn!("restored the cluster's rules after a change of the firewall");
            }
            Err(error) if last_error.as_ref() != Some(error) => {
                tracing::warn!("failed to restore the rules: {error}");
            }
            Ok(_) | Err(_) => {}
        }
        last_error = repaired.err();
        if repairs > BURST {
            sleep(POLL).await;
        }
        wait_for_change(&events, last_error.is_some()).await?;
    }
}

async fn wait_for_change(events: &Events, has_failed: bool) -> Result<(), LocalError> {
    loop {
        match timeout_at(Instant::now() + POLL, events.next()).await {
            Ok(event) => break event.map_err(LocalError::Daemon)?,
            Err(_) if has_failed || firewall::has_legacy_tables() => break,
            Err(_) => {}
        }
    }
    sleep(DEBOUNCE).await;
    events.discard().map_err(LocalError::Daemon)
}

/// Returns whether something was missing.
async fn repair(
    paths: &Paths,
    cluster: &ClusterSpec,
    tools: &Tools,
    copies: &mut Copies,
) -> Result<bool, LocalError> {
    let _lock = isolation::lock(paths, &cluster.name).await?;
    let was_flushed = !isolation::is_in_force(paths, &cluster.name)?;
    if was_flushed {
        copies.mark_lost();
        isolation::write(tools, paths, cluster).await?;
    }
    let restored = copies.restore(tools).await;
    let admitted = firewall::admit(tools, paths, cluster).await;
    let current = Copies::take(tools, cluster).await?;
    // After another flush, the tables are missing although their programs have not removed them.
    if isolation::is_in_force(paths, &cluster.name)? {
        copies.replace(current);
    }
    Ok(was_flushed | restored? | admitted?)
}
