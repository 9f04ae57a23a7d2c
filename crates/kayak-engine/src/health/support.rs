//! Collects diagnostic data for `kayak support`. Parts are independent: those that fail are listed with the reason.

mod archive;
mod logs;
mod scrub;

pub use archive::{Archive, Finished};
pub use scrub::Scrubber;

use std::future::Future;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use futures::{StreamExt as _, stream};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{BINARY, KUBELET_PKI};
use kayak_core::plan::ContainerState;
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_system::pace::timeout;
use tokio::process::Command;

use crate::driver::{Driver, NodeId};
use crate::store::asset_dir;

/// For each part.
const TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL_PARTS: usize = 4;

const MACHINE_FILES: &[(&str, &str)] = &[
    ("os-release", "/etc/os-release"),
    ("kernel.txt", "/proc/version"),
    ("cpu.txt", "/proc/cpuinfo"),
    ("memory.txt", "/proc/meminfo"),
    ("swap.txt", "/proc/swaps"),
    ("load.txt", "/proc/loadavg"),
    ("uptime.txt", "/proc/uptime"),
    ("mounts.txt", "/proc/self/mountinfo"),
    ("modules.txt", "/proc/modules"),
    ("cgroups.txt", "/proc/cgroups"),
    ("own-cgroup.txt", "/proc/self/cgroup"),
    ("resolv.conf", "/etc/resolv.conf"),
];

