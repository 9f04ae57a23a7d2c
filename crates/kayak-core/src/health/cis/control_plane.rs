//! Checks of the API server, controller manager, scheduler and etcd (sections 1.2 to 3).

use serde_json::Value;

use super::Expected::{Any, AtLeast, Has, HasNot, Is, IsNot, Loopback, Only, Positive, Set, Unset};
use super::facts::ClusterFacts;
use super::{Check, Expected, Outcome, Test, Verdict, audit_policy, check, some_of};
use crate::object::list;

const API: &str = "kube-apiserver";
const MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";
const ETCD: &str = "etcd";
const PLUGINS: &str = "enable-admission-plugins";
const PLUGINS_OFF: &str = "disable-admission-plugins";
/// Paths that probes and load balancers request without credentials.
const HEALTH: [&str; 3] = ["/livez", "/readyz", "/healthz"];

/// The cipher suites that the benchmark allows. Kubernetes accepts two names for some.
pub(super) const STRONG: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

const fn flag(
    id: &'static str,
    title: &'static str,
    program: &'static str,
    name: &'static str,
    expected: Expected,
) -> Check {
    check(id, title, Test::Flag(program, name, expected))
}

const fn flags(
    id: &'static str,
    title: &'static str,
    program: &'static str,
    names: &'static [&'static str],
) -> Check {
    check(id, title, Test::Flags(program, names))
}

pub(super) const CHECKS: &[Check] = &[
    check("1.2.1", "no anonymous requests", Test::Custom(anonymous)),
    flag("1.2.2", "no static token file", API, "token-auth-file", Unset),
    flag("1.2.3", "Services cannot use external IPs", API, PLUGINS, Has("DenyServiceExternalIPs")),
    flags(
        "1.2.4",
        "API server has a client certificate for kubelets",
        API,
        &["kubelet-client-certificate", "kubelet-client-key"],
    ),
    flag("1.2.5", "API server verifies kubelets", API, "kubelet-certificate-authority", Set),
    flag("1.2.6", "requests are authorized", API, "authorization-mode", HasNot("AlwaysAllow")),
    flag("1.2.7", "Node authorizer is enabled", API, "authorization-mode", Has("Node")),
    flag("1.2.8", "RBAC is enabled", API, "authorization-mode", Has("RBAC")),
    flag("1.2.9", "rate of events is limited", API, PLUGINS, Has("EventRateLimit")),
    flag("1.2.10", "AlwaysAdmit is not enabled", API, PLUGINS, HasNot("AlwaysAdmit")),
    flag("1.2.11", "images are pulled for every pod", API, PLUGINS, Has("AlwaysPullImages")),
    flag("1.2.12", "ServiceAccount admission is enabled", API, PLUGINS_OFF, HasNot("ServiceAccount")),
    flag("1.2.13", "NamespaceLifecycle admission is enabled", API, PLUGINS_OFF, HasNot("NamespaceLifecycle")),
    flag("1.2.14", "NodeRestriction admission is enabled", API, PLUGINS, Has("NodeRestriction")),
    flag("1.2.15", "API server: no profiling", API, "profiling", Is("false")),
    flag("1.2.16", "audit log is enabled", API, "audit-log-path", Set),
    flag("1.2.17", "audit log: kept for 30 days", API, "audit-log-maxage", AtLeast(30)),
    flag("1.2.18", "audit log: 10 rotated files", API, "audit-log-maxbackup", AtLeast(10)),
    flag("1.2.19", "audit log: 100 MB a file", API, "audit-log-maxsize", AtLeast(100)),
    flag("1.2.20", "request timeout", API, "request-timeout", Any),
    flag("1.2.21", "tokens of deleted accounts are refused", API, "service-account-lookup", IsNot("false")),
    flag("1.2.22", "service accounts have their own key", API, "service-account-key-file", Set),
    flags("1.2.23", "API server has a client certificate for etcd", API, &["etcd-certfile", "etcd-keyfile"]),
    flags("1.2.24", "API server uses TLS", API, &["tls-cert-file", "tls-private-key-file"]),
    flag("1.2.25", "API server verifies clients", API, "client-ca-file", Set),
    flag("1.2.26", "API server verifies etcd", API, "etcd-cafile", Set),
    flag("1.2.27", "Secrets are encrypted in etcd", API, "encryption-provider-config", Set),
    check("1.2.28", "Secrets are encrypted with a strong provider", Test::Custom(encryption)),
    flag("1.2.29", "API server: strong cipher suites only", API, "tls-cipher-suites", Only(STRONG)),
    flag("1.2.30", "tokens are not extended", API, "service-account-extend-token-expiration", Is("false")),
    flag("1.3.1", "terminated pods are removed", MANAGER, "terminated-pod-gc-threshold", Positive),
    flag("1.3.2", "controller manager: no profiling", MANAGER, "profiling", Is("false")),
    flag(
        "1.3.3",
        "each controller has its own service account",
        MANAGER,
        "use-service-account-credentials",
        Is("true"),
    ),
    flag(
        "1.3.4",
        "service account tokens have their own key",
        MANAGER,
        "service-account-private-key-file",
        Set,
    ),
    flag("1.3.5", "pods get the CA of the API server", MANAGER, "root-ca-file", Set),
    flag(
        "1.3.6",
        "serving certificates of kubelets are renewed",
        MANAGER,
        "feature-gates",
        HasNot(NO_ROTATION),
    ),
    flag("1.3.7", "controller manager listens on loopback", MANAGER, "bind-address", Loopback),
    flag("1.4.1", "scheduler: no profiling", SCHEDULER, "profiling", Is("false")),
    flag("1.4.2", "scheduler listens on loopback", SCHEDULER, "bind-address", Loopback),
    flags("2.1", "etcd uses TLS", ETCD, &["cert-file", "key-file"]),
    flag("2.2", "etcd verifies clients", ETCD, "client-cert-auth", Is("true")),
    flag("2.3", "etcd: no self-signed certificate", ETCD, "auto-tls", IsNot("true")),
    flags("2.4", "etcd members use TLS", ETCD, &["peer-cert-file", "peer-key-file"]),
    flag("2.5", "etcd members verify each other", ETCD, "peer-client-cert-auth", Is("true")),
    flag("2.6", "etcd members: no self-signed certificates", ETCD, "peer-auto-tls", IsNot("true")),
    check("2.7", "etcd has its own CA", Test::Custom(own_ca)),
    check(
        "3.1.1",
        "users have no client certificates",
        Test::Manual("certificates cannot be revoked; which users have one?"),
    ),
    check("3.1.2", "users have no service account tokens", Test::Manual("does any user have one?")),
    check("3.1.3", "users have no bootstrap tokens", Test::Manual("does any user have one?")),
    flag("3.2.1", "audit policy is set", API, "audit-policy-file", Set),
    check("3.2.2", "audit policy covers security events", Test::Custom(audited)),
];

