//! Prints a status report as text: problems first, then an overview, or one table per part of the cluster.

mod applications;
mod etcd;
mod metrics;
mod overview;

pub use applications::services;
pub use etcd::{etcd, etcd_warnings, last_backup, megabytes, time_and_age};
pub use metrics::metrics;
pub use overview::{after_up, overview};

use kayak_core::cluster::Role;
use kayak_core::plan::ContainerState;
use kayak_engine::health::status::{
    BalancerReport, CertificateReport, CheckReport, ComponentReport, NodeReport, Problem, Report,
    ServerReport, VipReport,
};

use crate::output::{table_lines, verdict};

/// Certificates with fewer days left are reported as a problem. Usually they are renewed in the last third of their lifetime.
const EXPIRES_SOON: i64 = 30;

fn heading(report: &Report) -> Vec<String> {
    let health = if report.healthy { "healthy" } else { "unhealthy" };
    // `Report::settled` sets the duration to zero.
    let duration =
        if report.seconds > 0.0 { format!(" (checked in {:.1} s)", report.seconds) } else { String::new() };
    vec![format!("cluster `{}` is {health}{duration}", report.cluster)]
}

/// Prints everything that the report has.
pub fn details(report: &Report) -> Vec<String> {
    let passed = report.checks.iter().filter(|check| check.holds == Some(true));
    let sections = [
        heading(report),
        problems(report),
        nodes(&report.nodes),
        etcd(&report.etcd),
        vec![last_backup(&report.etcd)],
        balancers(&report.balancers),
        report.vip.iter().flat_map(vip).collect(),
        components(&report.components),
        user_pods(&report.nodes),
        applications::storage(&report.applications.storage),
        report.disks.iter().map(|it| it.disk.to_string()).collect(),
        services(&report.applications.services),
        passed.map(check).chain(first_to_expire(&report.certificates)).collect(),
    ];
    separated(sections)
}

fn separated(sections: impl IntoIterator<Item = Vec<String>>) -> Vec<String> {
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
        verdict(&format!("{}{more}", first.outcome()), first.holds, reason.as_deref())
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

fn node_row(node: &NodeReport) -> [String; 6] {
    [
        node.name.clone(),
        if node.joined { REMOTE } else { node.state.map_or("?", state_name) }.into(),
        yes_or_no(node.ready).into(),
        role_name(node.role).into(),
        node.address.clone(),
        or_unknown(node.kubelet.clone()),
    ]
}

fn nodes(nodes: &[NodeReport]) -> Vec<String> {
    let rows = nodes.iter().map(|node| {
        let [name, state, ready, role, address, kubelet] = node_row(node);
        [name, state, ready, role, address, kubelet, or_unknown(node.containerd.clone())]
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
mod tests;
