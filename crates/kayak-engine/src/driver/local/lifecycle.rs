//! Creates, starts, stops and removes clusters and nodes on this machine. All operations are idempotent, and clean up after
//! interrupted runs.

use std::time::Duration;

use camino::Utf8PathBuf;
use fs_err::OpenOptions;
use kayak_core::base::paths::{MACHINE_NETWORK, VOLUMES_DIR};
use kayak_core::plan::ContainerState;
use kayak_system::pace;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cgroup::{Hierarchies, Process};
use super::container::{Overlay, Runc};
use super::error::LocalError;
use super::inventory::Inventory;
use super::layer::Layer;
use super::mounts::Mounts;
use super::network::{self, HostResources, Tools, daemon, forwarding};
use super::settings::Settings;
use super::{Local, Paths, disk, image, oci, orphan, paths};
use crate::driver::{ClusterSpec, NodeId, NodeNetwork, NodeSpec, PERSISTENT, WrittenPath};

/// How long a node may take to stop after SIGTERM: a little longer than its init waits for its processes.
const STOP: Duration = Duration::from_secs(15);

#[derive(Debug, Serialize, Deserialize)]
struct ClusterRecord {
    spec: ClusterSpec,
    /// The directory name of the unpacked image whose programs the driver uses.
    root: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    pub(super) spec: NodeSpec,
    /// The directory name of the unpacked image.
    pub(super) root: String,
}

impl Local {
    pub(super) async fn prepare_cluster(&self, spec: &ClusterSpec) -> Result<(), LocalError> {
        paths::check_name(&spec.name)?;
        let _shared = self.shared.lock().await;
        Inventory::record(&self.paths.inventory(&spec.name), &self.paths)?;
        disk::create_directory(&self.paths.cluster(&spec.name), 0o700)?;
        let before: Option<ClusterRecord> = image::recorded(&self.paths.cluster_record(&spec.name))?;
        if let Some(before) = before.as_ref().filter(|before| before.spec.tunnel != spec.tunnel) {
            // A link keeps its port and its peers.
            Tools { root: self.paths.roots(&spec.name).join(&before.root) }
                .unlink(&paths::tunnel(&spec.name))
                .await?;
        }
        let before = before.filter(|before| before.spec.image == spec.image).map(|before| before.root);
        let root = self.provide(&spec.name, &spec.image, before).await?;
        let record = ClusterRecord { spec: spec.clone(), root };
        image::record(&self.paths.cluster_record(&spec.name), &record)?;
        self.connect(&record).await
    }

    async fn connect(&self, cluster: &ClusterRecord) -> Result<(), LocalError> {
        let tools = Tools { root: self.paths.roots(&cluster.spec.name).join(&cluster.root) };
        tools.connect_cluster(&self.paths, self.daemon.as_ref(), &cluster.spec).await?;
        Settings::kubelet(&self.paths.run).apply(&cluster.spec.name)?;
        Settings::inotify(&self.paths.run).apply(&cluster.spec.name)
    }

    /// Replaces the network daemon and the rules by those of this kayak.
    pub(super) async fn update_network(&self, cluster: &str) -> Result<(), LocalError> {
        let _shared = self.shared.lock().await;
        let record = image::recorded(&self.paths.cluster_record(cluster))?;
        self.connect(&record.ok_or_else(|| LocalError::NotPrepared(cluster.into()))?).await
    }

    /// Checks whether the network was created for this specification, and has no fault that creating it again would repair.
    pub(super) async fn is_cluster_guarded(&self, cluster: &ClusterSpec) -> Result<bool, LocalError> {
        if self.cluster_spec(&cluster.name)?.as_ref() != Some(cluster)
            || (self.daemon.is_some() && !daemon::serves(&self.paths, cluster)?)
        {
            return Ok(false);
        }
        Ok(network::report(&self.paths, cluster).await?.faults.iter().all(|fault| !fault.is_repairable))
    }

    pub(super) fn cluster_spec(&self, cluster: &str) -> Result<Option<ClusterSpec>, LocalError> {
        paths::check_name(cluster)?;
        let record: Option<ClusterRecord> = image::readable(&self.paths.cluster_record(cluster))?;
        Ok(record.map(|record| record.spec))
    }

    pub(super) fn leave_forwarding_to_others(&self, cluster: &str) -> Result<(), LocalError> {
        forwarding::leave_to_others(&self.paths.run, cluster, self.cluster_spec(cluster)?.as_ref())
    }

