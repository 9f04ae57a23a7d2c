//! Checks of RBAC: which subjects have rights that the cluster itself does not need.

use serde_json::Value;

use super::facts::{ClusterFacts, called};
use super::{Outcome, Verdict, some_of};
use crate::object::list;
use crate::pki::KUBELET_CLIENT;

/// Groups that include every client.
const EVERYONE: [&str; 3] = ["system:authenticated", "system:unauthenticated", "system:serviceaccounts"];

/// The right to one of the verbs on a resource.
#[derive(Clone, Copy)]
pub(super) struct Right {
    pub(super) group: &'static str,
    pub(super) resource: &'static str,
    pub(super) verbs: &'static [&'static str],
}

/// Checks which subjects have one of these rights, besides components and administrators.
pub(super) fn held(facts: &ClusterFacts, rights: &[Right]) -> Outcome {
    let bindings = bindings(facts).filter(|binding| grants(facts, binding, rights));
    check(bindings.flat_map(subjects))
}

/// Checks which subjects have the role `cluster-admin`.
pub(super) fn administrators(facts: &ClusterFacts) -> Outcome {
    check(bindings(facts).filter(|binding| binding["roleRef"]["name"] == "cluster-admin").flat_map(subjects))
}

fn check<'a>(subjects: impl Iterator<Item = &'a Value>) -> Outcome {
    let mut others: Vec<_> = subjects.filter(|subject| !is_own(subject)).map(name).collect();
    others.sort();
    others.dedup();
    match others.iter().find(|name| EVERYONE.iter().any(|group| **name == format!("group {group}"))) {
        Some(everyone) => Outcome::new(Verdict::Fail, format!("{everyone} has the right")),
        None if others.is_empty() => Outcome::new(Verdict::Pass, "only components and administrators"),
        None => Outcome::new(Verdict::Manual, format!("do they need the right? {}", some_of(&others))),
    }
}

/// Checks for wildcards in roles, except the default roles of Kubernetes.
pub(super) fn wildcards(facts: &ClusterFacts) -> Outcome {
    let is_of_kubernetes =
        |role: &&Value| role["metadata"]["labels"]["kubernetes.io/bootstrapping"] == "rbac-defaults";
    let is_wide = |role: &&Value| {
        let fields = ["apiGroups", "resources", "verbs"];
        list(&role["rules"]).any(|rule| fields.iter().any(|field| list(&rule[field]).any(|item| item == "*")))
    };
    let roles = facts.of("ClusterRole").iter().chain(facts.of("Role"));
    let wide: Vec<_> = roles.filter(|role| !is_of_kubernetes(role) && is_wide(role)).map(called).collect();
    Outcome::none_of(&wide, "do these roles need them?")
}

/// Whether a service account has a role.
pub(super) fn is_bound(facts: &ClusterFacts, namespace: &str, account: &str) -> bool {
    let is_it = |subject: &Value| {
        subject["kind"] == "ServiceAccount" && subject["name"] == account && subject["namespace"] == namespace
    };
    bindings(facts).flat_map(subjects).any(is_it)
}

fn bindings(facts: &ClusterFacts) -> impl Iterator<Item = &Value> {
    facts.of("ClusterRoleBinding").iter().chain(facts.of("RoleBinding"))
}

fn subjects(binding: &Value) -> impl Iterator<Item = &Value> {
    list(&binding["subjects"])
}

fn grants(facts: &ClusterFacts, binding: &Value, rights: &[Right]) -> bool {
    let reference = &binding["roleRef"];
    let kind = if reference["kind"] == "ClusterRole" { "ClusterRole" } else { "Role" };
    let is_it = |role: &&Value| {
        role["metadata"]["name"] == reference["name"]
            && (kind == "ClusterRole" || role["metadata"]["namespace"] == binding["metadata"]["namespace"])
    };
    let role = facts.of(kind).iter().find(is_it);
    role.is_some_and(|role| list(&role["rules"]).any(|rule| rights.iter().any(|right| allows(rule, right))))
}

/// Ignores rules for single objects: the benchmark is about access to all objects.
fn allows(rule: &Value, right: &Right) -> bool {
    let has = |field: &str, wanted: &str| list(&rule[field]).any(|item| item == "*" || item == wanted);
    list(&rule["resourceNames"]).next().is_none()
        && has("apiGroups", right.group)
        && has("resources", right.resource)
        && right.verbs.iter().any(|verb| has("verbs", verb))
}

/// Whether a subject is a component or an administrator. [`administrators`] checks those.
fn is_own(subject: &Value) -> bool {
    let name = subject["name"].as_str().unwrap_or_default();
    let is_everyone = EVERYONE.contains(&name);
    match subject["kind"].as_str() {
        Some("ServiceAccount") => subject["namespace"] == "kube-system",
        _ => {
            !is_everyone
                && (name.starts_with("system:") || name.starts_with("kayak:") || name == KUBELET_CLIENT)
        }
    }
}

fn name(subject: &Value) -> String {
    let text = |field: &str| subject[field].as_str().unwrap_or_default();
    match text("kind") {
        "ServiceAccount" => format!("service account {}/{}", text("namespace"), text("name")),
        kind => format!("{} {}", kind.to_lowercase(), text("name")),
    }
}
