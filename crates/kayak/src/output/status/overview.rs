//! The short forms of a status report. For a healthy cluster they fit a terminal of 80 by 24 characters.

use std::collections::{BTreeMap, BTreeSet};

use kayak_core::base::duration::age;
use kayak_engine::health::status::{ComponentReport, EtcdReport, NodeReport, Report};

use super::etcd::seconds_since;
use super::{heading, last_backup, node_row, or_unknown, problem, problems, separated, services, table};

const COLUMNS: usize = 80;
/// One more is for the prompt.
const ROWS: usize = 23;

pub fn overview(report: &Report) -> Vec<String> {
    let (heading, problems, facts) = (heading(report), causes(report), facts(report));
    let (nodes, services) = (nodes(&report.nodes), services(&report.applications.services));
    // Problems are never cut, and an unhealthy cluster may need more than one screen.
    let warnings = if report.healthy && !problems.is_empty() { problems.len() + 1 } else { 0 };
    let rows = ROWS.saturating_sub(heading.len() + warnings + facts.len() + 3);
    let nodes =
        cut(nodes, if report.healthy { rows.saturating_sub(services.len().min(4)) } else { usize::MAX });
    let services = cut(services, rows.saturating_sub(nodes.len()));
    let narrow = |lines: Vec<String>| lines.into_iter().map(clip).collect();
    separated([heading, problems, narrow(nodes), narrow(services), narrow(facts)])
}

/// Lists what runs after `kayak up`.
pub fn after_up(report: &Report) -> Vec<String> {
    separated([components(&report.components), nodes(&report.nodes)])
}

/// A full disk makes most checks fail, and their lines would hide it.
fn causes(report: &Report) -> Vec<String> {
    let all = problems(report);
    match report.problems.first() {
        Some(full) if report.has_full_disk() && all.len() > 2 => {
            vec![problem(full), format!("  {} more problems may follow from that", all.len() - 1)]
        }
        Some(_) | None => all,
    }
}

fn nodes(nodes: &[NodeReport]) -> Vec<String> {
    table(["NODE", "STATE", "READY", "ROLE", "ADDRESS", "KUBELET"], nodes.iter().map(node_row))
}

fn components(containers: &[ComponentReport]) -> Vec<String> {
    let mut by_name: BTreeMap<&str, Vec<&ComponentReport>> = BTreeMap::new();
    for container in containers {
        by_name.entry(&container.name).or_default().push(container);
    }
    let rows = by_name.into_iter().filter_map(|(name, mut all)| {
        // Those of replaced pods have ended a moment ago.
        all.retain(|it| it.state == "running");
        let versions: BTreeSet<_> = all.iter().map(|it| it.version.as_str()).collect();
        let versions = versions.into_iter().collect::<Vec<_>>().join(", ");
        (!all.is_empty()).then(|| [name.to_owned(), all.len().to_string(), versions])
    });
    table(["COMPONENT", "RUNNING", "VERSION"], rows)
}

fn facts(report: &Report) -> Vec<String> {
    let mut facts = vec![etcd(&report.etcd)];
    facts.extend(report.vip.iter().map(|vip| match &vip.holder {
        Some(node) => format!("virtual address: {} on `{node}`", vip.address),
        None => format!("virtual address: {}; {}", vip.address, or_unknown(vip.reason.clone())),
    }));
    let fullest = report.disks.iter().map(|it| &it.disk).min_by_key(|disk| disk.available);
    facts.extend(fullest.map(|disk| format!("disk: {disk}")));
    facts.push(match &report.etcd.last_backup {
        Some(last) => {
            let age = age(seconds_since(last.time).try_into().unwrap_or(0));
            format!("last backup: {age} ago, {}", last.location)
        }
        None => last_backup(&report.etcd),
    });
    let passed = report.checks.iter().filter(|check| check.holds == Some(true)).count();
    facts.push(format!(
        "checks: {passed} of {} pass; `kayak status --verbose` shows everything",
        report.checks.len()
    ));
    facts
}

fn etcd(etcd: &EtcdReport) -> String {
    let healthy = etcd.members.iter().filter(|member| member.healthy == Some(true)).count();
    let leader = etcd.leader.as_ref().map(|leader| format!(", `{leader}` leads")).unwrap_or_default();
    format!("etcd: {healthy} of {} members are healthy{leader}", etcd.members.len())
}

/// Cuts a table to this many lines, but not below its header, one row and the count of the others.
fn cut(mut table: Vec<String>, lines: usize) -> Vec<String> {
    let lines = lines.max(3);
    if table.len() > lines {
        let more = table.split_off(lines - 1).len();
        table.push(format!("… and {more} more"));
    }
    table
}

fn clip(line: String) -> String {
    if line.chars().count() <= COLUMNS {
        line
    } else {
        line.chars().take(COLUMNS - 1).chain(['…']).collect()
    }
}
