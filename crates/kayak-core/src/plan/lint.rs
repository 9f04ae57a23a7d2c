//! Safety rules for every plan. They share no code with the planner, so that a mistake there is found here.

mod order;
mod rollout;

use std::collections::BTreeSet;
use std::fmt;

use super::check::Check;
use super::observed::{ContainerState, Fact, Observed};
use super::phase::{Plan, Skipped, Step};
use crate::object::ObjectId;
use crate::render::component::etcd::Order;

/// A broken rule. The text continues a sentence about the plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// The temporary control plane is removed before the self-hosted one answers.
    TemporaryRemovedTooEarly {
        node: String,
    },
    /// A node is created, started or stopped whose state is unknown.
    ActsOnUnknown {
        step: String,
    },
    /// The temporary control plane is placed and never removed.
    TemporaryStays {
        node: String,
    },
    /// A second cluster starts beside the existing one.
    BeginsAnother {
        node: String,
    },
    LosesQuorum {
        step: String,
    },
    /// Two members of etcd change at the same time.
    ChangesMembers {
        node: String,
    },
    SkipsVersion {
        from: String,
        to: String,
    },
    /// A node starts with a newer kubelet than the API servers.
    NewKubelet {
        node: String,
        version: String,
    },
    RemovesDesired {
        node: String,
    },
    DeletesDesired {
        object: String,
    },
    AppliesWithoutApi,
    /// Pods are to start on a node that does not have their images.
    LacksImages {
        node: String,
    },
    NodeStaysStopped {
        node: String,
    },
    /// A node that stays in the cluster is drained, and does not get pods again.
    NodeStaysCordoned {
        node: String,
    },
    /// One member continues alone although a majority of the members lives.
    AbandonsMajority {
        node: String,
    },
    /// A second node keeps data while one member continues alone.
    LeavesData {
        node: String,
    },
    /// The data or the volumes of a running node are replaced.
    OrdersRunning {
        node: String,
    },
    /// A step comes without a step that has to precede it.
    TooEarly {
        step: String,
        needs: String,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TemporaryRemovedTooEarly { node } => {
                write!(
                    f,
                    "removes the temporary control plane from `{node}` before the self-hosted one answers"
                )
            }
            Self::ActsOnUnknown { step } => write!(f, "would {step}, whose state is unknown"),
            Self::TemporaryStays { node } => {
                write!(f, "places a temporary control plane on `{node}` and never removes it")
            }
            Self::NodeStaysStopped { node } => write!(f, "stops `{node}` and does not start it again"),
            Self::NodeStaysCordoned { node } => write!(f, "drains `{node}` and does not uncordon it"),
            Self::BeginsAnother { node } => write!(f, "starts a second cluster on `{node}`"),
            Self::LosesQuorum { step } => write!(f, "would {step} and leave etcd without a majority"),
            Self::ChangesMembers { node } => {
                write!(f, "changes etcd on `{node}` while another member changes")
            }
            Self::SkipsVersion { from, to } => {
                write!(f, "goes from Kubernetes {from} to {to}: supported is one minor version at a time")
            }
            Self::NewKubelet { node, version } => {
                write!(f, "starts `{node}` with a kubelet {version}, which is newer than the API servers")
            }
            Self::AbandonsMajority { node } => {
                write!(f, "lets etcd on `{node}` continue alone although a majority of its members lives")
            }
            Self::LeavesData { node } => {
                write!(f, "leaves old data of etcd on `{node}`, which could later be taken for the cluster's")
            }
            Self::OrdersRunning { node } => write!(f, "replaces the data of `{node}` while it runs"),
            Self::TooEarly { step, needs } => write!(f, "would {step}, but first has to {needs}"),
            Self::RemovesDesired { node } => {
                write!(f, "removes node `{node}`, which is in the configuration")
            }
            Self::DeletesDesired { object } => write!(f, "deletes {object}, which is in the configuration"),
            Self::LacksImages { node } => {
                write!(f, "starts pods on `{node}`, which does not have their images")
            }
            Self::AppliesWithoutApi => f.write_str("applies objects without waiting for the API"),
        }
    }
}

