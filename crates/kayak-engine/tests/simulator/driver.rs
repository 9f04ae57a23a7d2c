//! A driver whose machine is simulated.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::paths::{BINARY, BINARY_DIR, CHECKPOINTS_DIR};
use kayak_core::cluster::{Cluster, MachineFacts};
use kayak_core::health::preflight::Finding;
use kayak_core::node::disk::{Disk, GIB};
use kayak_core::plan::ContainerState;
use kayak_engine::driver::{
    Cause, ClusterSpec, Comparison, Driver, DriverError, ExecIo, FileContent, MountReport, NetworkReport,
    NodeFile, NodeId, NodeSpec, PERSISTENT, WrittenPath,
};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::sim::Sim;
use crate::world::{Node, Running, World};

#[derive(Debug)]
pub(crate) struct SimDriver {
    pub(crate) sim: Arc<Sim>,
    /// The images of the bundle.
    pub(crate) bundle: BTreeSet<String>,
}

pub(crate) fn facts() -> MachineFacts {
    let interface = |name: &str, network| (name.to_owned(), vec![IpAddr::from([10, network, 0, 1]).into()]);
    MachineFacts {
        interfaces: [interface("tun0", 8), interface("tun1", 9)].into(),
        ca_bundle: Some("/etc/ssl/cert.pem".into()),
        ..MachineFacts::default()
    }
}

/// The exit code of a program whose node was stopped: 128 and SIGKILL.
const KILLED: i32 = 137;

#[async_trait]
impl Driver for SimDriver {
    async fn facts(&self) -> Result<MachineFacts, DriverError> {
        Ok(facts())
    }

    async fn preflight(&self, _: &Cluster) -> Result<Vec<Finding>, DriverError> {
        panic!("reconciling needs no preflight checks")
    }

    async fn disk(&self, _: &NodeId, _: Option<&Utf8Path>) -> Result<Disk, DriverError> {
        Ok(Disk { capacity: 100 * GIB, available: 50 * GIB, ..Disk::default() })
    }

    async fn prepare_images(&self) -> Result<(), DriverError> {
        self.sim.change(|world| world.prepared_images.clone_from(&self.bundle));
        Ok(())
    }

    async fn images(&self, _: &NodeId) -> Result<BTreeSet<String>, DriverError> {
        Ok(self.sim.world().node.as_ref().map(|node| node.images.clone()).unwrap_or_default())
    }

    async fn load_images(&self, _: &NodeId) -> Result<(), DriverError> {
        self.sim.effect("load the images").await;
        self.sim
            .change(|world| world.node.iter_mut().for_each(|node| node.images.extend(self.bundle.clone())));
        Ok(())
    }

    async fn prepare(&self, _: &ClusterSpec) -> Result<(), DriverError> {
        self.sim.effect("prepare the network").await;
        self.sim.change(|world| world.network = true);
        Ok(())
    }

    async fn release(&self, _: &str) -> Result<(), DriverError> {
        self.sim.effect("release").await;
        self.sim.change(World::lose_power);
        Ok(())
    }

    async fn teardown(&self, _: &str) -> Result<Comparison, DriverError> {
        self.sim.effect("tear down").await;
        self.sim.change(|world| *world = World::default());
        Ok(Comparison::default())
    }

    async fn is_guarded(&self, _: &ClusterSpec) -> Result<bool, DriverError> {
        Ok(self.sim.world().network)
    }

    async fn network(&self, _: &str) -> Result<NetworkReport, DriverError> {
        Ok(NetworkReport { is_isolated: self.sim.world().network, faults: Vec::new() })
    }

    async fn nodes(&self, _: &str) -> Result<Vec<String>, DriverError> {
        Ok(self.sim.world().node.iter().map(|node| node.spec.id.name.clone()).collect())
    }

