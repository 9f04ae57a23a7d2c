//! Adds and removes rules in tables of other programs, each with the tool that its owner tolerates.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use camino::Utf8PathBuf;
use kayak_core::health::firewall::{Accept, Backend, Blocked, Frontend, Table};
use serde::{Deserialize, Serialize};

use super::read::legacy_program;
use crate::driver::local::network::Tools;
use crate::driver::local::{LocalError, Paths, command, disk, image};

#[derive(Default, Serialize, Deserialize)]
struct Record {
    /// By the comment that a rule would have, the arguments with which `firewall-cmd` has added it.
    added: BTreeMap<String, Vec<String>>,
}

pub(super) struct Editor<'a> {
    pub(super) tools: &'a Tools,
    pub(super) paths: &'a Paths,
    pub(super) cluster: &'a str,
}

impl Editor<'_> {
    /// `tables` are those in which the packets were found to be blocked.
    pub(super) async fn add(
        &self,
        tables: &[Table],
        blocked: &Blocked,
        accept: &Accept,
        comment: &str,
    ) -> Result<(), LocalError> {
        if blocked.has_owner {
            return self.add_to_firewalld(blocked, accept, comment).await;
        }
        let Blocked { family, table, chain, position, .. } = blocked;
        if let Some(mut iptables) = blocked.iptables().and_then(|program| command::if_installed(&program)) {
            iptables.args(["-w", "5", "-I", chain, &(position + 1).to_string()]);
            iptables.args(["-m", "comment", "--comment", comment]).args(accept.iptables());
            return Ok(command::run(&mut iptables, "").await.map(drop)?);
        }
        let rules = tables.iter().find(|it| blocked.is_in(it)).and_then(|it| it.chains.get(chain));
        let place = match rules.and_then(|it| it.rules.get(*position)) {
            Some(next) => format!("insert rule {family} {table} {chain} position {}", next.handle),
            None => format!("add rule {family} {table} {chain}"),
        };
        Ok(self.tools.nft(&format!("{place} {} comment \"{comment}\"\n", accept.nft(*family))).await?)
    }

    /// Since version 2.2, firewalld owns its table. Its runtime configuration ends with the next reload.
    async fn add_to_firewalld(
        &self,
        blocked: &Blocked,
        accept: &Accept,
        comment: &str,
    ) -> Result<(), LocalError> {
        let arguments = match &blocked.frontend {
            Frontend::Firewalld { zone } => accept.firewalld(zone.as_deref()),
            Frontend::Ufw | Frontend::Iptables | Frontend::Nftables => None,
        };
        let arguments = arguments.ok_or_else(|| LocalError::OwnedTable(blocked.firewall()))?;
        let Record { mut added } = image::readable(&self.firewalld_record())?.unwrap_or_default();
        added.insert(comment.to_owned(), arguments.clone());
        disk::create_directory(&self.paths.network_run(self.cluster), 0o700)?;
        image::record(&self.firewalld_record(), &Record { added })?;
        Ok(command::run(command::of_machine("firewall-cmd").args(arguments), "").await.map(drop)?)
    }

    /// Removes all rules of `stale`, and those of firewalld whose comments are not `needed`. Returns whether there were any.
    pub(super) async fn remove(&self, stale: &[Table], needed: &[String]) -> Result<bool, LocalError> {
        let (mut script, mut legacy) = (String::new(), Vec::new());
        for Table { backend, family, name, chains, .. } in stale {
            for (chain, rules) in chains {
                for handle in rules.rules.iter().map(|rule| rule.handle) {
                    match backend {
                        Backend::Nftables => {
                            // Writing to a string does not fail.
                            let _ = writeln!(script, "delete rule {family} {name} {chain} handle {handle}");
                        }
                        Backend::IptablesLegacy => legacy.push((*family, chain, handle.to_string())),
                    }
                }
            }
        }
        let has_removed = !script.is_empty() || !legacy.is_empty();
        // Rules of iptables-legacy have no other handle than their position, so the last one goes first.
        while let Some((family, chain, position)) = legacy.pop() {
            let mut iptables = command::of_machine(legacy_program(family));
            command::run(iptables.args(["-w", "5", "-D", chain, &position]), "").await?;
        }
        if !script.is_empty() {
            self.tools.nft(&script).await?;
        }
        Ok(self.remove_from_firewalld(needed).await? || has_removed)
    }

    async fn remove_from_firewalld(&self, needed: &[String]) -> Result<bool, LocalError> {
        let Some(Record { mut added }) = image::readable(&self.firewalld_record())? else { return Ok(false) };
        let stale: Vec<_> = added.extract_if(.., |comment, _| !needed.contains(comment)).collect();
        for (_, arguments) in &stale {
            let mut remove = command::of_machine("firewall-cmd");
            remove.args(arguments.iter().map(|it| it.replacen("--add-", "--remove-", 1)));
            // A firewalld that has stopped has no runtime configuration.
            if let Err(error) = command::run(&mut remove, "").await {
                tracing::warn!("firewalld may keep a rule of the cluster until its next reload: {error}");
            }
        }
        if !stale.is_empty() {
            image::record(&self.firewalld_record(), &Record { added })?;
        }
        Ok(!stale.is_empty())
    }

    fn firewalld_record(&self) -> Utf8PathBuf {
        self.paths.network_run(self.cluster).join("firewalld.json")
    }
}
