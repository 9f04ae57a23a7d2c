//! Changes of a running cluster, one part after another: the others serve meanwhile, and a bad change stops at the first.

use std::collections::BTreeSet;

use super::check::Check;
use super::desired::Desired;
use super::observed::{ApiSeen, Fact, ObjectSeen, Observed};
use super::phase::{Phase, PhaseId, Step};
use super::restart::{restarts, update};
use super::skipped::can_hold;
use super::{recover, role};
use crate::base::names::{ETCD, INVITATION_CONFIG_MAP, KUBE_APISERVER, LEADER_ELECTED};
use crate::base::paths::{MANIFEST_DIR, NODE_CONFIG, SECRETS_DIR};
use crate::base::version::minor;
use crate::cluster::{Node, Role};
use crate::object::ObjectId;
use crate::render::node_files::is_of_units;
use crate::render::promotion::MEMBER_FILE;

/// Workloads that change together, in this order. All others follow. Kubernetes supports no component that is newer than
/// its API server.
const ORDER: [&[&str]; 2] = [&[KUBE_APISERVER], &LEADER_ELECTED];

/// When a changed file of a node is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// Nothing restarts because of the file, or what restarts does not work anyway.
    First,
    /// The file belongs to etcd: the other members must be healthy.
    Etcd,
    /// containerd or the kubelet restarts: after the control plane, one node after another.
    Node,
}

/// Whether a changed file belongs to a running etcd member.
pub(super) fn is_of_etcd(path: &str) -> bool {
    [format!("{MANIFEST_DIR}/{ETCD}.yaml").as_str(), MEMBER_FILE].contains(&path)
        || path.starts_with(&format!("{SECRETS_DIR}/{ETCD}/"))
}

#[derive(Clone, Copy)]
pub(super) struct Rollout<'a> {
    pub(super) desired: &'a Desired<'a>,
    pub(super) seen: &'a Observed,
    /// Whether a temporary control plane starts. Then there is none that could go on serving.
    pub(super) temporary: bool,
}

