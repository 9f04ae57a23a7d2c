//! Finds, kills and starts what runs in a node, without help from the node.

use std::process::Command;

use camino::Utf8PathBuf;
use kayak_engine::driver::local::{Local, Paths};
use kayak_engine::driver::{Driver as _, NodeId};
use kayak_engine::host::dirs::{Dirs, RUN};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::cluster::{Cluster, eventually, succeed};
use crate::netns::Netns;

pub const KUBELET: &str = "/usr/local/bin/kubelet";
/// With its first flag, since the names of its shims begin like its own.
pub const CONTAINERD: &str = "/usr/local/bin/containerd --config";
/// With the space that ends the word, since `kayak agent-status` runs now and then.
pub const AGENT: &str = "/usr/bin/kayak agent ";

impl Cluster {
    /// All processes of a node by their ids on this machine, in order. They are recognised by their control group.
    pub fn processes(&self, node: &str) -> Vec<Pid> {
        let group = format!("kayak/{}/{node}", self.name);
        let mut found = in_group(|line| line.ends_with(&group) || line.contains(&format!("{group}/")))
            .collect::<Vec<_>>();
        found.sort_by_key(|process| process.as_raw_nonzero());
        found
    }

    /// The process of a node whose command line begins with `command`.
    pub fn find_process(&self, node: &str, command: &str) -> Option<Pid> {
        let runs_command = |process: &Pid| {
            let path = format!("/proc/{}/cmdline", process.as_raw_nonzero());
            std::fs::read_to_string(path).is_ok_and(|line| line.replace('\0', " ").starts_with(command))
        };
        self.processes(node).into_iter().find(runs_command)
    }

    pub fn process(&self, node: &str, command: &str) -> Pid {
        eventually(command, || {
            self.find_process(node, command).ok_or_else(|| format!("it does not run on `{node}`"))
        })
    }

    /// Process 1 of a node. For a moment after the start it is still runc.
    pub fn init_process(&self, node: &str) -> Pid {
        self.process(node, "/usr/bin/kayak init")
    }

    pub fn signal(&self, node: &str, command: &str, signal: Signal) {
        kill_process(self.process(node, command), signal).unwrap();
    }

    /// The network namespace of a node. The handle keeps it alive: drop it before the node is killed.
    pub fn node_netns(&self, node: &str) -> Netns {
        Netns::of(self.init_process(node).as_raw_nonzero())
    }

    /// The network namespace of a pod in the namespace `default`.
    pub fn pod_netns(&self, pod: &str) -> Netns {
        let uid = self.kubectl(&["get", "pod", pod, "-o", "jsonpath={.metadata.uid}"]);
        let process = in_group(|line| line.contains(&format!("/pod{uid}/"))).next();
        Netns::of(process.unwrap_or_else(|| panic!("`{pod}` does not run")).as_raw_nonzero())
    }

    /// Kills nodes at the same instant. Returns the time in the format of the API.
    pub fn cut_power(&self, nodes: &[&str]) -> String {
        let processes: Vec<_> = nodes.iter().map(|node| self.init_process(node)).collect();
        for process in &processes {
            kill_process(*process, Signal::KILL).unwrap();
        }
        for process in processes {
            eventually("the end of the node", || match test_kill_process(process) {
                Err(_) => Ok(()),
                Ok(()) => Err("it still runs".into()),
            });
        }
        succeed(Command::new("date").args(["-u", "+%Y-%m-%dT%H:%M:%SZ"])).trim().to_owned()
    }

    /// Starts a node as a boot does, without waiting for any condition.
    pub fn start_node(&self, node: &str) {
        let text = |path| Utf8PathBuf::from_path_buf(path).unwrap();
        let state = text(self.directory().parent().unwrap().to_owned());
        let paths = Paths { state, run: RUN.into(), cache: Dirs::from_env().cache };
        let driver = Local::new(paths, text(env!("CARGO_BIN_EXE_kayak").into()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(driver.start(&NodeId::new(&self.name, node))).unwrap();
    }
}

/// Processes of which a line in `/proc/PID/cgroup` is `accepted`.
fn in_group(accepted: impl Fn(&str) -> bool) -> impl Iterator<Item = Pid> {
    std::fs::read_dir("/proc").unwrap().flatten().filter_map(move |entry| {
        let groups = std::fs::read_to_string(entry.path().join("cgroup")).ok()?;
        Pid::from_raw(entry.file_name().to_str()?.parse().ok()?).filter(|_| groups.lines().any(&accepted))
    })
}
