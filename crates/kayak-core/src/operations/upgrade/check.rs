//! What speaks against an upgrade.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;

use super::{Change, Running, UNHEALTHY, joined};
use crate::base::names::{KUBE_APISERVER, KUBELET};
use crate::base::version::minor;
use crate::health::preflight::{Finding, Findings};
use crate::join::skew;
use crate::node::disk::{self, GIB};
use crate::object::list;
use crate::plan::{Plan, Step};
use crate::render::access::is_policy_binding;

/// How many things one line lists.
const LISTED: usize = 5;

/// A deprecated version of an API that clients have used since the API server started.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct DeprecatedApi {
    /// `policy/v1beta1 podsecuritypolicies`.
    pub name: String,
    /// The minor version of Kubernetes that no longer has it, such as `1.25`.
    pub removed_in: String,
}

impl DeprecatedApi {
    /// Reads the metric `apiserver_requested_deprecated_apis`. Deprecated APIs that are never removed are left out.
    pub fn of_metrics(metrics: &str) -> BTreeSet<Self> {
        let of = |line: &str| {
            let labels = line.strip_prefix("apiserver_requested_deprecated_apis{")?;
            let label = |name: &str| {
                let (_, value) = labels.split_once(&format!("{name}=\""))?;
                value.split('"').next()
            };
            let removed_in = label("removed_release").filter(|release| !release.is_empty())?.to_owned();
            let group = label("group").filter(|group| !group.is_empty()).map(|group| format!("{group}/"));
            let name = format!("{}{} {}", group.unwrap_or_default(), label("version")?, label("resource")?);
            Some(Self { name, removed_in })
        };
        metrics.lines().filter_map(of).collect()
    }
}

pub(super) fn findings(components: &[Change], running: &Running, plan: &Plan) -> Vec<Finding> {
    let mut found = Findings::default();
    if !running.unhealthy.is_empty() {
        found.error(
            UNHEALTHY,
            format!("the cluster is not healthy: {}", first(&running.unhealthy)),
            "an upgrade replaces one part after another, and needs the others meanwhile",
            "`kayak status` names the commands that repair it",
        );
    }
    let to = components.iter().find(|change| change.component == KUBE_APISERVER);
    if let Some(kubernetes) = to {
        check_versions(kubernetes, components, &mut found);
        check_apis(&kubernetes.to, running, &mut found);
    }
    check_definitions(running, &mut found);
    check_policies(running, plan, &mut found);
    let disks = found.known("the free disk space", &running.disks);
    let needs: Vec<_> = disks.into_iter().flatten().map(|disk| (disk.clone(), GIB)).collect();
    if let Err(refusal) = disk::require("load the new images", &needs)
        && components.iter().any(Change::is_needed)
    {
        found.error(
            "disk-full",
            refusal.to_string(),
            "each node keeps the images of both versions, which take up to 1 GiB",
            "delete files on that disk, or images that you loaded: `kayak image remove`",
        );
    }
    found.sorted()
}

/// Kubernetes supports kubelets that are up to three minor versions behind. The plan's lint refuses to skip a minor version.
fn check_versions(kubernetes: &Change, components: &[Change], found: &mut Findings) {
    let (from, to) = (joined(&kubernetes.from), &kubernetes.to);
    let newest = kubernetes.from.iter().filter_map(|from| minor(from)).max();
    if newest > minor(to) {
        found.error(
            "version-older",
            format!("the cluster runs Kubernetes {from}, and would get {to}"),
            "an older API server may not read what a newer one has stored",
            "use the newer kayak; `kayak upgrade undo` returns to the version before the last upgrade",
        );
    }
    let kubelets = components.iter().find(|change| change.component == KUBELET);
    let old = kubelets.into_iter().flat_map(|kubelets| &kubelets.from).find(|from| skew(from, to).is_err());
    if let Some(old) = old.filter(|old| minor(old) < minor(to)) {
        found.error(
            "kubelet-old",
            format!("a node's kubelet is {old}"),
            "an API server supports kubelets that are up to three minor versions older",
            "`kayak status` shows the node; bring it to the cluster's version first",
        );
    }
}