/// Returns all rules that the plan breaks.
pub fn lint(plan: &Plan, seen: &Observed) -> Vec<Violation> {
    let mut found = Vec::new();
    // The checks that hold: those observed, then the gate of each phase.
    let mut holding: BTreeSet<Check> = seen.holding.clone();
    let mut placed: BTreeSet<&str> = BTreeSet::new();
    let mut stopped: BTreeSet<&str> = BTreeSet::new();
    let mut quorum = Quorum::of(seen);
    found.extend(rollout::images(plan, seen));
    found.extend(check_orders(plan, seen));
    found.extend(order::check(plan, seen));
    found.extend(rollout::drains(plan));
    found.extend(rollout::members(plan, seen));
    found.extend(rollout::versions(plan, seen));
    if orders(plan).next().is_some() {
        // A recovery starts without a majority that could be lost.
        quorum.up.clear();
    }
    let mut api_seen = matches!(seen.api, Fact::Known(_));
    for phase in &plan.phases {
        for step in &phase.steps {
            match step {
                Step::CreateNode(node) | Step::StopNode(node) | Step::StartNode(node)
                    if !seen.nodes.contains_key(node) =>
                {
                    found.push(Violation::ActsOnUnknown { step: step.to_string() });
                }
                Step::StartNode(node) => {
                    stopped.remove(node.as_str());
                }
                Step::StopNode(node) => {
                    stopped.insert(node);
                    found.extend(quorum.stop(node, step));
                    holding.clear();
                    api_seen = api_seen && quorum.is_held();
                }
                Step::Bootstrap(node) if !quorum.members.is_empty() => {
                    found.push(Violation::BeginsAnother { node: node.clone() });
                }
                Step::PlaceTemporary(node) => {
                    placed.insert(node);
                }
                Step::HandOver(node) => {
                    if !LEADERS.iter().all(|name| answers(&holding, name)) {
                        found.push(Violation::TemporaryRemovedTooEarly { node: node.clone() });
                    }
                }
                Step::RemoveTemporary(node) => {
                    placed.remove(node.as_str());
                    if !is_self_hosted(&holding, node) {
                        found.push(Violation::TemporaryRemovedTooEarly { node: node.clone() });
                    }
                }
                Step::Apply(_)
                | Step::Revert(_)
                | Step::Delete(_)
                | Step::Drain(_)
                | Step::DeleteInstances(_)
                | Step::ForgetNode(_)
                | Step::Demote(_)
                | Step::MoveVolumes { .. }
                | Step::CreateVolumes
                | Step::EncryptSecrets
                | Step::TakeOver
                    if !api_seen && !holding.contains(&Check::ApiServes) =>
                {
                    found.push(Violation::AppliesWithoutApi);
                }
                Step::Delete(objects) => found.extend(deletes_desired(objects, seen)),
                Step::ForgetNode(node) if seen.nodes.contains_key(node) => {
                    found.push(Violation::RemovesDesired { node: node.clone() });
                }
                Step::RemoveMember(node) | Step::Demote(node) => found.extend(quorum.remove(node, step)),
                Step::RemoveNode(node) => {
                    let is_forgotten =
                        plan.steps().any(|it| matches!(it, Step::ForgetNode(it) if it == node));
                    if !seen.stale_nodes.contains_key(node) && !is_forgotten {
                        found.push(Violation::RemovesDesired { node: node.clone() });
                    }
                    // A voting member must have been removed from the cluster before.
                    found.extend(quorum.stop(node, step));
                }
                Step::Apply(_)
                | Step::Revert(_)
                | Step::TakeOver
                | Step::WriteAssets { .. }
                | Step::RecordRotation { .. }
                | Step::EncryptSecrets
                | Step::LoadImages { .. }
                | Step::PrepareNetwork
                | Step::CreateNode(_)
                | Step::Drain(_)
                | Step::DeleteInstances(_)
                | Step::Uncordon(_)
                | Step::InstallKayak(_)
                | Step::UpdateNode(_)
                | Step::UpdateJoined { .. }
                | Step::Bootstrap(_)
                | Step::Order { .. }
                | Step::GiveEtcdData { .. }
                | Step::GiveVolumes { .. }
                | Step::CheckVolumes(_)
                | Step::MoveVolumes { .. }
                | Step::CreateVolumes
                | Step::ForgetNode(_)
                | Step::WriteFiles { .. } => {}
            }
        }
        holding.extend(phase.gate.iter().cloned());
        quorum.pass(&phase.gate);
    }
    stopped.retain(|node| !plan.skipped.contains(&Skipped::NodeStaysStopped((*node).to_owned())));
    found.extend(stopped.into_iter().map(|node| Violation::NodeStaysStopped { node: node.to_owned() }));
    placed.retain(|node| !plan.skipped.contains(&Skipped::TemporaryStays((*node).to_owned())));
    found.extend(placed.into_iter().map(|node| Violation::TemporaryStays { node: node.to_owned() }));
    found
}

