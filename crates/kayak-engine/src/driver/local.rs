//! Nodes on this machine: runc containers, each with its own network namespace on a bridge.
//!
//! Everything of a cluster is below three directories ([`Paths`]), in control groups below `kayak`,
//! and in one bridge, one nftables table and a few routes, all named after the cluster. Nothing is
//! mounted in the machine's mount namespace. Programs come from the node image; of the machine's,
//! only `chroot`, `mount`, `nsenter`, `sh` and `unshare` are used.

pub(crate) mod cgroup;
pub(crate) mod command;
pub(crate) mod container;
pub(crate) mod disk;
mod error;
mod exec;
mod files;
pub(crate) mod image;
mod inventory;
mod layer;
pub(crate) mod lifecycle;
mod machine;
mod mounts;
pub(crate) mod network;
pub(crate) mod oci;
mod orphan;
pub(crate) mod paths;
pub(crate) mod preflight;
mod programs;
pub(crate) mod settings;
mod store;

use std::collections::BTreeSet;
use std::time::Instant;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use futures::future::try_join_all;
use kayak_bundle::Bundle;
use kayak_core::base::chain::chain;
use kayak_core::cluster::{Cluster, MachineFacts};
use kayak_core::health::preflight::{Finding, findings};
use kayak_core::node::disk::Disk;
use kayak_core::plan::ContainerState;
use rustix::process::Signal;
use tokio::sync::{Mutex, OnceCell};

use self::cgroup::{Hierarchies, KILL, Process};
pub use self::command::CommandError;
pub use self::error::LocalError;
use self::inventory::{Inventory, Marks};
pub use self::network::daemon::serve as serve_network_daemon;
pub use self::paths::Paths;
use self::store::Store;
use super::{
    Cause, ClusterSpec, Comparison, Driver, DriverError, ExecIo, MountReport, NetworkReport, NodeFile,
    NodeId, NodeSpec, PERSISTENT, WrittenPath, failed,
};
use crate::driver::local::preflight::look_at_machine;
use crate::host::dirs::Dirs;

#[derive(Debug)]
pub struct Local {
    paths: Paths,
    /// The program that nodes run as kayak.
    kayak: Utf8PathBuf,
    daemon: Option<network::daemon::Program>,
    /// Held while resources that a cluster's nodes share are created.
    shared: Mutex<()>,
    /// The images of new nodes.
    store: OnceCell<Store>,
}

impl Local {
    pub fn new(paths: Paths, kayak: Utf8PathBuf) -> Self {
        let daemon = Some(network::daemon::Program::new(kayak.clone()));
        Self { paths, kayak, daemon, shared: Mutex::new(()), store: OnceCell::new() }
    }

    /// For nodes that do not run kayak, such as those of kubeadm in the benchmark.
    #[must_use]
    pub fn without_network_daemon(self) -> Self {
        Self { daemon: None, ..self }
    }

    /// Lists the clusters of which this machine has any remains, sorted.
    pub fn clusters(&self) -> Result<Vec<String>, LocalError> {
        let mut clusters = Hierarchies::find()?.children(paths::CGROUP)?;
        clusters.extend(disk::names(&self.paths.state)?);
        clusters.extend(disk::names(&self.paths.run)?);
        clusters.retain(|name| paths::valid_name(name));
        clusters.sort();
        clusters.dedup();
        Ok(clusters)
    }

    fn bundle(&self) -> Result<Bundle, LocalError> {
        Bundle::open(&self.paths.cache.join("bundle")).map_err(LocalError::Bundle)
    }

    /// Gives a node the images of the bundle, if they were prepared.
    async fn provide_images(&self, NodeSpec { id: node, image, .. }: &NodeSpec) -> Result<(), Cause> {
        let Some(store) = self.store.get() else { return Ok(()) };
        // The bundle of another kayak would let the kubelet delete images that the cluster still uses.
        if self.bundle().is_ok_and(|bundle| bundle.image(image).is_none()) {
            return Ok(());
        }
        let var = self.paths.persistent(node, "/var".into());
        let has_images = store.link_into(var.clone()).await?;
        if !has_images && self.node_state(node).await? != ContainerState::Running {
            // The node has run with its old images, and must also boot on a full disk.
            let imported = store.import_into(self.bundle()?, &self.paths.cache, var).await;
            if let Err(error) = imported {
                tracing::warn!("`{}` lacks new images of the bundle: {}", node.name, chain(&error));
            }
        }
        Ok(())
    }

    async fn kill_nodes(&self, nodes: &[NodeId]) -> Result<Instant, LocalError> {
        let mut processes = Vec::new();
        for node in nodes {
            let pid = self.runc(&node.cluster)?.running(&node.name).await?;
            let process = pid.map(Process::open).transpose()?.flatten();
            processes.push(process.ok_or_else(|| LocalError::NotRunning(node.name.clone()))?);
        }
        let at = Instant::now();
        processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
        for process in &processes {
            process.gone_by((at + KILL).into()).await?;
        }
        Ok(at)
    }

