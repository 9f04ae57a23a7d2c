//! Nodes on several machines, or on another one. Each machine is the [local driver](super::local) behind a pipe.
//!
//! ```text
//! Machines ─ Connection ─ ssh, docker exec ─▶ kayak machine serve ─ Server ─ Local
//! ```
//!
//! [`Machines`] passes each call on to the node's machine. The machines with controllers keep the cluster's [`Record`], so kayak
//! can run on any of them, or anywhere else.

mod connection;
mod engine;
mod forward;
mod lifecycle;
mod login;
mod open;
mod protocol;
mod publish;
mod record;
mod server;
mod ssh;
mod upload;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use futures::future::{join_all, try_join_all};
use kayak_bundle::Bundle;
use kayak_core::base::chain::chain;
use kayak_core::cluster::{Cluster, MachineFacts, Placement};
use kayak_core::config::Config;
use kayak_core::health::preflight::{CLUSTER_ALIVE, Finding, not_seen};
use kayak_core::node::disk::Disk;
use kayak_core::plan::ContainerState;
use serde::de::DeserializeOwned;

use self::connection::Connection;
pub use self::login::AskPassword;
pub use self::open::{Access, MachinesError};
use self::protocol::{Request, printable};
pub use self::record::{CHECKOUT, REPLICA, Record};
pub use self::server::{Host, Server};
use super::{
    Base64, Cause, ClusterSpec, Comparison, Driver, DriverError, ExecIo, FileContent, NetworkReport,
    NodeFile, NodeId, NodeSpec, Unreachable, failed,
};
use crate::event::Listener;
use crate::host::dirs::Dirs;

pub struct Machines {
    cluster: String,
    dirs: Dirs,
    /// `None` on a machine with workers only that reaches no other.
    config: Option<Config>,
    /// The configured ones, then those that are no longer.
    all: Vec<Machine>,
    /// The last one that was read or published.
    record: Mutex<Record>,
    /// The nodes that this process has removed.
    removed: Mutex<BTreeSet<String>>,
    /// The nodes that this process ignores, although they stay in the record.
    given_up: Mutex<BTreeSet<String>>,
}

struct Machine {
    connection: Arc<Connection>,
    /// By the recorded `connect`, if the configuration has another one.
    former: Option<Arc<Connection>>,
    /// With the nodes that are no longer configured.
    placement: Placement,
    /// With the configured nodes only.
    configured: Option<Placement>,
    /// No longer configured, and either unreachable or in use for something else.
    is_gone: bool,
}

impl fmt::Debug for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all.iter().map(Machine::name)).finish()
    }
}

impl Machine {
    fn name(&self) -> &str {
        &self.placement.name
    }

    /// Adds the machine to an error that does not name it.
    fn named(&self, error: Cause) -> Cause {
        if error.is::<Unreachable>() {
            error
        } else {
            format!("machine `{}`: {}", self.name(), chain(&*error)).into()
        }
    }

    fn reachable(&self) -> Result<&Arc<Connection>, Cause> {
        if self.is_gone {
            return Err(self.connection.unreachable("it is no longer in the configuration".into()));
        }
        Ok(&self.connection)
    }
}

impl Machines {
    /// Returns the configuration that the machines were opened with.
    pub fn config(&self) -> Option<&Config> {
        self.config.as_ref()
    }

    /// Returns all machines with their nodes, also those that are no longer configured.
    pub fn placements(&self) -> Vec<Placement> {
        let mut all: Vec<_> = self.all.iter().map(|machine| machine.placement.clone()).collect();
        let removed = guard(&self.removed);
        for machine in &mut all {
            machine.nodes.retain(|node| !removed.contains(node));
        }
        all.retain(|machine| !machine.nodes.is_empty());
        all
    }

    pub fn has_open_connection(&self) -> bool {
        self.all.iter().any(|machine| machine.connection.is_open())
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        guard(&self.record)
    }

