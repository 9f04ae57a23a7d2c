//! Lets the cluster's packets pass the machine's own firewall, and removes those rules again.
//!
//! kayak adds a rule only to a chain that would block the packets. A comment marks it as the cluster's.

mod change;
mod expression;
mod flows;
mod nftables;
mod read;

pub(crate) use self::nftables::{has_expression, rules_of, translating_chains};
pub(super) use self::read::has_legacy_tables;

use kayak_core::config::FirewallMode;
use kayak_core::health::firewall::{Blocked, Closed, Table};

use self::change::Editor;
use self::flows::{Flow, Surroundings};
use self::read::Ruleset;
use super::Tools;
use crate::driver::ClusterSpec;
use crate::driver::local::{LocalError, Paths, paths};

/// What the firewall blocks of a cluster's traffic.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The chains that lack a rule which kayak adds, each with the traffic.
    pub(crate) missing: Vec<(&'static str, Blocked)>,
    /// The ports that are for the machine's owner to open.
    pub(crate) closed: Vec<Closed>,
}

pub(crate) async fn inspect(cluster: &ClusterSpec) -> Result<Findings, LocalError> {
    let mut findings = Findings::default();
    if cluster.exposure.mode == FirewallMode::Ignore {
        return Ok(findings);
    }
    let ruleset = Ruleset::read().await?;
    for flow in flows::of(cluster, &Surroundings::look(&cluster.name)?) {
        for blocked in flow.blocked(&ruleset.tables, &ruleset.sets) {
            if is_permitted(cluster, &flow) {
                findings.missing.push((flow.purpose, blocked));
            } else {
                findings.closed.push(Closed { accept: flow.accept.clone(), blocked });
            }
        }
    }
    Ok(findings)
}

fn is_permitted(cluster: &ClusterSpec, flow: &Flow) -> bool {
    match cluster.exposure.mode {
        FirewallMode::Forward => !flow.is_from_outside,
        FirewallMode::Open => true,
        FirewallMode::Ignore => false,
    }
}

/// Adds the rules that the cluster needs, and removes those that it does not need. Returns whether the firewall changed.
pub(crate) async fn admit(tools: &Tools, paths: &Paths, cluster: &ClusterSpec) -> Result<bool, LocalError> {
    let editor = Editor { tools, paths, cluster: &cluster.name };
    let mut flows = flows::of(cluster, &Surroundings::look(&cluster.name)?);
    flows.retain(|flow| is_permitted(cluster, flow));
    let mut ruleset = Ruleset::read().await?;
    let stale = stale_rules(&cluster.name, &flows, &ruleset);
    let comments: Vec<_> = flows.iter().map(|flow| comment(&cluster.name, flow)).collect();
    let mut has_changed = editor.remove(&stale, &comments).await?;
    if has_changed {
        ruleset = Ruleset::read().await?;
    }
    // One chain that cannot be changed must not keep the rules from the others.
    let mut result = Ok(());
    for (flow, comment) in flows.iter().zip(&comments) {
        let chains = flow.blocked(&ruleset.tables, &ruleset.sets);
        for blocked in &chains {
            result = result.and(editor.add(&ruleset.tables, blocked, &flow.accept, comment).await);
        }
        if !chains.is_empty() {
            (ruleset, has_changed) = (Ruleset::read().await?, true);
        }
    }
    result.map(|()| has_changed)
}

/// Removes all rules of a cluster.
pub(crate) async fn withdraw(tools: &Tools, paths: &Paths, cluster: &str) -> Result<(), LocalError> {
    let own = stale_rules(cluster, &[], &Ruleset::read().await?);
    Editor { tools, paths, cluster }.remove(&own, &[]).await.map(drop)
}

fn comment(cluster: &str, flow: &Flow) -> String {
    format!("{} {}", super::table(cluster), paths::tag(&format!("{:?}", flow.accept)))
}

/// Returns the tables with only those rules of the cluster that no flow needs, or that come too late in their chain.
fn stale_rules(cluster: &str, flows: &[Flow], ruleset: &Ruleset) -> Vec<Table> {
    let prefix = format!("{} ", super::table(cluster));
    let is_own = |comment: Option<&String>| comment.is_some_and(|it| it.starts_with(&prefix));
    let (mut own, mut foreign) = (ruleset.tables.clone(), ruleset.tables.clone());
    for (tables, keeps_own) in [(&mut own, true), (&mut foreign, false)] {
        for chain in tables.iter_mut().flat_map(|table| table.chains.values_mut()) {
            chain.rules.retain(|rule| is_own(rule.comment.as_ref()) == keeps_own);
        }
    }
    for flow in flows {
        let (still, comment) = (flow.blocked(&ruleset.tables, &ruleset.sets), Some(comment(cluster, flow)));
        for opened in flow.blocked(&foreign, &ruleset.sets) {
            let chain = own
                .iter_mut()
                .find(|table| opened.is_in(table))
                .and_then(|it| it.chains.get_mut(&opened.chain));
            if let Some(chain) = chain.filter(|_| !still.iter().any(|it| it.is_same_chain(&opened)))
                && let Some(needed) = chain.rules.iter().position(|rule| rule.comment == comment)
            {
                chain.rules.remove(needed);
            }
        }
    }
    own
}