    async fn teardown_and_compare(&self, cluster: &str) -> Result<Comparison, Cause> {
        let nodes = self.traces(cluster)?;
        // A damaged record must not keep the rest from being removed.
        let before = image::readable(&self.paths.inventory(cluster))?;
        // Before the marks, for which a changed setting is a leftover.
        self.leave_forwarding_to_others(cluster)?;
        let marks = Marks::of(&self.paths, cluster, &nodes)?;
        let destroy = async |node: String| {
            let node = NodeId::new(cluster, node);
            self.destroy_node(&node).await.map_err(failed("remove node", &node.name))
        };
        try_join_all(nodes.into_iter().map(destroy)).await?;
        self.teardown_cluster(cluster).await?;
        Ok(Inventory::take(&self.paths)?.compare(before.as_ref(), &marks))
    }

    /// Splits a path in a node: the persistent directory on this machine, the same in the node, and the rest.
    fn persistent<'a>(
        &self,
        node: &NodeId,
        path: &'a Utf8Path,
    ) -> Result<(Utf8PathBuf, &'static Utf8Path, &'a Utf8Path), LocalError> {
        paths::check_node(node)?;
        let found = PERSISTENT.iter().find_map(|root| {
            let rest = path.strip_prefix(root).ok()?;
            Some((self.paths.persistent(node, root.as_ref()), Utf8Path::new(root), rest))
        });
        found.ok_or_else(|| LocalError::NotPersistent(path.to_owned()))
    }

    fn put_file(&self, node: &NodeId, file: &NodeFile) -> Result<(), LocalError> {
        let (directory, within, path) = self.persistent(node, &file.path)?;
        let opened = files::Directory::open(&directory, within).map_err(LocalError::read(&directory))?;
        opened.write(path, &file.content).map_err(LocalError::write(&directory.join(path)))
    }

    /// [`Driver::get`] for callers that are not asynchronous.
    pub fn get_file(&self, node: &NodeId, path: &Utf8Path) -> Result<Option<Vec<u8>>, LocalError> {
        let (directory, within, path) = self.persistent(node, path)?;
        let opened = disk::present(files::Directory::open(&directory, within));
        match opened.map_err(LocalError::read(&directory))? {
            Some(opened) => opened.read(path).map_err(LocalError::read(&directory.join(path))),
            None => Ok(None),
        }
    }
}

#[async_trait]
impl Driver for Local {
    async fn facts(&self) -> Result<MachineFacts, DriverError> {
        machine::look().map_err(|source| DriverError::new("read the facts of this machine", source))
    }

    async fn preflight(&self, cluster: &Cluster) -> Result<Vec<Finding>, DriverError> {
        let Paths { cache, state, .. } = self.paths.clone();
        Ok(findings(cluster, &look_at_machine(cluster, &Dirs { cache, state }).await))
    }

    async fn disk(&self, _: &NodeId, directory: Option<&Utf8Path>) -> Result<Disk, DriverError> {
        let directory = directory.unwrap_or(&self.paths.state).to_owned();
        let failure = failed("inspect the disk of", directory.as_str());
        // A network file system may hang.
        let measured = tokio::task::spawn_blocking(move || crate::host::measure_disk(&directory)).await;
        measured.map_err(std::io::Error::other).flatten().map_err(failure)
    }

    async fn prepare_images(&self) -> Result<(), DriverError> {
        let bundle = match self.bundle() {
            Ok(bundle) => bundle,
            Err(error) => {
                tracing::info!("nodes start with the images that they have: {}", chain(&error));
                return Ok(());
            }
        };
        let prepared = self.store.get_or_try_init(|| Store::prepare(bundle, &self.paths.cache)).await;
        prepared.map(drop).map_err(|source| DriverError::new("prepare the images of new nodes", source))
    }

    async fn images(&self, node: &NodeId) -> Result<BTreeSet<String>, DriverError> {
        self.images_of(node).await.map_err(failed("list the images of node", &node.name))
    }

    async fn load_images(&self, node: &NodeId) -> Result<(), DriverError> {
        self.load_bundle(node).await.map_err(failed("load images into node", &node.name))
    }

    async fn prepare(&self, cluster: &ClusterSpec) -> Result<(), DriverError> {
        let prepared = self.prepare_cluster(cluster).await;
        prepared.map_err(failed("prepare this machine for cluster", &cluster.name))
    }

    async fn release(&self, cluster: &str) -> Result<(), DriverError> {
        let released = self.release_cluster(cluster).await;
        released.map_err(failed("remove the network of cluster", cluster))
    }

    async fn teardown(&self, cluster: &str) -> Result<Comparison, DriverError> {
        self.teardown_and_compare(cluster).await.map_err(failed("remove cluster", cluster))
    }

