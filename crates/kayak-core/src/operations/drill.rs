//! Faults for `kayak drill`: what they break and where, whether the cluster survives, and how it recovers.

mod fault;
mod table;

pub use fault::{Fault, Injection, Template};
pub use table::FAULTS;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::base::names::{COREDNS, ETCD, FLANNEL, KUBE_APISERVER, KUBE_PROXY, LEADER_ELECTED};
use crate::cluster::{Cluster, Node};
use crate::object::ObjectId;
use crate::plan::{Check, Observed, Plan, Step, Violation, lint};

/// How the damage is repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    ByItself,
    /// Start the nodes, as at boot.
    Resume,
    /// Run the command that `kayak status` names.
    AsReported,
}

/// Where the cluster's components run and lead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Places {
    /// The node of etcd's leader.
    pub leader: Option<String>,
    /// The nodes of each component.
    pub runs: BTreeMap<String, BTreeSet<String>>,
    /// The lease holder of each leader-elected component.
    pub holders: BTreeMap<String, String>,
}

/// Why a fault cannot be injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    Nowhere,
    NotThere(String),
    WholeCluster,
    /// The cluster would not survive the fault.
    NotSurvived(Violation),
    NoCheckpoint(String),
}

impl Refusal {
    pub fn may_be_forced(&self) -> bool {
        match self {
            Self::NotSurvived(_) | Self::NoCheckpoint(_) => true,
            Self::Nowhere | Self::NotThere(_) | Self::WholeCluster => false,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nowhere => f.write_str("its target runs on no node"),
            Self::NotThere(node) => write!(f, "its target does not run on `{node}`"),
            Self::WholeCluster => f.write_str("it affects the whole cluster, not a single node"),
            Self::NotSurvived(violation) => write!(f, "it {violation}"),
            Self::NoCheckpoint(node) => write!(
                f,
                "`{node}` has no checkpoint of its control plane yet; it makes one soon after it is healthy"
            ),
        }
    }
}

/// The limits in seconds that docs/recovery.md promises, on a machine with two idle processors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Promised {
    /// The longest gap between writes.
    pub writes: Option<u32>,
    /// Until the broken part works again.
    pub back: Option<u32>,
    /// Until the whole cluster is healthy.
    pub well: Option<u32>,
}

