//! Checks of the cluster's objects (section 5). Most depend on the user's workloads, so the user has to decide.

use serde_json::Value;

use super::facts::{ClusterFacts, called};
use super::rights::{self, Right};
use super::{Check, Expected, Outcome, Test, Verdict, check, some_of};
use crate::base::names::NETWORK_POLICIES;
use crate::object::list;
use crate::render::pod_network;

/// The namespace of the control plane, whose pods need privileges.
const SYSTEM: &str = "kube-system";

const fn custom(id: &'static str, title: &'static str, test: fn(&ClusterFacts) -> Outcome) -> Check {
    check(id, title, Test::Custom(test))
}

const fn right(group: &'static str, resource: &'static str, verbs: &'static [&'static str]) -> Right {
    Right { group, resource, verbs }
}

const RBAC: &str = "rbac.authorization.k8s.io";
const HOOKS: &str = "admissionregistration.k8s.io";
const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "update", "patch"];

pub(super) const CHECKS: &[Check] = &[
    custom("5.1.1", "administrators", rights::administrators),
    custom("5.1.2", "access to Secrets", |facts| rights::held(facts, &[right("", "secrets", READ)])),
    custom("5.1.3", "roles with wildcards", rights::wildcards),
    custom("5.1.4", "right to create pods", |facts| rights::held(facts, &[right("", "pods", &["create"])])),
    custom("5.1.5", "default service accounts have no token", default_accounts),
    custom("5.1.6", "pods have a token only if they need it", idle_tokens),
    custom("5.1.7", "administrators are not in `system:masters`", masters),
    custom("5.1.8", "rights to bind, escalate and impersonate", |facts| {
        let roles = ["roles", "clusterroles"].map(|roles| right(RBAC, roles, &["bind", "escalate"]));
        let people = ["users", "groups", "serviceaccounts"].map(|kind| right("", kind, &["impersonate"]));
        rights::held(facts, &[roles.as_slice(), people.as_slice()].concat())
    }),
    custom("5.1.9", "right to create persistent volumes", |facts| {
        rights::held(facts, &[right("", "persistentvolumes", &["create"])])
    }),
    custom("5.1.10", "access to the kubelet API", |facts| {
        rights::held(facts, &[right("", "nodes/proxy", &["get", "create"])])
    }),
    custom("5.1.11", "right to approve certificates", |facts| {
        let approval = "certificatesigningrequests/approval";
        rights::held(facts, &[right("certificates.k8s.io", approval, &["update", "patch"])])
    }),
    custom("5.1.12", "right to change admission webhooks", |facts| {
        let hooks = ["validatingwebhookconfigurations", "mutatingwebhookconfigurations"];
        rights::held(facts, &hooks.map(|hooks| right(HOOKS, hooks, WRITE)))
    }),
    custom("5.1.13", "right to create tokens of service accounts", |facts| {
        rights::held(facts, &[right("", "serviceaccounts/token", &["create"])])
    }),
    custom("5.2.1", "Pod Security admission is active", pod_security),
    custom("5.2.2", "no privileged containers", baseline),
    custom("5.2.3", "no host PID namespace", baseline),
    custom("5.2.4", "no host IPC namespace", baseline),
    custom("5.2.5", "no host network", baseline),
    custom("5.2.6", "no privilege escalation", restricted),
    custom("5.2.7", "no root containers", restricted),
    custom("5.2.8", "no capability NET_RAW", restricted),
    custom("5.2.9", "no added capabilities", restricted),
    custom("5.2.10", "no Windows HostProcess containers", baseline),
    custom("5.2.11", "no hostPath volumes", baseline),
    custom("5.2.12", "no host ports", baseline),
    custom("5.3.1", "the pod network supports network policies", network_policies_work),
    custom("5.3.2", "every namespace has network policies", network_policies),
    custom("5.4.1", "Secrets are files, not variables", |facts| {
        let has = |pod: &Value| {
            let variables = containers(pod).flat_map(|container| list(&container["env"]));
            let sources = containers(pod).flat_map(|container| list(&container["envFrom"]));
            variables.map(|variable| &variable["valueFrom"]["secretKeyRef"]).any(Value::is_object)
                || sources.map(|source| &source["secretRef"]).any(Value::is_object)
        };
        Outcome::none_of(&pods(facts, has), "could these pods mount them as files?")
    }),
    check("5.4.2", "external store for Secrets", Test::Manual("do you need one?")),
    check(
        "5.5.1",
        "image provenance",
        Test::Manual("Kubernetes does not verify images; do you, before you load them or with a webhook?"),
    ),
    check("5.6.1", "namespaces separate users and applications", Test::Manual("do they?")),
    custom("5.6.2", "pods have a seccomp profile", |facts| {
        let is_unconfined = |context: &Value| context["seccompProfile"]["type"] == "Unconfined";
        let has = |pod: &Value| {
            is_unconfined(&pod["spec"]["securityContext"])
                || containers(pod).any(|container| is_unconfined(&container["securityContext"]))
        };
        Outcome::none_of(&pods(facts, has), "do these pods need `Unconfined`?")
    }),
    custom("5.6.3", "pods have a security context", |facts| {
        let is_set = |context: &Value| context.as_object().is_some_and(|context| !context.is_empty());
        let lacks = |pod: &Value| {
            !is_set(&pod["spec"]["securityContext"])
                && !containers(pod).any(|container| is_set(&container["securityContext"]))
        };
        Outcome::none_of(&pods(facts, lacks), "these pods have none:")
    }),
    custom("5.6.4", "nothing runs in `default`", |facts| {
        let is_there = |pod: &Value| pod["metadata"]["namespace"] == "default";
        Outcome::none_of(&pods(facts, is_there), "do these pods need their own namespace?")
    }),
];

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    list(&pod["spec"]["initContainers"]).chain(list(&pod["spec"]["containers"]))
}