const NO_ROTATION: &str = "RotateKubeletServerCertificate=false";

/// Returns the configuration file that a flag names, for every API server.
fn of_api_servers<'a>(facts: &'a ClusterFacts, flag: &'a str) -> impl Iterator<Item = Option<&'a Value>> {
    facts.processes(API).map(move |(_, process)| process.settings.get(flag))
}

fn anonymous(facts: &ClusterFacts) -> Outcome {
    let mut servers = facts.processes(API).peekable();
    if servers.peek().is_none() {
        return Outcome::new(Verdict::Fail, "the API server does not run on the nodes");
    }
    let is_closed = |process: &super::Process| {
        let file = process.settings.get("authentication-config").map(|settings| &settings["anonymous"]);
        let only_health = |conditions: &Value| {
            let mut paths = list(conditions).map(|condition| condition["path"].as_str()).peekable();
            paths.peek().is_some() && paths.all(|path| path.is_some_and(|path| HEALTH.contains(&path)))
        };
        process.flag("anonymous-auth").as_deref() == Some("false")
            || file.is_some_and(|file| file["enabled"] == false || only_health(&file["conditions"]))
    };
    if servers.all(|(_, process)| is_closed(process)) {
        return Outcome::new(Verdict::Pass, format!("only {}", HEALTH.join(", ")));
    }
    Outcome::new(Verdict::Fail, "anonymous requests are allowed")
}

fn encryption(facts: &ClusterFacts) -> Outcome {
    let first = |settings: Option<&Value>| settings?.pointer("/0/0")?.as_str().map(str::to_owned);
    let providers: Vec<_> = of_api_servers(facts, "encryption-provider-config").map(first).collect();
    Only(&["aescbc", "kms", "secretbox"])
        .check(providers.into_iter().map(|provider| ("an API server", provider)))
}

/// Clients with a certificate of etcd's CA can read and write everything, so it must not be the CA of API clients.
fn own_ca(facts: &ClusterFacts) -> Outcome {
    let digests = |program: &'static str, flag: &'static str| {
        let files = facts.processes(program).map(move |(_, process)| process.file(flag));
        files.map(|file| file.and_then(|file| file.digest.clone())).collect::<Option<Vec<_>>>()
    };
    match (digests(ETCD, "trusted-ca-file"), digests(API, "client-ca-file")) {
        (Some(etcd), Some(clients)) if !etcd.is_empty() && !clients.is_empty() => {
            if etcd.iter().any(|ca| clients.contains(ca)) {
                return Outcome::new(Verdict::Fail, "it is the CA of API clients");
            }
            Outcome::new(Verdict::Pass, "it is not the CA of API clients")
        }
        _ => Outcome::new(Verdict::Fail, "the CAs cannot be compared"),
    }
}

fn audited(facts: &ClusterFacts) -> Outcome {
    let mut missed = Vec::new();
    for policy in of_api_servers(facts, "audit-policy-file") {
        missed.extend(policy.map_or_else(|| vec!["everything".to_owned()], audit_policy::missed));
    }
    if missed.is_empty() {
        Outcome::new(Verdict::Pass, "Secrets, workloads, nodes, exec and the like")
    } else {
        Outcome::new(Verdict::Fail, format!("not logged: {}", some_of(&missed)))
    }
}