    fn configured(&self) -> impl Iterator<Item = (&Machine, &Placement)> {
        self.all.iter().filter_map(|machine| Some((machine, machine.configured.as_ref()?)))
    }

    /// Returns the machines that have nodes which are neither removed nor given up.
    fn remaining(&self) -> impl Iterator<Item = &Machine> {
        let counts =
            |node: &String| !guard(&self.removed).contains(node) && !guard(&self.given_up).contains(node);
        self.all.iter().filter(move |machine| machine.placement.nodes.iter().any(counts))
    }

    /// Returns those of them that are expected to answer.
    fn present(&self) -> impl Iterator<Item = &Machine> {
        self.remaining().filter(|machine| !machine.is_gone)
    }

    fn machine_of(&self, node: &str) -> Result<&Machine, Cause> {
        let found = self.all.iter().find(|machine| machine.placement.nodes.iter().any(|own| own == node));
        found.ok_or_else(|| "no machine has this node".into())
    }

    /// Asks a node's machine. `operation` completes "failed to … `NODE`".
    async fn ask<T: DeserializeOwned>(
        &self,
        operation: &str,
        node: &NodeId,
        request: Request,
    ) -> Result<T, DriverError> {
        let ask = async { self.machine_of(&node.name)?.reachable()?.ask(&request).await };
        ask.await.map_err(failed(operation, &node.name))
    }

    /// As [`Self::ask`], with the answer for a node that does not exist.
    async fn ask_or<T: DeserializeOwned>(
        &self,
        operation: &str,
        node: &NodeId,
        request: Request,
        absent: T,
    ) -> Result<T, DriverError> {
        let Ok(machine) = self.machine_of(&node.name) else { return Ok(absent) };
        let ask = async { machine.reachable()?.ask_or(&request, absent).await };
        ask.await.map_err(failed(operation, &node.name))
    }

    async fn exec_in_node(&self, node: &NodeId, command: &[String], io: ExecIo<'_>) -> Result<i32, Cause> {
        let connection = self.machine_of(&node.name)?.reachable()?;
        match io {
            ExecIo::Streams { stdin, stdout, stderr } => {
                connection.exec(&Request::Exec(node.clone(), command.to_vec()), stdin, [stdout, stderr]).await
            }
            ExecIo::Terminal => {
                let arguments = [&["shell".into(), node.name.clone(), "--".into()], command].concat();
                Ok(connection.login.with_terminal(&arguments).status().await?.code().unwrap_or(-1))
            }
        }
    }
}

fn guard<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[async_trait]
impl Driver for Machines {
    /// Name servers and CAs are those of the oldest machine with a controller that can be reached.
    async fn facts(&self) -> Result<MachineFacts, DriverError> {
        let trusted =
            self.configured().filter(|(it, placement)| placement.has_controller() && it.connection.is_open());
        let facts = match trusted.min_by_key(|(_, placement)| placement.number).map(|(machine, _)| machine) {
            Some(machine) => machine
                .connection
                .ask(&Request::Facts)
                .await
                .map_err(failed("inspect machine", machine.name()))?,
            None => MachineFacts::default(),
        };
        Ok(MachineFacts { placements: self.placements(), ..facts })
    }

    async fn preflight(&self, cluster: &Cluster) -> Result<Vec<Finding>, DriverError> {
        let inspect = async |(machine, placement): (&Machine, &Placement)| {
            let later =
                not_seen("whether nodes can run", "`kayak up` checks that in the container that it creates");
            let request = Request::Preflight(Box::new(cluster.on(placement)));
            let found = machine.connection.ask_or(&request, vec![later]).await;
            let named = |it: Finding| Finding {
                found: printable(&format!("{}: {}", machine.name(), it.found)),
                ..it
            };
            Ok(found
                .map_err(failed("inspect machine", machine.name()))?
                .into_iter()
                .map(named)
                .collect::<Vec<_>>())
        };
        let mut found = try_join_all(self.configured().map(inspect).collect::<Vec<_>>()).await?.concat();
        // A controller with a new disk joins the other configured ones.
        let joins = self.record().revision > 0 && cluster.controllers().count() > 1;
        found.retain(|finding| finding.name != CLUSTER_ALIVE || !joins);
        found.sort_by_key(|finding| finding.severity);
        Ok(found)
    }