    pub(super) async fn release_cluster(&self, cluster: &str) -> Result<(), LocalError> {
        paths::check_name(cluster)?;
        let groups = Hierarchies::find()?;
        let host_resources = host_resources(&self.paths, cluster)?;
        // First, so that no new container appears.
        orphan::kill(&self.paths.runc(cluster)).await?;
        groups.kill(&paths::cluster_cgroup(cluster)).await?;
        // The firewall rules protect the cluster's processes, and are removed after them.
        match self.tools(cluster)? {
            Some(tools) => {
                if let Some(resources) = host_resources {
                    tools.clear_host(cluster, &resources).await?;
                }
                tools.disconnect_cluster(&self.paths, cluster).await?;
            }
            None if host_resources.is_some() || network::is_link(&paths::bridge(cluster))? => {
                return Err(self.no_tools());
            }
            None => {}
        }
        groups.remove(&paths::cluster_cgroup(cluster)).await?;
        groups.remove_if_empty(paths::CGROUP)?;
        self.leave_forwarding_to_others(cluster)?;
        Settings::all(&self.paths.run)?.iter().try_for_each(|settings| settings.release(cluster))?;
        let directory = self.paths.cluster_run(cluster);
        disk::unmount_below(&directory)?;
        disk::remove(&directory)?;
        disk::remove_if_empty(&self.paths.run)
    }

    pub(super) async fn teardown_cluster(&self, cluster: &str) -> Result<(), LocalError> {
        self.release_cluster(cluster).await?;
        let directory = self.paths.cluster(cluster);
        disk::unmount_below(&directory)?;
        disk::remove(&directory)?;
        disk::remove_if_empty(&self.paths.state)
    }

    /// Returns the names of all nodes that left a directory, container or control group.
    pub(super) fn traces(&self, cluster: &str) -> Result<Vec<String>, LocalError> {
        paths::check_name(cluster)?;
        let mut names = disk::names(&self.paths.nodes(cluster))?;
        names.extend(disk::names(&self.paths.runc(cluster))?);
        names.extend(disk::names(&self.paths.nodes_run(cluster))?);
        names.extend(Hierarchies::find()?.children(&paths::cluster_cgroup(cluster))?);
        names.retain(|name| paths::valid_name(name));
        names.sort();
        names.dedup();
        Ok(names)
    }

    pub(super) async fn create_node(&self, spec: &NodeSpec) -> Result<(), LocalError> {
        paths::check_node(&spec.id)?;
        let _shared = self.shared.lock().await;
        let before: Option<NodeRecord> = image::recorded(&self.paths.node_record(&spec.id))?;
        if let Some(volumes) = spec.volumes().filter(|volumes| !volumes.exists()) {
            // New volumes would be hidden when the disk is mounted later.
            if before.as_ref().is_some_and(|before| before.spec.storage == spec.storage) {
                return Err(LocalError::NoVolumes(volumes));
            }
            disk::create_directory(&volumes, 0o700)?;
        }
        let before = before.filter(|before| before.spec.image == spec.image).map(|before| before.root);
        let root = self.provide(&spec.id.cluster, &spec.image, before).await?;
        for directory in PERSISTENT {
            disk::create_directory(&self.paths.persistent(&spec.id, directory.as_ref()), 0o755)?;
        }
        image::record(&self.paths.node_record(&spec.id), &NodeRecord { spec: spec.clone(), root })
    }

    pub(super) async fn provide(
        &self,
        cluster: &str,
        image: &str,
        before: Option<String>,
    ) -> Result<String, LocalError> {
        let (paths, cluster, image) = (self.paths.clone(), cluster.to_owned(), image.to_owned());
        let provided = tokio::task::spawn_blocking(move || image::provide(&paths, &cluster, &image, before));
        provided.await.map_err(LocalError::Task)?
    }

    pub(super) async fn start_node(&self, node: &NodeId) -> Result<(), LocalError> {
        paths::check_node(node)?;
        if self.node_state(node).await? == ContainerState::Running {
            return Ok(());
        }
        self.clear(node).await?;
        let cluster: ClusterRecord = image::recorded(&self.paths.cluster_record(&node.cluster))?
            .ok_or_else(|| LocalError::NotPrepared(node.cluster.clone()))?;
        let record: NodeRecord = image::recorded(&self.paths.node_record(node))?
            .ok_or_else(|| LocalError::NotCreated(node.name.clone()))?;
        {
            // After a reboot, the network has to be created again.
            let _shared = self.shared.lock().await;
            self.connect(&cluster).await?;
        }
        let launched = self.launch(&cluster.spec, &record).await;
        if launched.is_err() {
            self.clear(node).await?;
        }
        launched
    }

