//! Preflight checks: what prevents a cluster on a machine, and what its user should know before.
//!
//! The engine collects the facts about the machine.

mod clock;
mod host;
mod kernel;
mod machine;
mod network;
mod rights;
mod room;
mod security_modules;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

pub use self::host::on_loopback;
pub use self::kernel::FEATURES;
pub use self::machine::{
    Capacity, Cgroups, Clock, Directory, Interface, Kernel, Limits, Machine, Memory, Network, OtherCluster,
    Rights, Route, SecurityModules,
};
use crate::cluster::Cluster;
use crate::plan::Fact;

/// The name of findings about paths in the configuration that do not exist.
pub const PATH_MISSING: &str = "path-missing";
pub const DEVICE_MISSING: &str = "device-missing";
/// The name of the finding that the cluster to be created runs on other machines.
pub const CLUSTER_ALIVE: &str = "cluster-alive";

/// Worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster would not start, or not work.
    Error,
    /// The cluster works with a restriction, or changes something on the machine.
    Warning,
    /// A fact is not known.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    /// The name for `--ignore-preflight`.
    pub name: Cow<'static, str>,
    pub found: String,
    /// Why it matters.
    pub matters: String,
    /// What to do.
    pub remedy: String,
}

/// Checks a machine for a cluster. Returns all findings, worst first.
pub fn findings(cluster: &Cluster, machine: &Machine) -> Vec<Finding> {
    let mut found = Findings::default();
    rights::check(machine, &mut found);
    security_modules::check(&machine.security_modules, &mut found);
    kernel::check(machine, &mut found);
    room::check(cluster, machine, &mut found);
    network::check(cluster, &machine.network, &mut found);
    host::check(cluster, &machine.network, &mut found);
    clock::check(&machine.clock, &mut found);
    check_paths(cluster, machine, &mut found);
    // Of several machines, the first one reports it.
    let is_first = cluster
        .machines
        .first()
        .is_none_or(|it| cluster.nodes.iter().any(|node| it.nodes.contains(&node.name)));
    found.0.extend(even_controllers(cluster.config.controllers).filter(|_| is_first));
    if !machine.kubernetes.is_empty() {
        found.warning(
            "other-kubernetes",
            format!("there is another Kubernetes on this machine: {}", machine.kubernetes.join(", ")),
            "both need memory and CPU time, and the packet filter rules of both apply",
            "remove the other one if you do not need it",
        );
    }
    found.sorted()
}

fn check_paths(cluster: &Cluster, machine: &Machine, found: &mut Findings) {
    for (path, field) in cluster.config.machine_paths() {
        let Some(fact) = machine.paths.get(path) else { continue };
        if found.known(&format!("whether `{path}` exists"), fact) != Some(&false) {
            continue;
        }
        if field.contains(".devices[") {
            found.warning(
                DEVICE_MISSING,
                format!("`{field}: {path}` does not exist on this machine"),
                "the node starts without it, and gets it when it is plugged in",
                "plug it in, or check its name",
            );
        } else {
            found.error(
                PATH_MISSING,
                format!("`{field}: {path}` does not exist on this machine"),
                "the node cannot start without it",
                "create, mount or attach it, or remove it from the configuration",
            );
        }
    }
}

/// etcd needs a majority of its members.
pub fn even_controllers(count: u32) -> Option<Finding> {
    let tolerated = count.saturating_sub(1) / 2;
    (count > 0 && count.is_multiple_of(2)).then(|| Finding {
        severity: Severity::Warning,
        name: "even-controllers".into(),
        found: format!("the configuration has {count} control-plane nodes"),
        matters: format!(
            "the cluster survives the loss of {tolerated} of them, as with one less, and a loss is more likely"
        ),
        remedy: format!("use `controllers: {}` or `controllers: {}`", count - 1, count + 1),
    })
}

/// `what` completes "kayak could not determine …".
pub fn not_seen(what: &str, reason: &str) -> Finding {
    Finding {
        severity: Severity::Unknown,
        name: "not-seen".into(),
        found: format!("kayak could not determine {what}: {reason}"),
        matters: "it may be a problem".into(),
        remedy: "check it yourself".into(),
    }
}

#[derive(Default)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    pub(crate) fn error(
        &mut self,
        name: &'static str,
        found: String,
        matters: &str,
        remedy: impl Into<String>,
    ) {
        self.add(Severity::Error, name, found, matters, remedy);
    }

    pub(crate) fn warning(
        &mut self,
        name: &'static str,
        found: String,
        matters: &str,
        remedy: impl Into<String>,
    ) {
        self.add(Severity::Warning, name, found, matters, remedy);
    }

    fn add(
        &mut self,
        severity: Severity,
        name: &'static str,
        found: String,
        matters: &str,
        remedy: impl Into<String>,
    ) {
        self.0.push(Finding {
            severity,
            name: name.into(),
            found,
            matters: matters.into(),
            remedy: remedy.into(),
        });
    }

    /// Returns a fact if it is known; otherwise adds a finding.
    pub(crate) fn known<'a, T>(&mut self, what: &str, fact: &'a Fact<T>) -> Option<&'a T> {
        match fact {
            Fact::Known(value) => Some(value),
            Fact::Unknown(reason) => {
                self.0.push(not_seen(what, reason));
                None
            }
        }
    }

    /// Returns the findings, worst first.
    pub(crate) fn sorted(mut self) -> Vec<Finding> {
        self.0.sort_by_key(|finding| finding.severity);
        self.0
    }
}