    async fn is_guarded(&self, cluster: &ClusterSpec) -> Result<bool, DriverError> {
        self.is_cluster_guarded(cluster)
            .await
            .map_err(failed("inspect the network of cluster", &cluster.name))
    }

    async fn network(&self, cluster: &str) -> Result<NetworkReport, DriverError> {
        let report = async {
            let spec = self.cluster_spec(cluster)?.ok_or_else(|| LocalError::NotPrepared(cluster.into()))?;
            network::report(&self.paths, &spec).await
        };
        report.await.map_err(failed("inspect the network of cluster", cluster))
    }

    async fn nodes(&self, cluster: &str) -> Result<Vec<String>, DriverError> {
        self.traces(cluster).map_err(failed("list the nodes of cluster", cluster))
    }

    async fn create(&self, node: &NodeSpec) -> Result<(), DriverError> {
        let name = &node.id.name;
        self.create_node(node).await.map_err(failed("create node", name))?;
        self.provide_images(node).await.map_err(failed("copy the images to node", name))
    }

    async fn update(&self, node: &NodeSpec) -> Result<(), DriverError> {
        self.update_node(node).await.map_err(failed("replace the programs of node", &node.id.name))
    }

    async fn start(&self, node: &NodeId) -> Result<(), DriverError> {
        self.start_node(node).await.map_err(failed("start node", &node.name))
    }

    async fn stop(&self, node: &NodeId) -> Result<(), DriverError> {
        self.stop_node(node).await.map_err(failed("stop node", &node.name))
    }

    async fn remove(&self, node: &NodeId) -> Result<(), DriverError> {
        self.remove_node(node).await.map_err(failed("remove node", &node.name))
    }

    async fn cut_power(&self, nodes: &[NodeId]) -> Result<Instant, DriverError> {
        self.kill_nodes(nodes).await.map_err(|source| DriverError::new("kill the nodes", source))
    }

    async fn spec(&self, node: &NodeId) -> Result<Option<NodeSpec>, DriverError> {
        self.node_spec(node).map_err(failed("read the specification of node", &node.name))
    }

    async fn state(&self, node: &NodeId) -> Result<ContainerState, DriverError> {
        self.node_state(node).await.map_err(failed("find out the state of node", &node.name))
    }

    async fn exec(&self, node: &NodeId, command: &[String], io: ExecIo<'_>) -> Result<i32, DriverError> {
        let operation = || format!("run `{}` in node", command.join(" "));
        self.exec_in_node(node, command, io).await.map_err(|error| failed(&operation(), &node.name)(error))
    }

    async fn put(&self, node: &NodeId, files: &[NodeFile]) -> Result<(), DriverError> {
        files.iter().try_for_each(|file| {
            let operation = || format!("write `{}` in node", file.path);
            self.put_file(node, file).map_err(|error| failed(&operation(), &node.name)(error))
        })
    }

    async fn get(&self, node: &NodeId, path: &Utf8Path) -> Result<Option<Vec<u8>>, DriverError> {
        let operation = || format!("read `{path}` in node");
        self.get_file(node, path).map_err(|error| failed(&operation(), &node.name)(error))
    }

    async fn written(&self, node: &NodeId) -> Result<Vec<WrittenPath>, DriverError> {
        self.written_in(node).map_err(failed("list the files of node", &node.name))
    }

    async fn mounts(&self, node: &NodeId, paths: &[Utf8PathBuf]) -> Result<MountReport, DriverError> {
        self.report_mounts(node, paths).await.map_err(failed("inspect the mounts of node", &node.name))
    }

    async fn console(&self, node: &NodeId) -> Result<String, DriverError> {
        let text = paths::check_node(node).and_then(|()| disk::read(&self.paths.console(node)));
        let text = text.map_err(failed("read the console of node", &node.name))?;
        Ok(command::tail(&text.unwrap_or_default()))
    }

    fn directory(&self, node: &NodeId, persistent: &Utf8Path) -> Option<Utf8PathBuf> {
        PERSISTENT.iter().any(|known| *known == persistent).then(|| self.paths.persistent(node, persistent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn names_that_could_escape_a_directory_are_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let paths = Paths { state: root.join("state"), run: root.join("run"), cache: root.join("cache") };
        std::fs::create_dir(&paths.state).unwrap();
        let driver = Local::new(paths.clone(), "/bin/true".into());
        for name in ["", ".", "..", "a/b", "A"] {
            assert!(driver.teardown(name).await.is_err(), "{name}");
            assert!(driver.nodes(name).await.is_err(), "{name}");
            for node in [NodeId::new(name, "n"), NodeId::new("c", name)] {
                assert!(driver.start(&node).await.is_err(), "{name}");
                assert!(driver.stop(&node).await.is_err(), "{name}");
                assert!(driver.remove(&node).await.is_err(), "{name}");
                assert!(driver.state(&node).await.is_err(), "{name}");
                assert!(driver.get(&node, "/var/x".into()).await.is_err(), "{name}");
            }
        }
        assert!(paths.state.is_dir());
    }
}
