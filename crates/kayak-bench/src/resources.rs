//! Resources of the machine that a cluster could leave or accumulate.

use std::collections::BTreeMap;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use tokio::process::Command;

use crate::command;
use crate::environment::Environment;
use crate::error::BenchError;

/// Names by kind.
#[derive(Debug, Clone)]
pub struct Resources(BTreeMap<&'static str, Vec<String>>);

/// How much the disk space of logs and etcd varies between runs, in KiB.
pub const SLACK_KIB: u64 = 32 << 10;

const NODE_PROCESS: &str = "process of a node";
const GROUP: &str = "control group";

impl Resources {
    pub async fn inspect(env: &Environment) -> Result<Self, BenchError> {
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let mounts: Vec<_> =
            mounts.lines().filter_map(|line| line.split(' ').nth(4)).map(str::to_owned).collect();
        let mut found = BTreeMap::from([
            ("link", names("/sys/class/net".into())?),
            ("route", columns(&fs::read_to_string("/proc/net/route")?, &[0, 1, 7])),
            ("network table", tables(env).await?),
        ]);
        add_processes(&mut found)?;
        let mut groups = Vec::new();
        for root in mounts.iter().filter(|point| point.starts_with("/sys/fs/cgroup/")) {
            add_groups(&Utf8Path::new(root).join("kayak"), &mut groups);
        }
        found.insert(GROUP, groups);
        found.insert("mount", mounts);
        for directory in [&env.state, &Utf8PathBuf::from("/run/kayak")] {
            let files = if directory.exists() { names(directory)? } else { Vec::new() };
            let files = files.into_iter().map(|name| directory.join(name).into_string());
            found.entry("file").or_default().extend(files);
        }
        for list in found.values_mut() {
            list.sort();
        }
        Ok(Self(found))
    }

    /// The resources that were added or removed since `before`.
    pub fn differences(&self, before: &Self) -> Vec<String> {
        let only_in = |one: &Self, other: &Self, word: &str| -> Vec<String> {
            let all = one.0.iter().flat_map(|(kind, list)| list.iter().map(move |name| (kind, name)));
            let is_missing =
                |(kind, name): &(&&str, &String)| !other.0.get(*kind).is_some_and(|list| list.contains(name));
            all.filter(is_missing).map(|(kind, name)| format!("{word} {kind} {name}")).collect()
        };
        [only_in(self, before, "new:"), only_in(before, self, "gone:")].concat()
    }

    /// The kinds of which there are more than before. Names differ between running clusters, and probes come and go.
    pub fn growth(&self, before: &Self) -> Vec<String> {
        let count = |resources: &Self, kind: &str| resources.0.get(kind).map_or(0, Vec::len);
        let kinds = self.0.keys().filter(|kind| ![NODE_PROCESS, GROUP].contains(kind));
        let grown = kinds.filter(|kind| count(self, kind) > count(before, kind));
        grown
            .map(|kind| format!("{kind}: {}, before {}", self.0[kind].join(", "), count(before, kind)))
            .collect()
    }
}

/// The disk space of a directory in KiB.
pub async fn disk_kib(directory: &Utf8Path) -> Result<u64, BenchError> {
    let mut du = Command::new("du");
    let line = || format!("du -sk {directory}");
    let output = du.args(["-sk", directory.as_str()]).output().await;
    let output = output.map_err(|source| BenchError::Start { line: line(), source })?;
    // du fails if a file is removed meanwhile, but still prints the sum.
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.split_whitespace().next().and_then(|kib| kib.parse().ok()).ok_or_else(|| BenchError::Failed {
        line: line(),
        code: output.status.code().unwrap_or(-1),
        output: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

fn names(directory: &Utf8Path) -> Result<Vec<String>, BenchError> {
    let entries = fs::read_dir(directory)?.flatten();
    Ok(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// Adds a control group and those below it.
fn add_groups(group: &Utf8Path, found: &mut Vec<String>) {
    if !group.is_dir() {
        return;
    }
    found.push(group.to_string());
    for entry in group.read_dir_utf8().into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            add_groups(entry.path(), found);
        }
    }
}

/// Some columns of a table without its heading.
fn columns(table: &str, wanted: &[usize]) -> Vec<String> {
    let row = |line: &str| {
        let cells: Vec<_> = line.split_whitespace().collect();
        wanted.iter().filter_map(|&index| cells.get(index).copied()).collect::<Vec<_>>().join(" ")
    };
    table.lines().skip(1).map(row).collect()
}

/// The machine's nftables tables, listed by the node image's program since the machine may have none.
async fn tables(env: &Environment) -> Result<Vec<String>, BenchError> {
    let images = env.cache.join("rootfs");
    let images = names(&images)?.into_iter().map(|name| images.join(name));
    let Some(root) = images.into_iter().find(|root| root.join("usr/sbin/nft").exists()) else {
        return Err(BenchError::NoImage("node".into()));
    };
    let tables = command::run(Command::new("chroot").args([root.as_str(), "nft", "list", "tables"])).await?;
    Ok(tables.lines().map(str::to_owned).collect())
}

/// Adds the processes of nodes and those of kayak itself.
fn add_processes(found: &mut BTreeMap<&'static str, Vec<String>>) -> Result<(), BenchError> {
    for pid in names("/proc".into())?.iter().filter(|name| name.bytes().all(|byte| byte.is_ascii_digit())) {
        // The files of ended processes are missing.
        let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
        let (group, command) = (read("cgroup"), read("cmdline"));
        let program = command.split('\0').next().unwrap_or_default();
        let is_zombie = read("stat").rsplit(") ").next().is_some_and(|rest| rest.starts_with('Z'));
        if is_zombie {
            continue;
        }
        if group.lines().any(|line| line.contains(":/kayak/")) {
            found.entry(NODE_PROCESS).or_default().push(format!("{program} ({pid})"));
        } else if program.ends_with("/kayak") || program.ends_with("/runc") {
            found.entry("process").or_default().push(format!("{program} ({pid})"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(names: &[&str]) -> Resources {
        Resources(BTreeMap::from([("link", names.iter().map(ToString::to_string).collect())]))
    }

    #[test]
    fn added_and_removed_resources_are_listed() {
        let (before, after) = (links(&["lo", "eth0"]), links(&["lo", "kayak-x"]));
        assert_eq!(after.differences(&before), ["new: link kayak-x", "gone: link eth0"]);
        assert_eq!(after.growth(&before), Vec::<String>::new());
        assert_eq!(links(&["a", "b", "c"]).growth(&before), ["link: a, b, c, before 2"]);
    }

    #[test]
    fn columns_exclude_the_heading() {
        assert_eq!(columns("Iface Destination Gateway\neth0 0A 0B\n", &[0, 2]), ["eth0 0B"]);
    }
}