/// Returns the user's pods that match.
fn pods(facts: &ClusterFacts, holds: impl Fn(&Value) -> bool) -> Vec<String> {
    let of_user = facts.of("Pod").iter().filter(|pod| pod["metadata"]["namespace"] != SYSTEM);
    of_user.filter(|pod| holds(pod)).map(called).collect()
}

/// Fails only for the namespaces of Kubernetes itself; others are up to the user.
fn default_accounts(facts: &ClusterFacts) -> Outcome {
    let is_open = |account: &&Value| {
        account["metadata"]["name"] == "default" && account["automountServiceAccountToken"] != false
    };
    let open: Vec<_> = facts.of("ServiceAccount").iter().filter(is_open).map(called).collect();
    match open.iter().find(|account| account.starts_with("kube-")) {
        Some(wrong) => Outcome::new(Verdict::Fail, format!("{wrong} has a token")),
        None => Outcome::none_of(&open, "do all pods of these accounts need a token?"),
    }
}

fn idle_tokens(facts: &ClusterFacts) -> Outcome {
    let is_idle = |pod: &Value| {
        let volumes = list(&pod["spec"]["volumes"]).flat_map(|volume| list(&volume["projected"]["sources"]));
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (namespace, account) =
            (text(&pod["metadata"]["namespace"]), text(&pod["spec"]["serviceAccountName"]));
        volumes.map(|source| &source["serviceAccountToken"]).any(Value::is_object)
            && !rights::is_bound(facts, &namespace, &account)
    };
    Outcome::none_of(&pods(facts, is_idle), "could these use `automountServiceAccountToken: false`?")
}

fn masters(facts: &ClusterFacts) -> Outcome {
    let groups = facts.admin_groups.join(", ");
    let is_master =
        facts.admin_groups.is_empty() || facts.admin_groups.iter().any(|group| group == "system:masters");
    Outcome::new(
        if is_master { Verdict::Fail } else { Verdict::Pass },
        format!("groups of the administrator: {groups}"),
    )
}

/// Returns the default Pod Security Standard of a mode, for namespaces without a label.
fn default_level(facts: &ClusterFacts, mode: &str) -> String {
    let mut servers = facts.processes("kube-apiserver");
    let settings = servers.find_map(|(_, process)| process.settings.get("admission-control-config-file"));
    let mut plugins = settings.into_iter().flat_map(|settings| list(&settings["plugins"]));
    let plugin = plugins.find(|plugin| plugin["name"] == "PodSecurity");
    let level = plugin.and_then(|plugin| plugin["configuration"]["defaults"][mode].as_str());
    level.unwrap_or("privileged").to_owned()
}