/// All [`Step::Order`]s, each with its position among the plan's steps.
fn orders(plan: &Plan) -> impl Iterator<Item = (usize, &str, Order)> {
    let steps = plan.steps().enumerate();
    steps.filter_map(|(at, step)| match step {
        Step::Order { node, order } => Some((at, node.as_str(), *order)),
        _ => None,
    })
}

/// Only one member may continue alone, after all others have discarded their data, and only without a majority.
fn check_orders(plan: &Plan, seen: &Observed) -> Vec<Violation> {
    let mut found = Vec::new();
    let has_majority =
        matches!(seen.api, Fact::Known(_)) || seen.holding.iter().any(|c| matches!(c, Check::Member(_)));
    for (at, node, order) in orders(plan) {
        // A snapshot replaces the data of a majority, too.
        if has_majority && order == Order::Alone {
            found.push(Violation::AbandonsMajority { node: node.into() });
        }
        if order == Order::Discard {
            continue;
        }
        if orders(plan).any(|(_, other, order)| other != node && order != Order::Discard) {
            found.push(Violation::BeginsAnother { node: node.into() });
        }
        let ordered_before = |name: &str| orders(plan).any(|(before, other, _)| other == name && before < at);
        let is_absent =
            |name: &str| seen.nodes.get(name).is_some_and(|node| node.container == ContainerState::Absent);
        let keeps = members(seen).filter(|name| *name != node && !is_absent(name) && !ordered_before(name));
        found.extend(keeps.map(|name| Violation::LeavesData { node: name.into() }));
    }
    found
}

/// The nodes whose etcd has joined the cluster, those no longer in the configuration included.
fn members(seen: &Observed) -> impl Iterator<Item = &str> {
    let desired = seen.nodes.iter().filter(|(_, node)| node.member).map(|(name, _)| name.as_str());
    let stale = seen.stale_nodes.iter().filter(|&(_, &member)| member).map(|(name, _)| name.as_str());
    desired.chain(stale)
}

/// etcd's members, and those known to run.
struct Quorum<'a> {
    members: BTreeSet<&'a str>,
    up: BTreeSet<&'a str>,
}

impl<'a> Quorum<'a> {
    fn of(seen: &'a Observed) -> Self {
        let members: BTreeSet<_> = members(seen).collect();
        let runs = |name: &&str| match seen.nodes.get(*name) {
            Some(node) => node.container == ContainerState::Running,
            None => !seen.stale_nodes_down.contains(*name),
        };
        Self { up: members.iter().copied().filter(runs).collect(), members }
    }

    fn is_held(&self) -> bool {
        self.up.len() > self.members.len() / 2
    }

    /// A single member may stop: it comes back with all data.
    fn stop(&mut self, node: &str, step: &Step) -> Option<Violation> {
        let held = self.is_held();
        let votes = self.up.remove(node);
        (votes && held && !self.is_held() && self.members.len() > 1)
            .then(|| Violation::LosesQuorum { step: step.to_string() })
    }

    /// The remaining members need a majority among themselves.
    fn remove(&mut self, node: &str, step: &Step) -> Option<Violation> {
        self.members.remove(node);
        self.up.remove(node);
        (!self.is_held()).then(|| Violation::LosesQuorum { step: step.to_string() })
    }

    fn pass(&mut self, gate: &'a [Check]) {
        let running = gate.iter().filter_map(|check| match check {
            Check::Member(node) => Some(node.as_str()),
            _ => None,
        });
        self.up.extend(running.filter(|node| self.members.contains(node)));
    }
}

fn deletes_desired(objects: &[ObjectId], seen: &Observed) -> Vec<Violation> {
    let stale = seen.stale_objects();
    let desired = objects.iter().filter(|id| !stale.contains(id));
    desired.map(|id| Violation::DeletesDesired { object: id.to_string() }).collect()
}

const LEADERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

fn answers(holding: &BTreeSet<Check>, component: &str) -> bool {
    holding.contains(&Check::Answers(component.to_owned()))
}

fn is_self_hosted(holding: &BTreeSet<Check>, node: &str) -> bool {
    let api_server = Check::SelfHostedInstance { node: node.into(), component: "kube-apiserver".into() };
    LEADERS.iter().all(|name| answers(holding, name))
        && answers(holding, "kube-apiserver")
        && holding.contains(&api_server)
}