impl Rollout<'_> {
    /// Writes a node's changed files whose turn it is.
    pub(super) fn files(self, node: &Node, turn: Turn) -> Option<Step> {
        let stale = self.seen.nodes.get(&node.name).filter(|_| !role::changes(self, node));
        let stale = stale.map(|seen| seen.stale_files.as_slice());
        let paths = stale.unwrap_or_default().iter().filter(|path| self.turn(node, path) == turn);
        let paths: Vec<_> = paths.cloned().collect();
        (!paths.is_empty()).then(|| Step::WriteFiles { node: node.name.clone(), paths })
    }

    fn turn(self, node: &Node, path: &str) -> Turn {
        let works = |check: fn(String) -> Check| self.seen.holding.contains(&check(node.name.clone()));
        let is_alone = || self.temporary && self.desired.cluster.controllers().count() == 1;
        if self.seen.is_down(&node.name) || is_alone() || recover::etcd(self.desired).is_some() {
            Turn::First
        } else if is_of_etcd(path) && works(Check::Member) {
            Turn::Etcd
        } else if is_of_units(path) && works(Check::UnitsReady) && !(path == NODE_CONFIG && self.regroups()) {
            Turn::Node
        } else {
            Turn::First
        }
    }

    /// Whether a running cluster returns to an older minor version. Its API servers change last then.
    pub(super) fn is_downgrade(self) -> bool {
        let Fact::Known(ApiSeen { versions: Some([from, to]), .. }) = &self.seen.api else { return false };
        let runs =
            !self.temporary && self.desired.cluster.nodes.iter().all(|it| !self.seen.is_down(&it.name));
        runs && minor(to) < minor(from)
    }

    /// Whether agents have to know other controllers before those join, or before their label changes.
    fn regroups(self) -> bool {
        let cluster = self.desired.cluster;
        cluster.controllers().any(|node| self.seen.is_down(&node.name))
            || super::relabelling(&cluster.config.controller_label, self.seen).is_some()
    }

    /// Takes the changed workloads, with their ConfigMaps, and the settings of joined machines out of the objects that are
    /// applied at once. A component of the control plane that does not work stays among them: others may need it to change.
    pub(super) fn take(self, apply: &mut Vec<ObjectId>) -> Vec<ObjectId> {
        let Fact::Known(api) = &self.seen.api else { return Vec::new() };
        let workloads = self.desired.objects.iter().filter(|id| id.api_version == "apps/v1");
        let names = workloads.map(|id| id.name.as_str()).chain([INVITATION_CONFIG_MAP]);
        let names: BTreeSet<_> = names.collect();
        let is_part = |id: &ObjectId| {
            let exists = matches!(api.objects.get(id), Some(ObjectSeen::Present { .. }));
            let kind = id.api_version == "apps/v1" || id.kind == "ConfigMap";
            let serves = ORDER.iter().all(|names| !names.contains(&id.name.as_str()))
                || self.seen.holding.contains(&Check::Answers(id.name.clone()));
            exists && kind && serves && names.contains(id.name.as_str())
        };
        let (taken, rest) = std::mem::take(apply).into_iter().partition(|id| !self.temporary && is_part(id));
        *apply = rest;
        taken
    }

    /// Changes etcd, then the workloads. `starting` are the nodes that start only afterwards.
    pub(super) fn phases(self, workloads: &[ObjectId], starting: &[&Node]) -> Vec<Phase> {
        let mut phases = self.etcd();
        let turns = (0..=ORDER.len()).map(|turn| if self.is_downgrade() { ORDER.len() - turn } else { turn });
        phases.extend(turns.map(|turn| self.workloads(workloads, turn, starting)));
        phases.retain(|phase| !phase.steps.is_empty() || !phase.gate.is_empty());
        // Pods run the node's kayak, which is replaced only after them.
        let is_outdated = |node: &&Node| restarts(node, self.seen) || update(node, self.seen).is_some();
        let outdated = self.desired.cluster.nodes.iter().filter(is_outdated);
        let install = outdated.map(|node| Step::InstallKayak(node.name.clone()));
        if let Some(first) = phases.first_mut().filter(|_| !self.temporary) {
            first.steps.splice(0..0, install);
        }
        phases
    }

    /// One member changes at a time, when all others have caught up.
    fn etcd(self) -> Vec<Phase> {
        let phase = |steps, gate| Phase { id: PhaseId::Rollout, steps, gate };
        let updated = |node: &Node| Check::MemberUpdated(node.name.clone());
        let (mut others, mut changes) = (Vec::new(), Vec::new());
        for node in self.desired.cluster.controllers() {
            match self.files(node, Turn::Etcd) {
                Some(step) => changes.push(phase(vec![step], vec![updated(node), Check::ApiServes])),
                None if self.seen.nodes.get(&node.name).is_some_and(|seen| seen.member) => {
                    others.push(updated(node));
                }
                None => {}
            }
        }
        if changes.is_empty() { changes } else { [vec![phase(Vec::new(), others)], changes].concat() }
    }

    fn workloads(self, all: &[ObjectId], turn: usize, starting: &[&Node]) -> Phase {
        let turn_of = |id: &ObjectId| ORDER.iter().position(|names| names.contains(&id.name.as_str()));
        let ids = all.iter().filter(|id| turn_of(id).unwrap_or(ORDER.len()) == turn);
        let ids: Vec<_> = ids.cloned().collect();
        // Pods on nodes that start later would be waited for in vain.
        let delays = |node: &&Node| turn == ORDER.len() || node.role == Role::Controller;
        let complete = !starting.iter().any(delays);
        let workloads = ids.iter().filter(|id| complete && id.api_version == "apps/v1");
        let mut gate: Vec<_> = workloads.cloned().map(Check::RolledOut).collect();
        gate.retain(|check| can_hold(self.desired.cluster, check));
        Phase { id: PhaseId::Rollout, steps: Step::apply(ids).into_iter().collect(), gate }
    }
}