    async fn create(&self, spec: &NodeSpec) -> Result<(), DriverError> {
        self.sim.effect("create the node").await;
        self.sim.change(|world| match &mut world.node {
            Some(node) => node.spec = spec.clone(),
            None => world.node = Some(Node::new(spec.clone())),
        });
        self.sim.effect("copy the images").await;
        self.sim.change(World::take_room)?;
        self.sim.change(|world| {
            let images = world.prepared_images.iter().cloned();
            world.node.iter_mut().for_each(|node| node.images.extend(images.clone()));
        });
        Ok(())
    }

    async fn update(&self, spec: &NodeSpec) -> Result<(), DriverError> {
        self.sim.effect("replace the node's programs").await;
        self.sim.change(|world| {
            let running = world.node.as_mut().and_then(|node| node.running.as_mut());
            let running = running.ok_or_else(|| DriverError::new("update the node", "it does not run"))?;
            running.spec = spec.clone();
            Ok(())
        })?;
        self.sim.effect("record the node's programs").await;
        self.sim.change(|world| world.node.iter_mut().for_each(|node| node.spec = spec.clone()));
        Ok(())
    }

    async fn start(&self, id: &NodeId) -> Result<(), DriverError> {
        self.sim.effect("start the node").await;
        let fail = |why: &str| DriverError::new(format!("start node `{}`", id.name), why);
        self.sim.change(|world| {
            let network = world.network;
            let node = world.node.as_mut().ok_or_else(|| fail("it was never created"))?;
            if !network {
                return Err(fail("there is no bridge"));
            }
            let running =
                Running { spec: node.spec.clone(), age: 0, units_ready: false, processes: [].into() };
            world.starts += usize::from(node.running.is_none());
            node.running.get_or_insert(running);
            Ok(())
        })
    }

    async fn stop(&self, _: &NodeId) -> Result<(), DriverError> {
        self.sim.effect("stop the node").await;
        self.sim.change(World::stop);
        Ok(())
    }

    async fn remove(&self, id: &NodeId) -> Result<(), DriverError> {
        self.sim.effect("remove the node").await;
        self.sim.change(|world| drop(world.node.take_if(|node| node.spec.id == *id)));
        Ok(())
    }

    async fn cut_power(&self, _: &[NodeId]) -> Result<Instant, DriverError> {
        self.sim.change(World::lose_power);
        Ok(Instant::now())
    }

    async fn spec(&self, _: &NodeId) -> Result<Option<NodeSpec>, DriverError> {
        Ok(self.sim.world().node.as_ref().map(|node| node.spec.clone()))
    }

    async fn state(&self, _: &NodeId) -> Result<ContainerState, DriverError> {
        Ok(match &self.sim.world().node {
            None => ContainerState::Absent,
            Some(Node { running: None, .. }) => ContainerState::Stopped,
            Some(_) => ContainerState::Running,
        })
    }

    async fn exec(&self, id: &NodeId, command: &[String], io: ExecIo<'_>) -> Result<i32, DriverError> {
        let fail = |source: Cause| DriverError::new(format!("run {command:?} in node `{}`", id.name), source);
        if !self.runs() {
            return Err(fail("it does not run".into()));
        }
        let ExecIo::Streams { stdout, .. } = io else { return Err(fail("there is no terminal".into())) };
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        match words.as_slice() {
            [BINARY, "agent-status", "--follow"] => {
                self.follow_status(stdout).await.map_err(|e| fail(e.into()))
            }
            [BINARY, "etcd-remove", node] => {
                self.sim.effect(&format!("remove the member of {node}")).await;
                self.sim.change(|world| world.other_members.remove(*node));
                Ok(0)
            }
            // No pods of users are simulated.
            [BINARY, "stop-pods"] => Ok(0),
            ["rm", "-f" | "-rf", paths @ ..] => Ok(self.remove_files(paths).await),
            // Whether etcd runs from its current manifest.
            ["sh", "-c", script] if script.starts_with("find") => {
                let world = self.sim.world();
                Ok(i32::from(world.node.as_ref().is_none_or(|node| node.replaces("etcd"))))
            }
            // kayak installs itself for pods, which are simulated.
            ["sh", "-c", script] if script.contains(BINARY_DIR) => Ok(0),
            ["sh", "-c", script, volume] if script.contains("mkdir") => {
                self.sim.effect(&format!("create {volume}")).await;
                self.sim.change(|world| {
                    world.node.as_mut().unwrap().volumes.entry((*volume).into()).or_default();
                });
                Ok(0)
            }
            // Programs that collect evidence after a timeout.
            _ => Ok(1),
        }
    }

