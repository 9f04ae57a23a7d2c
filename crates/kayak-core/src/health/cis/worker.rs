//! Checks of the kubelet and kube-proxy (sections 4.2 and 4.3).

use super::Expected::{HasNot, Is, IsNot, Loopback, Only, Positive, Set};
use super::control_plane::STRONG;
use super::facts::ClusterFacts;
use super::{Check, Expected, Outcome, Test, Verdict, check};

const KUBELET: &str = "kubelet";

const fn kubelet(
    id: &'static str,
    title: &'static str,
    flag: &'static str,
    field: &'static str,
    expected: Expected,
) -> Check {
    check(id, title, Test::Setting(KUBELET, flag, field, expected))
}

pub(super) const CHECKS: &[Check] = &[
    kubelet(
        "4.2.1",
        "no anonymous requests",
        "anonymous-auth",
        "/authentication/anonymous/enabled",
        Is("false"),
    ),
    kubelet(
        "4.2.2",
        "requests are authorized",
        "authorization-mode",
        "/authorization/mode",
        HasNot("AlwaysAllow"),
    ),
    kubelet("4.2.3", "kubelet verifies clients", "client-ca-file", "/authentication/x509/clientCAFile", Set),
    kubelet("4.2.4", "no read-only port", "read-only-port", "/readOnlyPort", Expected::Zero),
    kubelet(
        "4.2.5",
        "idle connections are closed",
        "streaming-connection-idle-timeout",
        "/streamingConnectionIdleTimeout",
        Expected::Lasting,
    ),
    check("4.2.6", "kubelet keeps its iptables chains", Test::Custom(iptables)),
    check("4.2.7", "node name is the host name", Test::Custom(host_name)),
    kubelet("4.2.8", "events are recorded", "event-qps", "/eventRecordQPS", Expected::Number),
    check("4.2.9", "kubelet has a serving certificate", Test::Custom(serving_certificate)),
    kubelet(
        "4.2.10",
        "client certificate is renewed",
        "rotate-certificates",
        "/rotateCertificates",
        IsNot("false"),
    ),
    kubelet(
        "4.2.11",
        "serving certificate is renewed",
        "",
        "/featureGates/RotateKubeletServerCertificate",
        IsNot("false"),
    ),
    kubelet("4.2.12", "strong cipher suites only", "tls-cipher-suites", "/tlsCipherSuites", Only(STRONG)),
    kubelet("4.2.13", "number of processes per pod is limited", "pod-max-pids", "/podPidsLimit", Positive),
    kubelet(
        "4.2.14",
        "pods have a seccomp profile by default",
        "seccomp-default",
        "/seccompDefault",
        Is("true"),
    ),
    check(
        "4.3.1",
        "kube-proxy serves metrics on loopback",
        Test::Setting("kube-proxy", "metrics-bind-address", "/metricsBindAddress", Loopback),
    ),
];

/// Only kube-proxy in iptables mode needs the chains.
fn iptables(facts: &ClusterFacts) -> Outcome {
    let mut modes =
        facts.processes("kube-proxy").map(|(_, proxy)| proxy.setting("proxy-mode", "/mode")).peekable();
    if modes.peek().is_some() && modes.all(|mode| mode.as_deref() == Some("nftables")) {
        return Outcome::new(Verdict::NotApplicable, "kube-proxy uses nftables");
    }
    let settings = facts.processes(KUBELET);
    IsNot("false").check(settings.map(|(node, kubelet)| {
        (node, kubelet.setting("make-iptables-util-chains", "/makeIPTablesUtilChains"))
    }))
}

fn host_name(facts: &ClusterFacts) -> Outcome {
    let named = facts.processes(KUBELET).map(|(node, kubelet)| (node, kubelet.flag("hostname-override")));
    match named.into_iter().find(|(node, name)| name.as_deref().is_some_and(|name| name != *node)) {
        Some((node, name)) => Outcome::new(Verdict::Fail, format!("{} on {node}", name.unwrap_or_default())),
        None => Outcome::new(Verdict::Pass, "the host name"),
    }
}

fn serving_certificate(facts: &ClusterFacts) -> Outcome {
    let certificate = facts.processes(KUBELET).map(|(node, kubelet)| {
        let issued = kubelet.setting("", "/serverTLSBootstrap").filter(|issued| issued == "true");
        (
            node,
            kubelet
                .setting("tls-cert-file", "/tlsCertFile")
                .or(issued.map(|_| "issued by the cluster".into())),
        )
    });
    Set.check(certificate)
}
