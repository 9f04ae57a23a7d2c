//! Judges an upgrade: which versions change, what speaks against it, how long it takes, and how far it can be undone.

mod check;
pub mod rehearsal;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use crate::base::format::FORMAT;
use crate::base::names::{
    CONTAINERD, COREDNS, ETCD, FLANNEL, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER,
    KUBELET,
};
use crate::base::paths::MANIFEST_DIR;
use crate::base::version::minor;
use crate::cluster::{Cluster, Images};
use crate::config::add_on_names;
use crate::health::preflight::Finding;
use crate::node::disk::Disk;
use crate::plan::{Fact, Plan, Step};

pub use check::DeprecatedApi;

/// The name of the finding that an interrupted upgrade may cause itself.
pub const UNHEALTHY: &str = "cluster-unhealthy";
const NEWER_FILES: &str = "the old kayak cannot read the files of this one";

/// What an upgrade depends on, observed in a running cluster.
#[derive(Debug, Clone)]
pub struct Running {
    /// The versions of each component. There are several after an interrupted upgrade.
    pub versions: BTreeMap<String, BTreeSet<String>>,
    /// Why the cluster is not healthy.
    pub unhealthy: Vec<String>,
    pub deprecated_apis: Fact<BTreeSet<DeprecatedApi>>,
    /// CustomResourceDefinitions.
    pub definitions: Fact<Vec<Value>>,
    pub pods: Fact<Vec<Value>>,
    /// NetworkPolicies, as `NAMESPACE/NAME`.
    pub network_policies: Fact<Vec<String>>,
    /// The disk with the data of each node.
    pub disks: Fact<Vec<Disk>>,
    /// The [format](crate::base::format) of the kayak that changed the cluster last.
    pub format: u64,
}

/// A component's versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    pub component: &'static str,
    /// Those that run.
    pub from: BTreeSet<String>,
    pub to: String,
}