    async fn put(&self, id: &NodeId, files: &[NodeFile]) -> Result<(), DriverError> {
        for NodeFile { path, content } in files {
            self.sim.effect(&format!("put {path}")).await;
            if matches!(content, FileContent::CopyOf(_)) {
                self.sim.change(World::take_room)?;
            }
            assert!(PERSISTENT.iter().any(|dir| path.starts_with(dir)), "`{path}` would not last");
            let written = self.sim.change(|world| {
                let node = world.node.as_mut()?;
                node.files.insert(path.clone(), content.clone());
                Some(())
            });
            let fail =
                || DriverError::new(format!("write `{path}`"), format!("`{}` does not exist", id.name));
            written.ok_or_else(fail)?;
        }
        Ok(())
    }

    async fn get(&self, _: &NodeId, path: &Utf8Path) -> Result<Option<Vec<u8>>, DriverError> {
        if path.starts_with(CHECKPOINTS_DIR) {
            return Ok(self.sim.world().has_checkpoints.then(Vec::new));
        }
        Ok(self.sim.world().node.as_ref().and_then(|node| node.read(path).map(<[u8]>::to_vec)))
    }

    async fn written(&self, _: &NodeId) -> Result<Vec<WrittenPath>, DriverError> {
        Ok(Vec::new())
    }

    async fn mounts(&self, _: &NodeId, _: &[Utf8PathBuf]) -> Result<MountReport, DriverError> {
        Ok(MountReport::default())
    }

    async fn console(&self, _: &NodeId) -> Result<String, DriverError> {
        Ok(String::new())
    }

    fn directory(&self, _: &NodeId, _: &Utf8Path) -> Option<Utf8PathBuf> {
        None
    }
}

impl SimDriver {
    fn runs(&self) -> bool {
        self.sim.world().node.as_ref().is_some_and(|node| node.running.is_some())
    }

    /// Writes the agent's status, now and at every change, until the node stops.
    async fn follow_status(
        &self,
        stdout: &mut (dyn AsyncWrite + Send + Unpin),
    ) -> Result<i32, std::io::Error> {
        let mut changes = self.sim.changes();
        let mut reported = None;
        loop {
            changes.borrow_and_update();
            let Some(status) = self.sim.world().status() else { return Ok(KILLED) };
            if reported.as_ref() != Some(&status) {
                let line = format!("{}\n", serde_json::to_string(&status)?);
                stdout.write_all(line.as_bytes()).await?;
                reported = Some(status);
            }
            if changes.changed().await.is_err() {
                return Ok(KILLED);
            }
        }
    }

    /// Removes files and directories; a run can be interrupted before each file.
    async fn remove_files(&self, paths: &[&str]) -> i32 {
        let below = |file: &Utf8Path| paths.iter().any(|path| file.starts_with(path));
        let files: Vec<_> = match &self.sim.world().node {
            Some(node) => node.files.keys().filter(|file| below(file)).cloned().collect(),
            None => Vec::new(),
        };
        for file in files {
            self.sim.effect(&format!("rm {file}")).await;
            if !self.runs() {
                return KILLED;
            }
            self.sim.change(|world| world.node.as_mut().map(|node| node.files.remove(&file)));
        }
        0
    }
}