fn check_apis(to: &str, running: &Running, found: &mut Findings) {
    let Some(used) = found.known("which deprecated APIs are in use", &running.deprecated_apis) else {
        return;
    };
    let is_removed = |api: &&DeprecatedApi| minor(&format!("v{}", api.removed_in)) <= minor(to);
    let (removed, deprecated): (Vec<_>, Vec<_>) = used.iter().partition(is_removed);
    let names = |apis: &[&DeprecatedApi]| {
        first(&apis.iter().map(|api| format!("{} (until {})", api.name, api.removed_in)).collect::<Vec<_>>())
    };
    if !removed.is_empty() {
        found.error(
            "api-removed",
            format!("clients use APIs that Kubernetes {to} does not have: {}", names(&removed)),
            "their requests would fail",
            "update these clients; the API server's metrics and audit log name them",
        );
    }
    if !deprecated.is_empty() {
        found.warning(
            "api-deprecated",
            format!("clients use deprecated APIs: {}", names(&deprecated)),
            "a later version of Kubernetes does not have them",
            "update these clients before that upgrade",
        );
    }
}

/// Finds custom resources that may be stored in another version than the current one.
fn check_definitions(running: &Running, found: &mut Findings) {
    let Some(all) = found.known("the CustomResourceDefinitions", &running.definitions) else { return };
    let old = all.iter().filter_map(|definition| {
        let storage = list(&definition["spec"]["versions"]).find(|version| version["storage"] == true)?;
        let stored = list(&definition["status"]["storedVersions"]);
        let old: Vec<_> =
            stored.filter(|stored| **stored != storage["name"]).filter_map(Value::as_str).collect();
        (!old.is_empty()).then(|| {
            format!("{} ({})", definition["metadata"]["name"].as_str().unwrap_or_default(), old.join(", "))
        })
    });
    let old: Vec<_> = old.collect();
    if !old.is_empty() {
        found.warning(
            "stored-version-old",
            format!("custom resources may be stored in old versions: {}", first(&old)),
            "they cannot be read when an update of their operator removes that version",
            "write each object again, then remove the old version from `status.storedVersions`",
        );
    }
}

/// Lists the policies that begin to apply when the nodes get the right to read them.
fn check_policies(running: &Running, plan: &Plan, found: &mut Findings) {
    let mut steps = plan.phases.iter().flat_map(|phase| &phase.steps);
    if steps.any(|step| matches!(step, Step::Apply(ids) if ids.iter().any(is_policy_binding)))
        && let Some(policies) =
            found.known("the NetworkPolicies", &running.network_policies).filter(|it| !it.is_empty())
    {
        found.warning(
            "network-policies-begin",
            format!("these NetworkPolicies will begin to apply: {}", policies.join(", ")),
            "they have had no effect so far, so they may deny connections that your applications need",
            "try connections with `kayak network check`, or set `network.policies: false`",
        );
    }
}