    async fn launch(&self, cluster: &ClusterSpec, record: &NodeRecord) -> Result<(), LocalError> {
        let spec = &record.spec;
        let node = &spec.id;
        let bundle = self.paths.node_run(node);
        let mounts = Mounts::of(&spec.mounts, &disk::mounted()?, &bundle.join("staged"));
        let (overlay, layer) = self.root_file_system(record);
        let overlay = overlay.with_staged(mounts.staged.clone());
        overlay.prepare()?;
        layer.reset(&self.kayak)?;
        spec.mounts.iter().try_for_each(|mount| layer.remove_mount_point(&mount.node))?;

        let console = OpenOptions::new().create(true).append(true).open(self.paths.console(node))?;
        let runc = self.runc(&node.cluster)?;
        let config = self.config(spec, &overlay, mounts)?;
        let pid = runc.create(&node.name, &bundle, &overlay, &config, console.into_file()).await?;
        let tools = self.tools(&node.cluster)?.ok_or_else(|| self.no_tools())?;
        tools.connect_node(cluster, spec, pid).await?;
        Ok(runc.start(&node.name).await?)
    }

    fn root_file_system(&self, record: &NodeRecord) -> (Overlay, Layer) {
        let node = &record.spec.id;
        let image = self.paths.roots(&node.cluster).join(&record.root);
        let overlay = Overlay::new(image.clone(), self.paths.node(node).join("root"));
        let layer = Layer { image, upper: overlay.upper(), var: self.paths.persistent(node, "/var".into()) };
        (overlay, layer)
    }

    pub(super) fn written_in(&self, node: &NodeId) -> Result<Vec<WrittenPath>, LocalError> {
        paths::check_node(node)?;
        let record: Option<NodeRecord> = image::recorded(&self.paths.node_record(node))?;
        record.map_or(Ok(Vec::new()), |record| self.root_file_system(&record).1.written())
    }

    fn config(
        &self,
        spec: &NodeSpec,
        overlay: &Overlay,
        mounts: Mounts,
    ) -> Result<serde_json::Value, LocalError> {
        let persistent = PERSISTENT.map(|path| {
            (self.paths.persistent(&spec.id, path.as_ref()).into_string(), path.to_owned(), true)
        });
        let volumes = spec.volumes().map(|path| (path.into_string(), VOLUMES_DIR.to_owned(), true));
        let network = spec
            .publishes
            .then(|| (format!("/proc/{}/ns/net", std::process::id()), MACHINE_NETWORK.to_owned(), true));
        let container = oci::Container {
            root: &overlay.root(),
            host_name: &spec.id.name,
            command: &spec.command,
            env: &mounts.env,
            cgroup: &paths::cgroup(&spec.id),
            own_network: matches!(spec.network, NodeNetwork::Bridge { .. }),
            memory_limit: spec.memory_limit,
            binds: persistent.into_iter().chain(volumes).chain(network).chain(mounts.binds).collect(),
        };
        Ok(oci::config(&container, &oci::Host::look()?))
    }

    pub(super) fn node_spec(&self, node: &NodeId) -> Result<Option<NodeSpec>, LocalError> {
        paths::check_node(node)?;
        let record: Option<NodeRecord> = image::recorded(&self.paths.node_record(node))?;
        Ok(record.map(|record| record.spec))
    }

    pub(super) async fn node_state(&self, node: &NodeId) -> Result<ContainerState, LocalError> {
        paths::check_node(node)?;
        let runc = self.runc(&node.cluster)?;
        if runc.running(&node.name).await?.is_some() {
            return Ok(ContainerState::Running);
        }
        let exists = self.traces(&node.cluster)?.contains(&node.name);
        Ok(if exists { ContainerState::Stopped } else { ContainerState::Absent })
    }

    pub(super) async fn stop_node(&self, node: &NodeId) -> Result<(), LocalError> {
        paths::check_node(node)?;
        // If runc fails, the node's processes can still be killed by their control group.
        let running = self.runc(&node.cluster)?.running(&node.name).await;
        let running = running.unwrap_or_else(|error| {
            tracing::warn!(node = node.name, %error, "killing the node: its first process is unknown");
            None
        });
        if let Some(pid) = running
            && let Some(process) = Process::open(pid)?
        {
            process.signal(Signal::TERM)?;
            if !process.gone_by(Instant::now() + pace::scaled(STOP)).await? {
                tracing::warn!(node = node.name, "killing the node: it did not stop in time");
            }
        }
        self.clear(node).await
    }

