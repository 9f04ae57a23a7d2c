//! The agent's tables of nftables. With `network.mode: host`, a reload of the machine's firewall deletes them.

use std::io;

use kayak_system::netlink::Events;
use rustix::net::netlink::NETFILTER;

use crate::system::command;

pub(crate) async fn run(arguments: &[&str], input: &str) -> io::Result<String> {
    command::run("nft", arguments, input).await
}

/// Whether the family `inet` has a table.
pub(crate) async fn has_table(name: &str) -> io::Result<bool> {
    let tables = run(&["list", "tables", "inet"], "").await?;
    Ok(tables.lines().any(|line| line.split(' ').next_back() == Some(name)))
}

pub(crate) struct Deletions(Events);

impl Deletions {
    pub(crate) fn watch() -> io::Result<Self> {
        /// The bit of `NFNLGRP_NFTABLES` in linux/netfilter/nfnetlink.h.
        const NFTABLES: u32 = 1 << 6;
        Events::subscribe(Some(NETFILTER), NFTABLES).map(Self).map_err(no_events)
    }

    /// Waits until some table was deleted, and this one does not exist.
    pub(crate) async fn of_table(&self, name: &str) -> io::Result<()> {
        /// `NFNL_SUBSYS_NFTABLES` and `NFT_MSG_DELTABLE` in linux/netfilter/nfnetlink.h and nf_tables.h.
        const DELETED_TABLE: u16 = 10 << 8 | 2;
        loop {
            self.0.next_of_kind(DELETED_TABLE).await.map_err(no_events)?;
            if !has_table(name).await? {
                return Ok(());
            }
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn no_events(error: io::Error) -> io::Error {
    io::Error::other(format!("failed to receive events of nftables: {error}"))
}