/// What an upgrade would do.
#[derive(Debug, Clone, Serialize)]
pub struct Upgrade {
    /// All components, also those whose version stays.
    pub components: Vec<Change>,
    pub findings: Vec<Finding>,
    pub plan: Plan,
    /// An estimate.
    pub seconds: u64,
    /// The users' pods that restart, as `NAMESPACE/NAME`. `None` if the pods are unknown.
    pub restarting_pods: Option<Vec<String>>,
    /// The first step that `kayak upgrade undo` cannot undo, with the reason.
    pub point_of_no_return: Option<PointOfNoReturn>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PointOfNoReturn {
    pub step: String,
    /// The last step that can be undone. `None` if `step` is the first one.
    pub before: Option<String>,
    pub reason: String,
}

impl Change {
    pub fn is_needed(&self) -> bool {
        self.from.iter().any(|from| *from != self.to)
    }
}

impl Upgrade {
    /// `containerd` is the version of this kayak's bundle.
    pub fn new(cluster: &Cluster, containerd: &str, running: &Running, plan: Plan) -> Self {
        let components = changes(&running.versions, &cluster.images, containerd);
        Self {
            findings: check::findings(&components, running, &plan),
            seconds: seconds(&plan, cluster.controllers().count()),
            restarting_pods: running.pods.known().ok().map(|pods| restarting_pods(&plan, pods)),
            point_of_no_return: point_of_no_return(&plan, &components, running.format),
            components,
            plan,
        }
    }
}

fn changes(running: &BTreeMap<String, BTreeSet<String>>, images: &Images, containerd: &str) -> Vec<Change> {
    let kubernetes = images.kubernetes_version.as_str();
    let all = [
        (ETCD, version(&images.etcd)),
        (KUBE_APISERVER, kubernetes),
        (KUBE_CONTROLLER_MANAGER, kubernetes),
        (KUBE_SCHEDULER, kubernetes),
        (KUBE_PROXY, kubernetes),
        (FLANNEL, version(&images.flannel)),
        (COREDNS, version(&images.coredns)),
        (CONTAINERD, containerd),
        (KUBELET, kubernetes),
    ];
    let change = |(component, to): (&'static str, &str)| {
        Some(Change { component, from: running.get(component)?.clone(), to: to.to_owned() })
    };
    let add_ons =
        add_on_names().into_iter().filter_map(|name| Some((name, version(images.add_ons.get(name)?))));
    all.into_iter().chain(add_ons).filter_map(change).collect()
}

/// Returns the tag of an image reference.
pub fn version(reference: &str) -> &str {
    let tagged = reference.split('@').next().unwrap_or(reference);
    tagged.rsplit(':').next().unwrap_or(tagged)
}

/// Measured on 2 cores: a node restarts in half a minute; its programs or an API server are replaced in a quarter. The
/// other components are replaced at the same time.
fn seconds(plan: &Plan, controllers: usize) -> u64 {
    let steps = || plan.phases.iter().flat_map(|phase| &phase.steps);
    let restarts = steps().filter(|step| matches!(step, Step::StartNode(_))).count() as u64;
    let updates = steps().filter(|step| matches!(step, Step::UpdateNode(_) | Step::UpdateJoined { .. }));
    let replaces_api = steps().any(|step| match step {
        Step::Apply(ids) | Step::Revert(ids) => ids.iter().any(|id| id.name == KUBE_APISERVER),
        _ => false,
    });
    let rollout = if replaces_api { 15 * controllers as u64 } else { 0 };
    3 * plan.phases.len() as u64 + 30 * restarts + 15 * updates.count() as u64 + rollout
}

/// Lists the pods on nodes that stop or are drained.
fn restarting_pods(plan: &Plan, pods: &[Value]) -> Vec<String> {
    let steps = plan.phases.iter().flat_map(|phase| &phase.steps);
    let nodes: BTreeSet<_> = steps
        .filter_map(|step| match step {
            Step::StopNode(node) | Step::Drain(node) => Some(node.as_str()),
            _ => None,
        })
        .collect();
    let restarts = |pod: &&Value| {
        let runs = !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        let node = pod["spec"]["nodeName"].as_str();
        runs && pod["metadata"]["namespace"] != "kube-system" && node.is_some_and(|node| nodes.contains(node))
    };
    let text = |pod: &Value, field: &str| pod["metadata"][field].as_str().unwrap_or_default().to_owned();
    let name = |pod: &Value| format!("{}/{}", text(pod, "namespace"), text(pod, "name"));
    pods.iter().filter(restarts).map(name).collect()
}

/// Kubernetes stores objects so that the minor version before can read them, and `findings` refuses to skip one. So only
/// etcd's data and kayak's own files limit the way back.
fn point_of_no_return(plan: &Plan, components: &[Change], format: u64) -> Option<PointOfNoReturn> {
    let steps: Vec<_> = plan.phases.iter().flat_map(|phase| &phase.steps).collect();
    let etcd = components.iter().find(|change| change.component == ETCD);
    let new_etcd = etcd.filter(|etcd| etcd.from.iter().any(|from| minor(from) != minor(&etcd.to)));
    let manifest = format!("{MANIFEST_DIR}/{ETCD}.yaml");
    let starts_etcd =
        |step: &&Step| matches!(step, Step::WriteFiles { paths, .. } if paths.contains(&manifest));
    // The members raise the version of their data together, when the last one is new.
    let etcd = new_etcd.and_then(|etcd| {
        let reason = format!("etcd {} cannot read the data of {}", joined(&etcd.from), etcd.to);
        Some((steps.iter().rposition(starts_etcd)?, reason))
    });
    let files = (format < FORMAT && !steps.is_empty()).then(|| (0, NEWER_FILES.to_owned()));
    let (at, reason) = files.or(etcd)?;
    let before = at.checked_sub(1).map(|before| steps[before].to_string());
    Some(PointOfNoReturn { step: steps[at].to_string(), before, reason })
}

/// Returns why an upgrade cannot be undone. `before` is the cluster before it, with the format that its kayak wrote, and
/// `members` are the versions of etcd that run. Stopped ones would refuse to start with data that they cannot read.
pub fn undo_obstacle(before: &Cluster, format: u64, members: &BTreeSet<String>) -> Option<String> {
    let old = version(&before.images.etcd);
    // The last old member keeps the version of the data.
    if !members.is_empty() && members.iter().all(|member| minor(member) > minor(old)) {
        return Some(format!("etcd {old} cannot read the data of a newer version"));
    }
    (FORMAT > format).then(|| NEWER_FILES.into())
}

/// Joins versions for a sentence or a table.
pub fn joined(versions: &BTreeSet<String>) -> String {
    versions.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::{Phase, PhaseId};

    fn change(component: &'static str, from: &str, to: &str) -> Change {
        Change { component, from: [from.to_owned()].into(), to: to.into() }
    }

    fn plan(steps: Vec<Step>) -> Plan {
        Plan { phases: vec![Phase { id: PhaseId::Nodes, steps, gate: Vec::new() }], ..Plan::default() }
    }

    fn write_etcd(node: &str) -> Step {
        Step::WriteFiles { node: node.into(), paths: vec![format!("{MANIFEST_DIR}/etcd.yaml")] }
    }

    #[test]
    fn versions_come_from_the_images_tags() {
        let images =
            Images::of("v1.36.7", |name| Ok::<_, ()>(format!("kayak.local/{name}:v2@sha256:a"))).unwrap();
        let running = [(ETCD, "v1"), (KUBELET, "v1.36.7")];
        let running = running.map(|(name, version)| (name.to_owned(), [version.to_owned()].into())).into();
        let changes = changes(&running, &images, "v2.2.9");
        assert_eq!(changes, [change(ETCD, "v1", "v2"), change(KUBELET, "v1.36.7", "v1.36.7")]);
        assert_eq!(changes.iter().map(Change::is_needed).collect::<Vec<_>>(), [true, false]);
    }

    #[test]
    fn only_the_last_new_etcd_member_ends_the_way_back() {
        let plan = plan(vec![write_etcd("a"), write_etcd("b"), Step::StartNode("b".into())]);
        let of = |from: &str, format| point_of_no_return(&plan, &[change(ETCD, from, "v3.6.16")], format);
        assert_eq!(of("v3.6.5", FORMAT), None);
        let found = of("v3.5.9", FORMAT).unwrap();
        assert_eq!(found.step, write_etcd("b").to_string());
        assert_eq!(found.before, Some(write_etcd("a").to_string()));
    }

    #[test]
    fn an_older_kayak_cannot_go_on_with_files_of_a_newer_format() {
        let found = point_of_no_return(&plan(vec![write_etcd("a")]), &[], FORMAT - 1).unwrap();
        assert_eq!((found.step, found.before), (write_etcd("a").to_string(), None));
    }

    #[test]
    fn running_pods_of_users_restart_with_their_node() {
        let pod = |namespace: &str, node: &str, phase: &str| {
            json!({
                "metadata": { "namespace": namespace, "name": "web" },
                "spec": { "nodeName": node },
                "status": { "phase": phase },
            })
        };
        let pods = [
            pod("a", "one", "Running"),
            pod("b", "two", "Running"),
            pod("c", "one", "Succeeded"),
            pod("kube-system", "one", "Running"),
        ];
        assert_eq!(restarting_pods(&plan(vec![Step::StopNode("one".into())]), &pods), ["a/web"]);
        assert!(restarting_pods(&plan(vec![write_etcd("one")]), &pods).is_empty());
    }
}