/// Joins the first few texts, and counts the others.
fn first(texts: &[String]) -> String {
    let rest = texts.len().saturating_sub(LISTED);
    let rest = (rest > 0).then(|| format!("{rest} more"));
    texts.iter().take(LISTED).cloned().chain(rest).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::base::names::NETWORK_POLICIES;
    use crate::health::preflight::Severity;
    use crate::object::ObjectId;
    use crate::plan::{Fact, Phase, PhaseId};

    fn disks_of_three_nodes(available: u64) -> Fact<Vec<disk::Disk>> {
        Fact::Known(vec![disk::Disk { capacity: 100 * GIB, available, ..disk::Disk::default() }; 3])
    }

    fn running() -> Running {
        Running {
            versions: [].into(),
            unhealthy: Vec::new(),
            deprecated_apis: Fact::Known(BTreeSet::new()),
            definitions: Fact::Known(Vec::new()),
            pods: Fact::Known(Vec::new()),
            network_policies: Fact::Known(vec!["shop/db".into()]),
            disks: disks_of_three_nodes(50 * GIB),
            format: crate::base::format::FORMAT,
        }
    }

    fn names(from: &str, to: &str, running: &Running) -> Vec<std::borrow::Cow<'static, str>> {
        let change = |component| Change { component, from: [from.to_owned()].into(), to: to.into() };
        let found = findings(&[change(KUBE_APISERVER), change(KUBELET)], running, &Plan::default());
        found.into_iter().map(|finding| finding.name).collect()
    }

    #[test]
    fn policies_are_listed_when_they_begin_to_apply() {
        let binding =
            ObjectId::new("rbac.authorization.k8s.io/v1", "ClusterRoleBinding", None, NETWORK_POLICIES);
        let phase = Phase { id: PhaseId::Nodes, steps: vec![Step::Apply(vec![binding])], gate: Vec::new() };
        let found = findings(&[], &running(), &Plan { phases: vec![phase], ..Plan::default() });
        assert!(matches!(&found[..], [only] if only.found.ends_with("apply: shop/db")), "{found:?}");
        assert!(findings(&[], &running(), &Plan::default()).is_empty());
    }

    #[test]
    fn older_versions_and_old_kubelets_are_refused() {
        for (from, to, expected) in [
            ("v1.36.3", "v1.36.7", &[][..]),
            ("v1.35.12", "v1.36.7", &[]),
            ("v1.36.7", "v1.36.3", &[]),
            ("v1.32.0", "v1.36.7", &["kubelet-old"]),
            ("v1.36.7", "v1.35.12", &["version-older"]),
        ] {
            assert_eq!(names(from, to, &running()), expected, "{from} {to}");
        }
    }

    #[test]
    fn removed_apis_in_use_block_the_upgrade() {
        let metrics = r#"
# TYPE apiserver_requested_deprecated_apis gauge
apiserver_requested_deprecated_apis{group="",removed_release="",resource="componentstatuses",subresource="",version="v1"} 1
apiserver_requested_deprecated_apis{group="policy",removed_release="1.36",resource="podsecuritypolicies",subresource="",version="v1beta1"} 1
apiserver_request_total{group="policy"} 1"#;
        let used = DeprecatedApi::of_metrics(metrics);
        assert_eq!(
            used.iter().map(|api| api.name.as_str()).collect::<Vec<_>>(),
            ["policy/v1beta1 podsecuritypolicies"]
        );
        let running = Running { deprecated_apis: Fact::Known(used), ..running() };
        assert_eq!(names("v1.35.1", "v1.36.7", &running), ["api-removed"]);
        assert_eq!(names("v1.34.1", "v1.35.7", &running), ["api-deprecated"]);
    }

    #[test]
    fn unhealthy_clusters_full_disks_and_old_stored_versions_are_found() {
        let definition = json!({
            "metadata": { "name": "crons.example" },
            "spec": { "versions": [{ "name": "v1", "storage": true }, { "name": "v1beta1", "storage": false }] },
            "status": { "storedVersions": ["v1beta1", "v1"] },
        });
        let running = Running {
            unhealthy: vec!["etcd on `controller-0` is a voting member: it does not answer".into()],
            definitions: Fact::Known(vec![definition]),
            disks: disks_of_three_nodes(3 * GIB),
            ..running()
        };
        assert_eq!(names("v1", "v2", &running), [UNHEALTHY, "disk-full", "stored-version-old"]);
        let unknown = Running { disks: Fact::Unknown("no answer".into()), ..running };
        let found = findings(&[], &unknown, &Plan::default());
        assert_eq!(found.last().unwrap().severity, Severity::Unknown);
    }
}
