//! Separates the node's own processes from its pods.
//!
//! In cgroup v2 a cgroup with processes cannot enable controllers for its children. In v1, each process gets as much CPU time
//! as a child cgroup: while a hundred pods start, the control plane's pods would get next to none. So the node's processes
//! move to a child.

use std::io::{self, ErrorKind};
use std::path::Path;

use fs_err as fs;
use rustix::io::Errno;

use super::failed_to;

/// The name of that child.
const CHILD: &str = "init";
/// The controllers of cgroup v1 in which the kubelet expects a process to have the same cgroup.
const V1_CONTROLLERS: [&str; 3] = ["cpu", "cpuacct", "memory"];
/// The child's CPU shares in cgroup v1. They correspond to the default weight in v2.
const V1_SHARES: &str = "2597";

pub(super) fn prepare() -> io::Result<()> {
    let root = Path::new("/sys/fs/cgroup");
    for controller in V1_CONTROLLERS {
        if let Err(error) = prepare_v1(&root.join(controller)) {
            tracing::warn!("pods may get too little CPU time while others start: {error}");
        }
    }
    prepare_in(root)
}

fn prepare_v1(group: &Path) -> io::Result<()> {
    // The machine's root cgroup is left alone. Only that one has this file.
    if !group.join("cgroup.procs").exists() || group.join("release_agent").exists() {
        return Ok(());
    }
    move_to_child(group)?;
    let shares = group.join(CHILD).join("cpu.shares");
    if shares.exists() { fs::write(shares, V1_SHARES) } else { Ok(()) }
}

fn prepare_in(root: &Path) -> io::Result<()> {
    // Only v2 has these files, and `cgroup.type` is missing in the machine's root cgroup. That one is left alone: without a
    // cgroup namespace it does not belong to the node.
    if !root.join("cgroup.controllers").exists() || !root.join("cgroup.type").exists() {
        return Ok(());
    }
    move_to_child(root)?;
    let controllers = fs::read_to_string(root.join("cgroup.controllers"))?;
    fs::write(root.join("cgroup.subtree_control"), enable_all(&controllers))
}

fn move_to_child(group: &Path) -> io::Result<()> {
    let child = group.join(CHILD);
    match fs::create_dir(&child) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    move_processes(&group.join("cgroup.procs"), &child.join("cgroup.procs"))
}

fn move_processes(from: &Path, to: &Path) -> io::Result<()> {
    for pid in fs::read_to_string(from)?.lines() {
        match std::fs::write(to, pid) {
            // The process has ended.
            Err(error) if error.raw_os_error() == Some(Errno::SRCH.raw_os_error()) => {}
            moved => moved.map_err(failed_to(format!("move the process {pid} to `{}`", to.display())))?,
        }
    }
    Ok(())
}

fn enable_all(controllers: &str) -> String {
    let enable: Vec<_> = controllers.split_whitespace().map(|name| format!("+{name}")).collect();
    enable.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_are_enabled_only_in_cgroup_v2_below_the_root() {
        let root = tempfile::tempdir().unwrap();
        prepare_in(root.path()).unwrap();
        fs::write(root.path().join("cgroup.controllers"), "cpu memory\n").unwrap();
        prepare_in(root.path()).unwrap();
        assert!(!root.path().join("init").exists());
    }

    #[test]
    fn processes_of_a_node_move_to_a_child_in_cgroup_v1() {
        let root = tempfile::tempdir().unwrap();
        let file = |name: &str| root.path().join(name);
        fs::write(file("cgroup.procs"), "7\n").unwrap();
        fs::write(file("release_agent"), "").unwrap();
        prepare_v1(root.path()).unwrap();
        assert!(!file(CHILD).exists(), "the machine's root cgroup");
        fs::remove_file(file("release_agent")).unwrap();
        prepare_v1(root.path()).unwrap();
        assert_eq!(fs::read_to_string(file("init/cgroup.procs")).unwrap(), "7");
    }

    #[test]
    fn processes_move_to_a_child_and_controllers_are_enabled() {
        let root = tempfile::tempdir().unwrap();
        let file = |name: &str| root.path().join(name);
        for (name, text) in
            [("cgroup.type", "domain\n"), ("cgroup.controllers", "cpu io\n"), ("cgroup.procs", "7\n")]
        {
            fs::write(file(name), text).unwrap();
        }
        prepare_in(root.path()).unwrap();
        prepare_in(root.path()).unwrap();
        assert_eq!(fs::read_to_string(file("init/cgroup.procs")).unwrap(), "7");
        assert_eq!(fs::read_to_string(file("cgroup.subtree_control")).unwrap(), "+cpu +io");
    }
}