/// The machine may lack some of these programs.
const MACHINE_COMMANDS: &[(&str, &[&str])] = &[
    ("addresses.txt", &["ip", "address"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("nft.txt", &["nft", "list", "ruleset"]),
    ("disks.txt", &["df", "-h"]),
];

/// Processes are listed without arguments, which may contain secrets. `ps` is busybox's: it prints nothing if it does not
/// know a column.
const NODE_COMMANDS: &[(&str, &[&str])] = &[
    ("agent.json", &[BINARY, "agent-status"]),
    ("pods.json", &[BINARY, "pods", "--output=json"]),
    ("kubelet-version.txt", &["kubelet", "--version"]),
    ("containerd-version.txt", &["containerd", "--version"]),
    ("images.txt", &["ctr", "--namespace=k8s.io", "images", "ls"]),
    ("processes.txt", &["ps", "-o", "pid,ppid,stat,rss,comm"]),
    ("files.txt", &["ls", "-lR", "/etc/kubernetes", "/var/lib/kubelet/pki"]),
    ("mounts.txt", &["cat", "/proc/self/mountinfo"]),
    ("disks.txt", &["df", "-h"]),
    ("addresses.txt", &["ip", "address"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("nft.txt", &["nft", "list", "ruleset"]),
    ("cgroups.txt", &["cat", "/proc/self/cgroup", "/proc/cgroups"]),
];

/// Arguments of kubectl. Only objects of the control plane are included in full: those of users may contain secrets.
const API_QUERIES: &[(&str, &[&str])] = &[
    ("readyz.txt", &["get", "--raw", "/readyz?verbose"]),
    ("version.yaml", &["version", "--output=yaml"]),
    ("nodes.yaml", &["get", "nodes", "--output=yaml"]),
    (
        "control-plane.yaml",
        &["--namespace=kube-system", "get", "daemonsets,deployments,pods,leases", "--output=yaml"],
    ),
    ("events.txt", &["get", "events", "--all-namespaces", "--sort-by=.lastTimestamp", "--output=wide"]),
    (
        "objects.txt",
        &[
            "get",
            "all,ingresses,networkpolicies,configmaps,endpointslices",
            "--all-namespaces",
            "--output=wide",
        ],
    ),
    ("volumes.txt", &["get", "persistentvolumes,persistentvolumeclaims,storageclasses", "--all-namespaces"]),
    ("secrets.txt", &["get", "secrets", "--all-namespaces"]),
    ("requests.txt", &["get", "certificatesigningrequests"]),
];

pub struct Sources {
    pub cluster: String,
    pub driver: Arc<dyn Driver>,
    /// The asset directory, which may be missing.
    pub assets: Utf8PathBuf,
    /// The program, which may be missing.
    pub kubectl: Utf8PathBuf,
}

impl Sources {
    /// Returns a scrubber that knows the cluster's keys, including those that kubelets generated.
    pub async fn scrubber(&self) -> Result<Scrubber, String> {
        let mut scrubber = Scrubber::new(&asset_dir::read_keys(&self.assets).map_err(|e| chain(&e))?);
        for name in self.driver.nodes(&self.cluster).await.map_err(|e| chain(&e))? {
            let node = NodeId::new(&self.cluster, name);
            let Some(var) = self.driver.directory(&node, "/var".into()) else { continue };
            let entries = var.join(KUBELET_PKI.trim_start_matches("/var/")).read_dir_utf8();
            for entry in entries.into_iter().flatten().flatten() {
                let path = Utf8Path::new(KUBELET_PKI).join(entry.file_name());
                // Reading a symbolic link fails. It points to another file in this directory.
                if let Ok(Some(pem)) = self.driver.get(&node, &path).await {
                    scrubber.add_pem(&String::from_utf8_lossy(&pem));
                }
            }
        }
        Ok(scrubber)
    }

    /// Fails only if the archive cannot be written.
    pub async fn collect(&self, archive: &mut Archive) -> std::io::Result<()> {
        for (name, path) in MACHINE_FILES {
            archive.put(&format!("machine/{name}"), std::fs::read(path).map_err(|e| e.to_string()))?;
        }
        let parts = MACHINE_COMMANDS.iter().map(|(name, words)| async move {
            let mut command = crate::driver::local::command::of_machine(words[0]);
            (format!("machine/{name}"), run(command.args(&words[1..])).await)
        });
        put_all(archive, parts).await?;
        let facts = std::fs::read(self.assets.join(CLUSTER_FILE)).map_err(|e| e.to_string());
        archive.put("configuration.json", facts)?;
        match self.driver.nodes(&self.cluster).await {
            Ok(nodes) if nodes.is_empty() => archive.add_error("nodes", "there are none"),
            Ok(nodes) => {
                for node in nodes {
                    self.collect_node(&NodeId::new(&self.cluster, node), archive).await?;
                }
            }
            Err(error) => archive.add_error("nodes", &chain(&error)),
        }
        self.collect_api(archive).await
    }

    async fn collect_node(&self, node: &NodeId, archive: &mut Archive) -> std::io::Result<()> {
        let below = format!("nodes/{}", node.name);
        let console = self.driver.console(node).await.map(String::into_bytes).map_err(|e| chain(&e));
        archive.put(&format!("{below}/console.log"), console)?;
        let state = self.driver.state(node).await.map_err(|e| chain(&e));
        let runs = matches!(state, Ok(ContainerState::Running));
        archive.put(&format!("{below}/state.txt"), state.map(|state| format!("{state:?}\n").into_bytes()))?;
        if runs {
            let below = &below;
            let parts = NODE_COMMANDS.iter().map(|(name, words)| async move {
                let command: Vec<_> = words.iter().map(|&word| word.to_owned()).collect();
                let output =
                    within(async { self.driver.output(node, &command).await.map_err(|e| chain(&e)) });
                let content = output.await.and_then(|output| match output.code {
                    0 => Ok(output.stdout),
                    code => Err(format!("exited with {code}: {}", text(&output.stderr))),
                });
                (format!("{below}/{name}"), content)
            });
            put_all(archive, parts).await?;
        } else {
            archive.add_error(&below, "the node does not run, so no command could run in it");
        }
        logs::collect(self.driver.as_ref(), node, &below, archive).await
    }

    async fn collect_api(&self, archive: &mut Archive) -> std::io::Result<()> {
        // Avoids waiting for the timeout of every query.
        if let Err(reason) = self.kubectl(&["get", "--raw", "/readyz"]).await {
            archive.add_error("api", &format!("the API does not answer: {reason}"));
            return Ok(());
        }
        let parts = API_QUERIES
            .iter()
            .map(|(name, words)| async move { (format!("api/{name}"), self.kubectl(words).await) });
        put_all(archive, parts).await
    }

    async fn kubectl(&self, arguments: &[&str]) -> Result<Vec<u8>, String> {
        let mut command = Command::new(&self.kubectl);
        let kubeconfig = asset_dir::kubeconfig(&self.assets);
        // If the file cannot be read, kubectl reports it.
        command
            .args(crate::api::kubectl_flags(&std::fs::read_to_string(&kubeconfig).unwrap_or_default()).await);
        command.arg("--request-timeout=8s").args(arguments).env("KUBECONFIG", kubeconfig);
        run(&mut command).await
    }
}

async fn put_all(
    archive: &mut Archive,
    parts: impl Iterator<Item = impl Future<Output = (String, Result<Vec<u8>, String>)>>,
) -> std::io::Result<()> {
    let mut parts = stream::iter(parts).buffered(PARALLEL_PARTS);
    while let Some((name, content)) = parts.next().await {
        archive.put(&name, content)?;
    }
    Ok(())
}

async fn run(command: &mut Command) -> Result<Vec<u8>, String> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = within(async { output.await.map_err(|e| e.to_string()) }).await?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(format!("{}: {}", output.status, text(&output.stderr)))
}

async fn within<T>(part: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| format!("no answer within {} s", TIMEOUT.as_secs());
    timeout(TIMEOUT, part).await.map_err(late)?
}

fn text(stderr: &[u8]) -> String {
    String::from_utf8_lossy(stderr).trim().to_owned()
}