fn admission_plugin(facts: &ClusterFacts) -> Outcome {
    let disabled = facts
        .processes("kube-apiserver")
        .map(|(node, process)| (node, process.flag("disable-admission-plugins")));
    Expected::HasNot("PodSecurity").check(disabled)
}

fn pod_security(facts: &ClusterFacts) -> Outcome {
    let outcome = admission_plugin(facts);
    let [enforced, warned] = ["enforce", "warn"].map(|mode| default_level(facts, mode));
    match outcome.verdict {
        Verdict::Pass if warned == "privileged" => {
            Outcome::new(Verdict::Fail, "it allows everything without a warning")
        }
        Verdict::Pass => {
            Outcome::new(Verdict::Pass, format!("enforces `{enforced}`, warns beyond `{warned}`"))
        }
        Verdict::Fail | Verdict::NotApplicable | Verdict::Manual => outcome,
    }
}

fn baseline(facts: &ClusterFacts) -> Outcome {
    enforced(facts, "baseline")
}

fn restricted(facts: &ClusterFacts) -> Outcome {
    enforced(facts, "restricted")
}

/// Orders the Pod Security Standards.
fn strictness(level: &str) -> Option<usize> {
    ["privileged", "baseline", "restricted"].iter().position(|known| *known == level)
}

/// Returns the namespaces that enforce less than a standard, except for the control plane's.
fn namespaces_below(facts: &ClusterFacts, level: &str) -> Vec<String> {
    let by_default = default_level(facts, "enforce");
    let is_open = |namespace: &&Value| {
        let label = namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"].as_str();
        namespace["metadata"]["name"] != SYSTEM
            && strictness(label.unwrap_or(&by_default)) < strictness(level)
    };
    facts.of("Namespace").iter().filter(is_open).map(called).collect()
}

/// Whether the setting `podSecurity` is below a standard, and no namespace has a label that allows even more.
pub(super) fn is_only_default_below(facts: &ClusterFacts, level: &str) -> bool {
    let by_default = default_level(facts, "enforce");
    admission_plugin(facts).verdict == Verdict::Pass
        && strictness(&by_default) < strictness(level)
        && namespaces_below(facts, &by_default).is_empty()
}

fn enforced(facts: &ClusterFacts, level: &str) -> Outcome {
    if admission_plugin(facts).verdict != Verdict::Pass {
        return Outcome::new(Verdict::Fail, "Pod Security admission is not active");
    }
    let open = namespaces_below(facts, level);
    if open.is_empty() {
        Outcome::new(Verdict::Pass, format!("every namespace enforces `{level}`"))
    } else {
        Outcome::new(Verdict::Fail, format!("`{level}` is not enforced in {}", some_of(&open)))
    }
}

fn has_own_pod_network(facts: &ClusterFacts) -> bool {
    pod_network::ALL.iter().any(|network| facts.processes(network.program).next().is_some())
}

/// Nodes have the role exactly if they enforce policies.
pub(super) fn pod_network_ignores_policies(facts: &ClusterFacts) -> bool {
    let is_granted =
        facts.of("ClusterRoleBinding").iter().any(|it| it["metadata"]["name"] == NETWORK_POLICIES);
    has_own_pod_network(facts) && !is_granted
}

fn network_policies_work(facts: &ClusterFacts) -> Outcome {
    if pod_network_ignores_policies(facts) {
        Outcome::new(Verdict::Fail, "the pod network ignores them")
    } else if has_own_pod_network(facts) {
        Outcome::new(Verdict::Pass, "the nodes' agents enforce them")
    } else {
        Outcome::new(Verdict::Manual, "does the pod network that you installed support them?")
    }
}

fn network_policies(facts: &ClusterFacts) -> Outcome {
    if pod_network_ignores_policies(facts) {
        return Outcome::new(Verdict::NotApplicable, "the pod network ignores them");
    }
    let has = |namespace: &Value| {
        let policies = facts.of("NetworkPolicy").iter();
        policies
            .map(|policy| &policy["metadata"]["namespace"])
            .any(|own| *own == namespace["metadata"]["name"])
    };
    let without = facts.of("Namespace").iter().filter(|namespace| !has(namespace));
    match &without.map(called).collect::<Vec<_>>()[..] {
        [] => Outcome::new(Verdict::Pass, "all have one"),
        // Only the owner knows which connections the applications need.
        names => Outcome::new(Verdict::Manual, format!("should these have one? {}", names.join(", "))),
    }
}
