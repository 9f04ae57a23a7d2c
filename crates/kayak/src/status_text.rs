//! Prints a status report as text: problems first, then one table per part of the cluster.

mod applications;
mod etcd;
mod metrics;

pub use applications::services;
pub use etcd::{etcd, etcd_warnings, last_backup, megabytes, time_and_age};
pub use metrics::metrics;

use kayak_core::cluster::Role;
use kayak_core::plan::ContainerState;
use kayak_engine::status::{
    BalancerReport, CertificateReport, CheckReport, ComponentReport, NodeReport, Problem, Report,
    ServerReport, VipReport,
};

use crate::report::{table_lines, verdict};

/// Certificates with fewer days left are reported as a problem. Usually they are renewed in the last third of their lifetime.
const EXPIRES_SOON: i64 = 30;

pub fn lines(report: &Report) -> Vec<String> {
    let health = if report.healthy { "healthy" } else { "unhealthy" };
    // `Report::settled` sets the duration to zero.
    let duration =
        if report.seconds > 0.0 { format!(" (checked in {:.1} s)", report.seconds) } else { String::new() };
    let heading = vec![format!("cluster `{}` is {health}{duration}", report.cluster)];
    let passed = report.checks.iter().filter(|check| check.holds == Some(true));
    let sections = [
        heading,
        problems(report),
        nodes(&report.nodes),
        etcd(&report.etcd),
        vec![last_backup(&report.etcd)],
        balancers(&report.balancers),
        report.vip.iter().flat_map(vip).collect(),
        components(&report.components),
        user_pods(&report.nodes),
        applications::storage(&report.applications.storage),
        services(&report.applications.services),
        passed.map(check).chain(first_to_expire(&report.certificates)).collect(),
    ];
    sections.into_iter().filter(|section| !section.is_empty()).collect::<Vec<_>>().join(&String::new())
}

/// Lists everything that is wrong, with the commands that fix it.
pub fn problems(report: &Report) -> Vec<String> {
    let found = report.problems.iter().map(problem).chain(failed(&report.checks));
    let found = found.chain(report.nodes.iter().flat_map(node_problems));
    let found = found.chain(report.applications.warnings.iter().map(|warning| format!("! {warning}")));
    found.chain(etcd_warnings(&report.etcd)).chain(expiring(&report.certificates)).collect()
}

/// One cause often fails many checks, so those with the same reason share a line.
fn failed(checks: &[CheckReport]) -> impl Iterator<Item = String> {
    let mut causes: Vec<(&CheckReport, usize)> = Vec::new();
    for check in checks.iter().filter(|check| check.holds != Some(true) && !check.has_problem()) {
        match causes.iter_mut().find(|(first, _)| {
            (first.holds, &first.reason, &first.fixes) == (check.holds, &check.reason, &check.fixes)
        }) {
            Some((_, more)) => *more += 1,
            None => causes.push((check, 0)),
        }
    }
    causes.into_iter().map(|(first, more)| {
        let more = if more > 0 { format!(" (and {more} more checks)") } else { String::new() };
        let fixes: Vec<_> = first.fixes.iter().map(|fix| format!("`{fix}`")).collect();
        let fixes = match fixes.as_slice() {
            [] => String::new(),
            [only] => format!(" ({only} fixes it)"),
            [..] => format!(" ({} fix it)", fixes.join(" and ")),
        };
        let since = first.since.as_ref().map(|since| format!(", since {since}")).unwrap_or_default();
        let reason = first.reason.as_ref().map(|reason| format!("{reason}{since}{fixes}"));
        verdict(&format!("{}{more}", first.text), first.holds, reason.as_deref())
    })
}

fn check(check: &CheckReport) -> String {
    verdict(&check.text, check.holds, check.reason.as_deref())
}

fn problem(problem: &Problem) -> String {
    let since = problem.since.as_ref().map(|since| format!(" (since {since})")).unwrap_or_default();
    let fix = problem.fix.as_ref().map(|fix| format!("`{fix}` fixes it"));
    verdict(&format!("{}{since}", problem.what), Some(false), fix.as_deref())
}