impl Fault {
    pub fn named(name: &str) -> Option<&'static Self> {
        FAULTS.iter().find(|fault| fault.name == name)
    }

    pub fn repair(&self) -> Repair {
        match self.injection {
            Injection::KillUnit(_) | Injection::KillComponent(..) => Repair::ByItself,
            Injection::Power | Injection::Member | Injection::PowerOfAll => Repair::Resume,
            Injection::Rollout(_) => Repair::AsReported,
        }
    }

    /// The command that repairs the cluster after an interrupted drill.
    pub fn repair_command(&self) -> &'static str {
        match self.repair() {
            Repair::ByItself | Repair::Resume => "kayak up",
            Repair::AsReported => "kayak up --revert daemonset/kube-apiserver",
        }
    }

    /// Chooses the affected nodes.
    pub fn at(
        &self,
        cluster: &Cluster,
        places: &Places,
        named: Option<&str>,
    ) -> Result<Vec<String>, Refusal> {
        let runs = |component: &str| {
            let runs = places.runs.get(component);
            move |node: &&Node| runs.is_some_and(|nodes| nodes.contains(&node.name))
        };
        let nodes = cluster.nodes.iter();
        let possible: Vec<_> = match self.injection {
            Injection::PowerOfAll | Injection::Rollout(_) if named.is_some() => {
                return Err(Refusal::WholeCluster);
            }
            Injection::PowerOfAll | Injection::KillUnit(_) | Injection::Power => nodes.collect(),
            Injection::Rollout(_) | Injection::Member => cluster.controllers().collect(),
            Injection::KillComponent(component, _) => nodes.filter(runs(component)).collect(),
        };
        let possible: Vec<_> = possible.into_iter().map(|node| node.name.clone()).collect();
        let find = |node: Option<&str>| possible.iter().find(|name| Some(name.as_str()) == node).cloned();
        if let Some(node) = named {
            return find(Some(node)).map(|node| vec![node]).ok_or(Refusal::NotThere(node.into()));
        }
        let chosen = match self.injection {
            Injection::PowerOfAll | Injection::Rollout(_) => return Ok(possible),
            Injection::Power | Injection::Member | Injection::KillComponent(ETCD, _) => {
                find(places.leader.as_deref()).or_else(|| possible.first().cloned())
            }
            // The first API server in the administrator's kubeconfig.
            Injection::KillComponent(KUBE_APISERVER, _) => possible.first().cloned(),
            Injection::KillComponent(name, _) if LEADER_ELECTED.contains(&name) => {
                // Holders are called NODE_UUID.
                let holder = places.holders.get(name).and_then(|holder| holder.rsplit_once('_'));
                find(holder.map(|(node, _)| node)).or_else(|| possible.first().cloned())
            }
            // A worker, if there is one.
            Injection::KillComponent(..) | Injection::KillUnit(_) => possible.last().cloned(),
        };
        chosen.map(|node| vec![node]).ok_or(Refusal::Nowhere)
    }

    /// The fault as a plan, for [`lint`].
    pub fn plan(&self, nodes: &[String]) -> Plan {
        let stops = nodes.iter().cloned().map(Step::StopNode);
        match self.injection {
            // etcd keeps running.
            Injection::KillUnit(_) | Injection::Rollout(_) => Plan::default(),
            Injection::KillComponent(name, _) if name != ETCD => Plan::default(),
            Injection::KillComponent(..) | Injection::Power => Plan::disruption(stops, nodes),
            Injection::Member => {
                Plan::disruption(stops.chain(nodes.iter().cloned().map(Step::RemoveMember)), nodes)
            }
            // Members that stop together cannot outvote each other: each has all acknowledged writes on its disk.
            Injection::PowerOfAll => Plan::disruption([], nodes),
        }
    }

    /// Returns why the cluster would not survive the fault in its current state.
    pub fn refused(&self, nodes: &[String], seen: &Observed) -> Option<Refusal> {
        if let Some(violation) = lint(&self.plan(nodes), seen).into_iter().next() {
            return Some(Refusal::NotSurvived(violation));
        }
        // After other faults, starting the nodes also starts a temporary control plane if there is no checkpoint.
        let needs_checkpoint = matches!(self.injection, Injection::Rollout(_));
        let has_checkpoint = |node: &&String| seen.nodes.get(*node).is_some_and(|node| node.checkpoints);
        let without = nodes.iter().find(|node| !has_checkpoint(node)).filter(|_| needs_checkpoint);
        without.cloned().map(Refusal::NoCheckpoint)
    }

    /// Whether the API serves clients before the damage is repaired.
    pub fn keeps_serving(&self, cluster: &Cluster, nodes: &[String]) -> bool {
        match self.injection {
            Injection::PowerOfAll => false,
            Injection::Power | Injection::Member => {
                let left = cluster.controllers().filter(|node| !nodes.contains(&node.name)).count();
                left > cluster.controllers().count() / 2
            }
            Injection::KillUnit(_) | Injection::KillComponent(..) | Injection::Rollout(_) => true,
        }
    }

    /// The checks that hold once the broken part works again.
    pub fn back(&self, cluster: &Cluster, nodes: &[String]) -> Vec<Check> {
        let serves = |node: &String| Check::SelfHostedInstance {
            node: node.clone(),
            component: KUBE_APISERVER.into(),
        };
        let rolled_out =
            |kind: &str, name: &str| vec![Check::RolledOut(ObjectId::in_system("apps/v1", kind, name))];
        match self.injection {
            Injection::KillUnit(_) => nodes.iter().cloned().map(Check::UnitsReady).collect(),
            Injection::KillComponent(ETCD, _) | Injection::Member => {
                nodes.iter().cloned().map(Check::Member).collect()
            }
            Injection::KillComponent(KUBE_APISERVER, _) | Injection::Rollout(_) => {
                nodes.iter().map(serves).collect()
            }
            Injection::KillComponent(name @ (KUBE_PROXY | FLANNEL), _) => rolled_out("DaemonSet", name),
            Injection::KillComponent(name @ COREDNS, _) => rolled_out("Deployment", name),
            Injection::KillComponent(name, _) => vec![Check::Answers(name.into())],
            Injection::Power | Injection::PowerOfAll => {
                let all = nodes
                    .iter()
                    .flat_map(|node| [Check::UnitsReady(node.clone()), Check::NodeReady(node.clone())]);
                let is_controller = |node: &&String| cluster.controllers().any(|it| it.name == **node);
                let controllers = nodes.iter().filter(is_controller);
                all.chain(controllers.flat_map(|node| [Check::Member(node.clone()), serves(node)])).collect()
            }
        }
    }

    pub fn promised(&self, cluster: &Cluster) -> Promised {
        // Of three controllers two serve without the third.
        let writes = (cluster.controllers().count() > 2).then_some(10);
        let usual = Promised { writes, ..Promised::default() };
        match self.injection {
            Injection::KillComponent(name, _) if LEADER_ELECTED.contains(&name) => {
                Promised { back: Some(20), ..usual }
            }
            Injection::KillUnit(_) | Injection::KillComponent(..) | Injection::Power | Injection::Member => {
                usual
            }
            Injection::Rollout(_) => Promised { writes: Some(30), ..usual },
            Injection::PowerOfAll => {
                let well = if cluster.nodes.len() == 1 { 25 } else { 75 };
                Promised { well: Some(well), ..Promised::default() }
            }
        }
    }
}
