//! Copies of the tables that the cluster's programs write on the machine. kube-proxy, flannel and the CNI plugin do not notice
//! that `nft flush ruleset` has removed theirs.

use std::collections::BTreeMap;

use kayak_core::node::NAT_EXEMPTION_TABLE;
use kayak_core::node::services::publish_table;
use kayak_core::policy;

use crate::driver::local::network::{Tools, component_tables, tables};
use crate::driver::local::{LocalError, command};
use crate::driver::{ClusterNetwork, ClusterSpec};

/// Scripts for `nft`, by `FAMILY NAME` of their tables.
#[derive(Default)]
pub(super) struct Copies {
    current: BTreeMap<String, Vec<u8>>,
    /// Those from before a flush, until their tables exist again.
    lost: BTreeMap<String, Vec<u8>>,
}

impl Copies {
    pub(super) async fn take(tools: &Tools, cluster: &ClusterSpec) -> Result<Self, LocalError> {
        let mut names = match cluster.network {
            // The agent restores its own.
            ClusterNetwork::Host(_) => {
                let others = component_tables()
                    .filter(|(_, table)| ![NAT_EXEMPTION_TABLE, policy::TABLE].contains(table));
                others.map(|(family, table)| format!("{family} {table}")).collect()
            }
            ClusterNetwork::Bridge { .. } => vec![format!("inet {}", publish_table(&cluster.name))],
        };
        let existing = tables().map_err(LocalError::Tables)?;
        names.retain(|name| existing.contains(name));
        let mut current = BTreeMap::new();
        for name in names {
            let mut list = command::in_root(&tools.root, "nft");
            let script = command::run(list.args(["list", "table"]).args(name.split(' ')), "").await?;
            current.insert(name, script);
        }
        Ok(Self { current, lost: BTreeMap::new() })
    }

    pub(super) fn replace(&mut self, new: Self) {
        self.current = new.current;
    }

    pub(super) fn mark_lost(&mut self) {
        self.lost.extend(self.current.clone());
    }

    /// Returns whether a table was missing.
    pub(super) async fn restore(&mut self, tools: &Tools) -> Result<bool, LocalError> {
        let existing = tables().map_err(LocalError::Tables)?;
        self.lost.retain(|name, _| !existing.contains(name));
        let mut result = Ok(!self.lost.is_empty());
        for (name, script) in self.lost.clone() {
            // `create` fails if the table's program has written a newer one meanwhile.
            match tools.nft(&format!("create table {name}\n{}", String::from_utf8_lossy(&script))).await {
                Ok(()) => drop(self.lost.remove(&name)),
                Err(error) => result = Err(error.into()),
            }
        }
        result
    }
}