fn node_problems(node: &NodeReport) -> impl Iterator<Item = String> {
    let line = |trouble: &String| verdict(&format!("node `{}`", node.name), Some(false), Some(trouble));
    node.troubles.iter().map(line)
}

/// Returns no lines if there are no rows.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> Vec<String> {
    let mut rows = rows.into_iter().peekable();
    if rows.peek().is_none() { Vec::new() } else { table_lines(header, rows) }
}

fn or_unknown(text: Option<String>) -> String {
    text.unwrap_or_else(|| "?".into())
}

pub fn yes_or_no(answer: Option<bool>) -> &'static str {
    match answer {
        Some(true) => "yes",
        Some(false) => "no",
        None => "?",
    }
}

fn nodes(nodes: &[NodeReport]) -> Vec<String> {
    let rows = nodes.iter().map(|node| {
        [
            node.name.clone(),
            if node.joined { REMOTE } else { node.state.map_or("?", state_name) }.into(),
            yes_or_no(node.ready).into(),
            role_name(node.role).into(),
            node.address.clone(),
            or_unknown(node.kubelet.clone()),
            or_unknown(node.containerd.clone()),
        ]
    });
    table(["NODE", "STATE", "READY", "ROLE", "ADDRESS", "KUBELET", "CONTAINERD"], rows)
}

fn balancers(balancers: &[BalancerReport]) -> Vec<String> {
    let rows = balancers.iter().map(|balancer| {
        let Some(servers) = &balancer.servers else {
            return [balancer.node.clone(), "?".into(), balancer.reason.clone().unwrap_or_default()];
        };
        let (ready, unready): (Vec<_>, Vec<_>) = servers.iter().partition(|server| server.ready);
        let ready: Vec<_> = ready.iter().map(|server| server.node.as_str()).collect();
        let ready = if ready.is_empty() { "none".into() } else { ready.join(", ") };
        let reason =
            |server: &ServerReport| server.reason.clone().unwrap_or_else(|| "no reason given".into());
        let unready: Vec<_> =
            unready.into_iter().map(|server| format!("{} ({})", server.node, reason(server))).collect();
        [balancer.node.clone(), ready, unready.join(", ")]
    });
    table(["LOAD BALANCER", "READY API SERVERS", "NOT READY"], rows)
}

fn vip(vip: &VipReport) -> Vec<String> {
    let row = [vip.address.clone(), or_unknown(vip.holder.clone()), vip.reason.clone().unwrap_or_default()];
    table(["VIRTUAL ADDRESS", "NODE", ""], [row])
}

fn components(components: &[ComponentReport]) -> Vec<String> {
    let rows = components.iter().map(|it| {
        let restarts = it.restarts.to_string();
        [it.name.clone(), it.node.clone(), it.pod.clone(), it.state.clone(), restarts, it.version.clone()]
    });
    table(["COMPONENT", "NODE", "POD", "STATE", "RESTARTS", "VERSION"], rows)
}

/// Lists the checkpoints of pods that users annotated.
fn user_pods(nodes: &[NodeReport]) -> Vec<String> {
    let rows = nodes.iter().flat_map(|node| {
        node.user_pods.iter().map(|(pod, it)| {
            let generation = it.generation.clone().unwrap_or_else(|| "none".into());
            let state = if it.active { "active" } else { "idle" };
            [pod.clone(), node.name.clone(), generation, it.of.clone().unwrap_or_default(), state.into()]
        })
    });
    table(["CHECKPOINTED POD", "NODE", "CHECKPOINT", "OF", "STATE"], rows)
}

/// Lists certificates that have expired, expire soon, or cannot be read.
fn expiring(certificates: &[CertificateReport]) -> impl Iterator<Item = String> {
    let soon = |it: &&CertificateReport| it.days.is_none_or(|days| days < EXPIRES_SOON);
    certificates.iter().filter(soon).map(|certificate| {
        let name = format!("certificate `{}`", certificate.name);
        match (certificate.days, &certificate.expires) {
            (Some(days), Some(date)) if days < 0 => {
                verdict(&name, Some(false), Some(&format!("expired on {date}")))
            }
            (Some(days), Some(date)) => {
                verdict(&name, Some(false), Some(&format!("expires in {days} days, on {date}")))
            }
            _ => verdict(&name, None, certificate.reason.as_deref()),
        }
    })
}

