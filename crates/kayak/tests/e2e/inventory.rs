//! What exists on the machine, listed by `inventory.sh`, which shares no code with kayak.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::OnceLock;

use kayak_engine::host::dirs::Dirs;

use crate::cluster::{Cluster, expect, scratch, succeed};

pub const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/inventory.sh");

/// The machine before the first scenario.
static BEFORE: OnceLock<BTreeSet<String>> = OnceLock::new();

/// Mounts, links, routes, rules, files, namespaces, control groups, settings and processes, as `SECTION: LINE`.
fn take() -> BTreeSet<String> {
    parse(&succeed(Command::new("sh").arg(SCRIPT).arg(Dirs::from_env().cache).arg(scratch())))
}

pub fn parse(list: &str) -> BTreeSet<String> {
    let (mut section, mut lines) = ("", BTreeSet::new());
    for line in list.lines() {
        match line.strip_prefix("== ") {
            Some(name) => section = name,
            None => drop(lines.insert(format!("{section}: {line}"))),
        }
    }
    lines
}

pub fn remember() {
    BEFORE.get_or_init(take);
}

/// Compares the machine with how it was before the first scenario.
pub fn assert_unchanged() {
    let (before, now) = (BEFORE.get().unwrap(), take());
    let added: Vec<_> = now.difference(before).collect();
    let removed: Vec<_> = before.difference(&now).collect();
    assert!(added.is_empty() && removed.is_empty(), "added: {added:#?}\nremoved: {removed:#?}");
}

/// A file that the cluster did not create.
const FOREIGN: &str = "/run/e2e-foreign-file";
const RANGE: &str = "198.51.100.0/24";

/// Removes what a killed run of the scenario below has left.
pub fn remove_leftovers() {
    // Usually neither exists.
    let _ = std::fs::remove_file(FOREIGN);
    let _ = Command::new("ip").args(["route", "flush", "type", "blackhole", RANGE]).output();
}

/// `down` fails for leftovers of the cluster, and names the command that removes them. Changes that others made are
/// reported only.
pub fn down_reports_leftovers_with_their_remedy() {
    let cluster = Cluster::new("e2e-left", 4, "");
    cluster.kayak(&["up", "--config", cluster.config(), "--until", "nodes"]);
    let with_node = take();
    for (section, word) in [
        ("ip link", "kayak-e2e-left"),
        ("ip -4 route show table all", "10.204.0.0/16"),
        ("nft", "table inet kayak-e2e-left"),
        ("control groups", "kayak/e2e-left"),
        ("processes", "kubelet"),
        ("files", "/run/kayak/e2e-left"),
    ] {
        let is_listed = |line: &String| line.starts_with(section) && line.contains(word);
        assert!(with_node.iter().any(is_listed), "the script does not list `{word}` under `{section}`");
    }

    // kayak leaves nothing, so the test adds a route with the cluster's metric, but of a kind that it never creates.
    let routes = succeed(Command::new("ip").args(["route", "show", "type", "unreachable"]));
    let route = routes.lines().find(|line| line.contains("10.204.0.0/16")).unwrap();
    let metric = route.split_once("metric ").unwrap().1.split(' ').next().unwrap();
    succeed(Command::new("ip").args(["route", "add", "blackhole", RANGE, "metric", metric]));
    std::fs::write(FOREIGN, "").unwrap();
    let remedy = format!("ip route delete {RANGE} metric {metric}");
    let words = [format!("`{remedy}`"), format!("none of its: file {FOREIGN}")];
    expect(1, &mut cluster.command(&["-v", "down", "--yes"]), &words.each_ref().map(String::as_str));
    succeed(Command::new("sh").args(["-c", &remedy]));
    std::fs::remove_file(FOREIGN).unwrap();
    drop(cluster);
    assert_unchanged();
}
