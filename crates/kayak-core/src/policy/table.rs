//! The table of nftables with a node's rules, and the scripts that write it. `nft` applies a script atomically.

use std::collections::{BTreeMap, BTreeSet};

/// The name of the table, in the family `inet`.
pub const TABLE: &str = "kayak_policies";

/// The default stands for no table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Table {
    pub(super) sets: BTreeMap<String, Set>,
    pub(super) chains: BTreeMap<String, Chain>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Set {
    /// The declaration of the elements' type. It never changes for a name.
    pub(super) key: String,
    pub(super) elements: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chain {
    /// Hook and priority of a base chain. They never change for a name.
    pub(super) hook: Option<&'static str>,
    pub(super) rules: Vec<String>,
}

impl Table {
    /// Returns the script that turns the kernel's table into this one; it is empty if nothing changes. `current` is `None` if the
    /// kernel's table is unknown.
    pub fn script(&self, current: Option<&Self>) -> String {
        let (table, nothing) = (format!("inet {TABLE}"), Self::default());
        if current == Some(self) {
            return String::new();
        }
        let mut lines = vec![format!("add table {table}")];
        let current = current.filter(|_| *self != nothing).unwrap_or_else(|| {
            lines.push(format!("delete table {table}"));
            lines.extend((*self != nothing).then(|| format!("add table {table}")));
            &nothing
        });
        lines.extend(self.changed_sets(current, &table));
        lines.extend(self.changed_chains(current, &table));
        let stale = current.sets.keys().filter(|name| !self.sets.contains_key(*name));
        lines.extend(stale.map(|name| format!("delete set {table} {name}")));
        lines.join("\n") + "\n"
    }

    fn changed_sets(&self, current: &Self, table: &str) -> Vec<String> {
        let (mut lines, empty) = (Vec::new(), BTreeSet::new());
        for (name, set) in &self.sets {
            let before = current.sets.get(name).map(|set| &set.elements);
            if before.is_none() {
                lines.push(format!("add set {table} {name} {{ {}; }}", set.key));
            }
            let before = before.unwrap_or(&empty);
            for (verb, of, without) in [("delete", before, &set.elements), ("add", &set.elements, before)] {
                let elements: Vec<_> = of.difference(without).map(String::as_str).collect();
                if !elements.is_empty() {
                    lines.push(format!("{verb} element {table} {name} {{ {} }}", elements.join(", ")));
                }
            }
        }
        lines
    }

    /// A chain must exist before a rule jumps to it, and can be deleted only after the last such rule.
    fn changed_chains(&self, current: &Self, table: &str) -> Vec<String> {
        let outdated = current.chains.iter().filter(|(name, chain)| self.chains.get(*name) != Some(chain));
        let mut lines: Vec<_> = outdated.map(|(name, _)| format!("flush chain {table} {name}")).collect();
        for (name, chain) in self.chains.iter().filter(|(name, _)| !current.chains.contains_key(*name)) {
            let hook = chain.hook.map(|hook| format!(" {{ type filter hook {hook}; policy accept; }}"));
            lines.push(format!("add chain {table} {name}{}", hook.unwrap_or_default()));
        }
        for (name, chain) in
            self.chains.iter().filter(|(name, chain)| current.chains.get(*name) != Some(chain))
        {
            lines.extend(chain.rules.iter().map(|rule| format!("add rule {table} {name} {rule}")));
        }
        let stale = current.chains.keys().filter(|name| !self.chains.contains_key(*name));
        lines.extend(stale.map(|name| format!("delete chain {table} {name}")));
        lines
    }
}