/// Names the certificate that expires first; `None` if [`expiring`] lists it.
fn first_to_expire(certificates: &[CertificateReport]) -> Option<String> {
    let first = certificates.first()?;
    let (days, date) = (first.days.filter(|days| *days >= EXPIRES_SOON)?, first.expires.as_ref()?);
    let text = format!("certificates are valid; `{}` expires first, in {days} days, on {date}", first.name);
    Some(verdict(&text, Some(true), None))
}

/// The state shown for nodes of other machines.
pub const REMOTE: &str = "remote";

pub fn state_name(state: ContainerState) -> &'static str {
    match state {
        ContainerState::Absent => "absent",
        ContainerState::Stopped => "stopped",
        ContainerState::Running => "running",
    }
}

pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Controller => "controller",
        Role::Worker => "worker",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kayak_core::cluster::Role;
    use kayak_core::fix::Fix;
    use kayak_core::node::UserPodStatus;
    use kayak_core::plan::{Check, ContainerState};

    use kayak_engine::status::{EtcdReport, MemberReport};

    use super::*;

    fn report() -> Report {
        let node = |name: &str, ready| NodeReport {
            name: name.into(),
            role: Role::Controller,
            address: "10.0.0.2".into(),
            joined: false,
            state: Some(ContainerState::Running),
            ready,
            reason: None,
            kubelet: Some("v1.36.3".into()),
            containerd: None,
            user_pods: BTreeMap::new(),
            troubles: Vec::new(),
        };
        let member = |name: &str, leader| MemberReport {
            name: name.into(),
            id: Some("8e9e05c52164694d".into()),
            leader,
            learner: Some(false),
            healthy: Some(true),
            raft_index: Some(1234),
            lag: Some(0),
            db_size: Some(4_361_000),
            quota_used: Some(1),
            reason: None,
        };
        let server = |node: &str, reason: Option<&str>| ServerReport {
            node: node.into(),
            pod: "kube-apiserver".into(),
            ready: reason.is_none(),
            reason: reason.map(str::to_owned),
        };
        let check = |check: Check, holds, reason: Option<&str>| CheckReport {
            text: check.to_string(),
            check,
            holds,
            reason: reason.map(str::to_owned),
            since: None,
            fixes: Vec::new(),
        };
        Report {
            applications: kayak_engine::status::ApplicationsReport::default(),
            cluster: "lab".into(),
            healthy: false,
            nodes: vec![node("controller-0", Some(true)), node("controller-1", None)],
            etcd: EtcdReport {
                leader: Some("controller-0".into()),
                members: vec![member("controller-0", true), member("controller-1", false)],
                ..EtcdReport::default()
            },
            balancers: vec![
                BalancerReport {
                    node: "controller-0".into(),
                    servers: Some(vec![
                        server("controller-0", None),
                        server("controller-1", Some("connection refused")),
                    ]),
                    reason: None,
                },
                BalancerReport {
                    node: "controller-1".into(),
                    servers: None,
                    reason: Some("the agent did not answer".into()),
                },
            ],
            vip: Some(VipReport {
                address: "10.0.0.250".into(),
                holder: Some("controller-0".into()),
                reason: None,
            }),
            components: Vec::new(),
            rejects_writes: false,
            problems: vec![Problem {
                what: "webhook `a` rejects requests".into(),
                since: Some("2026-01-01T12:00:00Z".into()),
                fix: Some(Fix::delete("b")),
            }],
            checks: vec![
                check(Check::ApiServes, Some(true), None),
                check(Check::NodeReady("controller-1".into()), None, Some("the API did not answer")),
                check(Check::UnitsReady("controller-1".into()), Some(false), Some("containerd exited")),
            ],
            certificates: vec![CertificateReport {
                name: "admin".into(),
                used: None,
                expires: Some("2027-11-21".into()),
                days: Some(364),
                reason: None,
            }],
            seconds: 0.25,
        }
    }

    fn plain(lines: &[String]) -> String {
        anstream::adapter::strip_str(&lines.join("\n")).to_string()
    }

    #[test]
    fn problems_come_first_and_unknown_values_are_question_marks() {
        let expected = "\
cluster `lab` is unhealthy (checked in 0.2 s)

✗ webhook `a` rejects requests (since 2026-01-01T12:00:00Z): `kayak kubectl delete b` fixes it
? node `controller-1` is Ready: the API did not answer
✗ containerd and kubelet run on `controller-1`: containerd exited

NODE          STATE    READY  ROLE        ADDRESS   KUBELET  CONTAINERD
controller-0  running  yes    controller  10.0.0.2  v1.36.3  ?
controller-1  running  ?      controller  10.0.0.2  v1.36.3  ?

ETCD          ID                ROLE      HEALTHY  RAFT INDEX  BEHIND  SIZE
controller-0  8e9e05c52164694d  leader    yes      1234        0       4.3 MB
controller-1  8e9e05c52164694d  follower  yes      1234        0       4.3 MB

last backup: none; see `kayak backup --help`

LOAD BALANCER  READY API SERVERS  NOT READY
controller-0   controller-0       controller-1 (connection refused)
controller-1   ?                  the agent did not answer

VIRTUAL ADDRESS  NODE
10.0.0.250       controller-0

✓ the API answers
✓ certificates are valid; `admin` expires first, in 364 days, on 2027-11-21";
        assert_eq!(plain(&lines(&report())), expected);
    }

    #[test]
    fn checks_with_one_cause_share_a_line() {
        let mut report = report();
        let since = Some("2026-01-01T12:00:00Z".into());
        let failed = CheckReport { since, ..report.checks[2].clone() };
        let rejected =
            CheckReport { reason: Some("x, since the API rejects its pods".into()), ..failed.clone() };
        report.checks = vec![failed.clone(), rejected, failed.clone(), failed];
        let text = plain(&problems(&report)[1..]);
        assert_eq!(
            text,
            "✗ containerd and kubelet run on `controller-1` (and 2 more checks): containerd exited, since \
             2026-01-01T12:00:00Z"
        );
    }

    #[test]
    fn checkpoints_of_user_pods_are_listed() {
        let mut report = report();
        let checkpointed = UserPodStatus {
            generation: Some("000002-3f".into()),
            of: Some("web-0".into()),
            active: true,
            reason: None,
        };
        let user_pods = [("home/disk", UserPodStatus::default()), ("home/web-0", checkpointed)];
        report.nodes[1].user_pods = user_pods.map(|(pod, status)| (pod.to_owned(), status)).into();
        let text = plain(&lines(&report));
        let expected = "
CHECKPOINTED POD  NODE          CHECKPOINT  OF     STATE
home/disk         controller-1  none               idle
home/web-0        controller-1  000002-3f   web-0  active
";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn almost_full_database_is_one_problem() {
        let mut report = report();
        let mut text = |used| {
            report.etcd.members.iter_mut().for_each(|member| member.quota_used = Some(used));
            plain(&lines(&report))
        };
        assert!(!text(80).contains("quota"));
        assert_eq!(text(81).matches("✗ etcd's database uses 81 % of its quota: ").count(), 1);
    }

    #[test]
    fn certificates_that_expire_soon_are_problems() {
        let mut report = report();
        let expires = |days| CertificateReport { days: Some(days), ..report.certificates[0].clone() };
        report.certificates = vec![expires(-1), expires(29), expires(30)];
        let text = plain(&lines(&report));
        assert!(text.contains("✗ certificate `admin`: expired on 2027-11-21"), "{text}");
        assert!(text.contains("✗ certificate `admin`: expires in 29 days, on 2027-11-21"), "{text}");
        assert!(!text.contains("certificates are valid"), "{text}");
    }
}