    async fn disk(&self, node: &NodeId, directory: Option<&Utf8Path>) -> Result<Disk, DriverError> {
        let request = Request::Disk(node.clone(), directory.map(Utf8Path::to_owned));
        let disk = self.ask("inspect the disk of node", node, request).await?;
        Ok(Disk { machine: self.machine_of(&node.name).ok().map(|machine| machine.name().into()), ..disk })
    }

    /// Each machine prepares them when it creates a node.
    async fn prepare_images(&self) -> Result<(), DriverError> {
        Ok(())
    }

    async fn distribute(
        &self,
        assets: &Utf8Path,
        with_bundle: bool,
        report: Listener<'_>,
    ) -> Result<(), DriverError> {
        self.publish_assets(assets)
            .await
            .map_err(failed("give the machines the keys of cluster", &self.cluster))?;
        if !with_bundle {
            return Ok(());
        }
        let bundle = Bundle::open(&self.dirs.cache.join("bundle"));
        let bundle = &bundle.map_err(|source| DriverError::new("open the bundle", source))?;
        let send = async |(machine, _): (&Machine, &Placement)| {
            let sent = machine.connection.send_bundle(bundle, report).await;
            sent.map_err(failed("send the bundle to machine", machine.name()))
        };
        try_join_all(self.configured().map(send).collect::<Vec<_>>()).await.map(drop)
    }

    async fn images(&self, node: &NodeId) -> Result<BTreeSet<String>, DriverError> {
        self.ask("list the images of node", node, Request::Images(node.clone())).await
    }

    async fn load_images(&self, node: &NodeId) -> Result<(), DriverError> {
        self.ask("load images into node", node, Request::LoadImages(node.clone())).await
    }

    async fn prepare(&self, cluster: &ClusterSpec) -> Result<(), DriverError> {
        let prepare = async {
            self.prepare_all(cluster).await?;
            self.check_tunnel(cluster).await
        };
        prepare.await.map_err(failed("create the network of cluster", &cluster.name))
    }

    async fn release(&self, cluster: &str) -> Result<(), DriverError> {
        let release =
            async |it: &Machine| it.connection.ask_or(&Request::Release, ()).await.map_err(|e| it.named(e));
        let mut released = join_all(self.present().map(release).collect::<Vec<_>>()).await;
        // `kayak stop` reports them afterwards.
        released.retain(|it| !it.as_ref().is_err_and(|error| error.is::<Unreachable>()));
        released
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(failed("remove the network of cluster", cluster))
    }

    async fn teardown(&self, cluster: &str) -> Result<Comparison, DriverError> {
        self.teardown_all().await.map_err(failed("remove cluster", cluster))
    }

    async fn is_guarded(&self, cluster: &ClusterSpec) -> Result<bool, DriverError> {
        let ask = async |(machine, placement): (&Machine, &Placement)| {
            let request = Request::IsGuarded(self.spec_for(cluster, placement));
            machine
                .connection
                .ask_or(&request, false)
                .await
                .map_err(failed("inspect machine", machine.name()))
        };
        Ok(try_join_all(self.configured().map(ask).collect::<Vec<_>>()).await?.into_iter().all(|is| is))
    }

    async fn network(&self, cluster: &str) -> Result<NetworkReport, DriverError> {
        self.inspect_networks().await.map_err(failed("inspect the network of cluster", cluster))
    }