    pub(super) async fn remove_node(&self, node: &NodeId) -> Result<(), LocalError> {
        self.stop_node(node).await?;
        let record: Option<NodeRecord> = image::readable(&self.paths.node_record(node))?;
        for directory in
            record.and_then(|record| record.spec.volumes()).into_iter().chain([self.paths.node(node)])
        {
            disk::unmount_below(&directory)?;
            disk::remove(&directory)?;
        }
        Ok(())
    }

    /// Removes a node together with its cluster. Processes get no time to stop if nothing that they write remains: neither
    /// files in mounts of this machine, nor other machines of the cluster.
    pub(super) async fn destroy_node(&self, node: &NodeId) -> Result<(), LocalError> {
        let remains = |spec: &NodeSpec| {
            matches!(spec.network, NodeNetwork::Host) || spec.mounts.iter().any(|mount| mount.writable)
        };
        let record: Option<NodeRecord> = image::readable(&self.paths.node_record(node))?;
        if record.is_some_and(|record| !remains(&record.spec)) {
            self.clear(node).await?;
        }
        self.remove_node(node).await
    }

    /// Kills a node's processes, and removes everything that is not persistent.
    async fn clear(&self, node: &NodeId) -> Result<(), LocalError> {
        let groups = Hierarchies::find()?;
        let group = paths::cgroup(node);
        let host_resources = host_resources(&self.paths, &node.cluster)?;
        groups.kill(&group).await?;
        groups.remove(&group).await?;
        let link = paths::link(node);
        if host_resources.is_some() || network::is_link(&link)? {
            let tools = self.tools(&node.cluster)?.ok_or_else(|| self.no_tools())?;
            tools.unlink(&link).await?;
            if let Some(resources) = host_resources {
                tools.clear_host(&node.cluster, &resources).await?;
            }
        }
        self.runc(&node.cluster)?.forget(&node.name)?;
        disk::remove(&self.paths.node_run(node))
    }

    /// Returns the cluster's runc. If no image is unpacked, its program does not exist.
    pub(super) fn runc(&self, cluster: &str) -> Result<Runc, LocalError> {
        let root = self.tools(cluster)?.map_or_else(|| self.paths.roots(cluster), |tools| tools.root);
        Ok(Runc::of_image(&root, self.paths.runc(cluster)))
    }

    /// Returns the cluster's unpacked node image, or any other one if it is missing.
    fn tools(&self, cluster: &str) -> Result<Option<Tools>, LocalError> {
        let record: Option<ClusterRecord> = image::readable(&self.paths.cluster_record(cluster))?;
        let recorded = record.map(|record| self.paths.roots(cluster).join(record.root));
        let unpacked = paths::unpacked(&self.paths.cache);
        let cached = disk::names(&unpacked)?.into_iter().map(|name| unpacked.join(name));
        let is_complete =
            |root: &Utf8PathBuf| root.extension().is_none() && root.join("usr/local/bin/runc").exists();
        Ok(recorded.into_iter().chain(cached).find(is_complete).map(|root| Tools { root }))
    }

    fn no_tools(&self) -> LocalError {
        LocalError::NoTools(paths::unpacked(&self.paths.cache))
    }
}

/// Returns the specification with which a cluster's network was created, and its tools.
pub(super) fn recorded_network(paths: &Paths, cluster: &str) -> Result<(ClusterSpec, Tools), LocalError> {
    let record: ClusterRecord = image::recorded(&paths.cluster_record(cluster))?
        .ok_or_else(|| LocalError::NotPrepared(cluster.into()))?;
    Ok((record.spec, Tools { root: paths.roots(cluster).join(record.root) }))
}

/// Returns what a cluster created on the host network. Other programs create tables and links with the same names there:
/// they belong to this cluster only while it has rules or a running node. If the cluster's record is lost, the ranges and
/// addresses are unknown; the links of pods then vanish with the pods.
pub(crate) fn host_resources(paths: &Paths, cluster: &str) -> Result<Option<HostResources>, LocalError> {
    let has_rules = network::has_rules(cluster)?;
    let record: Option<ClusterRecord> = image::readable(&paths.cluster_record(cluster))?;
    let Some(ClusterRecord { spec, .. }) = record else {
        let is_on_host = has_rules && !network::is_link(&paths::bridge(cluster))?;
        return Ok(is_on_host.then(HostResources::default));
    };
    let connected = has_rules || !Hierarchies::find()?.children(&paths::cluster_cgroup(cluster))?.is_empty();
    Ok(HostResources::of(&spec).filter(|_| connected))
}