    /// Lists the nodes of the record: a machine cannot claim those of another one.
    async fn nodes(&self, _: &str) -> Result<Vec<String>, DriverError> {
        let mut nodes: Vec<_> =
            self.record().machines.iter().flat_map(|machine| machine.nodes.clone()).collect();
        nodes.retain(|node| !guard(&self.given_up).contains(node));
        nodes.sort();
        Ok(nodes)
    }

    async fn create(&self, node: &NodeSpec) -> Result<(), DriverError> {
        self.ask::<()>("create node", &node.id, Request::Create(node.clone())).await?;
        self.enable_like_others(&node.id).await.map_err(failed("create node", &node.id.name))
    }

    async fn update(&self, node: &NodeSpec) -> Result<(), DriverError> {
        self.ask("replace the programs of node", &node.id, Request::Update(node.clone())).await
    }

    async fn start(&self, node: &NodeId) -> Result<(), DriverError> {
        self.ask("start node", node, Request::Start(node.clone())).await
    }

    async fn stop(&self, node: &NodeId) -> Result<(), DriverError> {
        self.ask_or("stop node", node, Request::Stop(node.clone()), ()).await
    }

    async fn remove(&self, node: &NodeId) -> Result<(), DriverError> {
        self.remove_node(node).await.map_err(failed("remove node", &node.name))
    }

    async fn cut_power(&self, nodes: &[NodeId]) -> Result<Instant, DriverError> {
        let cut = async |machine: &Machine| {
            let own: Vec<_> =
                nodes.iter().filter(|node| machine.placement.nodes.contains(&node.name)).cloned().collect();
            let Some(first) = own.first().cloned() else { return Ok(()) };
            self.ask("kill node", &first, Request::CutPower(own)).await
        };
        let at = Instant::now();
        try_join_all(self.all.iter().map(cut).collect::<Vec<_>>()).await.map(|_| at)
    }

    async fn spec(&self, node: &NodeId) -> Result<Option<NodeSpec>, DriverError> {
        self.ask_or("read the specification of node", node, Request::Spec(node.clone()), None).await
    }

    async fn state(&self, node: &NodeId) -> Result<ContainerState, DriverError> {
        self.ask_or("find out the state of node", node, Request::State(node.clone()), ContainerState::Absent)
            .await
    }

    async fn exec(&self, node: &NodeId, command: &[String], io: ExecIo<'_>) -> Result<i32, DriverError> {
        self.exec_in_node(node, command, io).await.map_err(failed("run a program in node", &node.name))
    }

    async fn put(&self, node: &NodeId, files: &[NodeFile]) -> Result<(), DriverError> {
        let mut files = files.to_vec();
        for file in &mut files {
            if let FileContent::CopyOf(path) = &mut file.content {
                let send = async { self.machine_of(&node.name)?.reachable()?.send_file(path).await };
                *path = send.await.map_err(failed("send a file to node", &node.name))?;
            }
        }
        self.ask("write files in node", node, Request::Put(node.clone(), files)).await
    }

    async fn get(&self, node: &NodeId, path: &Utf8Path) -> Result<Option<Vec<u8>>, DriverError> {
        let found: Option<Base64> = self
            .ask_or("read a file of node", node, Request::Get(node.clone(), path.to_owned()), None)
            .await?;
        Ok(found.map(|found| found.0))
    }

    async fn written(&self, node: &NodeId) -> Result<Vec<super::WrittenPath>, DriverError> {
        self.ask_or("list the files of node", node, Request::Written(node.clone()), Vec::new()).await
    }

    async fn mounts(&self, node: &NodeId, paths: &[Utf8PathBuf]) -> Result<super::MountReport, DriverError> {
        self.ask("inspect the mounts of node", node, Request::Mounts(node.clone(), paths.to_vec())).await
    }

    async fn console(&self, node: &NodeId) -> Result<String, DriverError> {
        self.ask("read the console of node", node, Request::Console(node.clone())).await
    }

    fn directory(&self, _: &NodeId, _: &Utf8Path) -> Option<Utf8PathBuf> {
        None
    }
}
