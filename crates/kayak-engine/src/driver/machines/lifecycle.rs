//! Work that concerns whole machines: their containers, the tunnel between them, their boot, and their removal.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use camino::Utf8PathBuf;
use futures::future::{join_all, try_join_all};
use kayak_bundle::Bundle;
use kayak_core::cluster::{Cluster, Placement};
use kayak_core::health::firewall::CONTROLLER_PORTS;
use kayak_core::plan::ContainerState;

use super::engine::{self, State};
use super::protocol::{Request, printable};
use super::record::{Record, Summary};
use super::{Machine, Machines, MachinesError, guard};
use crate::driver::local::disk;
use crate::driver::{
    Cause, ClusterNetwork, ClusterSpec, Comparison, NetworkFault, NetworkReport, NodeId, Tunnel, Unreachable,
};

impl Machine {
    async fn runs_nodes(&self, cluster: &str) -> Result<bool, Cause> {
        for node in self.connection.ask::<Vec<String>>(&Request::Nodes).await? {
            let state: ContainerState =
                self.connection.ask(&Request::State(NodeId::new(cluster, node))).await?;
            if state == ContainerState::Running {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Removes everything of the cluster. Leftovers have the machine in their remedies.
    pub(super) async fn teardown(&self) -> Result<Comparison, Cause> {
        if let Some(container) = self.connection.login.container() {
            // The volume does not contain `storage.path`, or the former values of kernel settings.
            if self.connection.is_open() {
                self.connection.ask::<Comparison>(&Request::Teardown).await?;
            }
            container.remove().await?;
            self.connection.reset().await;
            return Ok(Comparison::default());
        }
        let mut found: Comparison = self.connection.ask(&Request::Teardown).await?;
        for leftover in &mut found.left {
            leftover.remedy = format!("{} # on {}", leftover.remedy, self.name());
        }
        Ok(found)
    }
}

impl Machines {
    /// Creates or starts the containers of Docker and Podman. `bundle` is only called if one needs an image.
    pub async fn start_containers(
        &self,
        cluster: &Cluster,
        bundle: &(dyn Fn() -> Result<Bundle, Cause> + Sync),
    ) -> Result<(), MachinesError> {
        for (machine, placement) in self.configured() {
            let Some(container) = machine.connection.login.container() else { continue };
            let options = engine::options(&cluster.on(placement).config, placement);
            let state = tokio::time::timeout(super::protocol::SILENCE, container.state()).await;
            let state = state.map_err(Cause::from).and_then(|state| Ok(state?));
            match state.map_err(|error| machine.connection.unreachable(error.to_string()))? {
                State::Running { options: found } if found == engine::digest(&options) => continue,
                State::Running { .. } if machine.runs_nodes(&self.cluster).await? => {
                    return Err(MachinesError::Container(machine.name().into()));
                }
                State::Stopped { options: found } if found == engine::digest(&options) => {
                    container.start().await.map_err(Cause::from)?;
                }
                State::Absent | State::Stopped { .. } | State::Running { .. } => {
                    let architecture = container.require_own_architecture().await;
                    architecture.map_err(|error| machine.connection.unreachable(error.to_string()))?;
                    let had_data = container.has_volume().await.map_err(Cause::from)?;
                    let image = cluster.images.node.split('@').next().unwrap_or_default();
                    if let Err(error) = container.create(&options, &bundle()?, image).await {
                        if !had_data {
                            container.remove().await.map_err(Cause::from)?;
                        }
                        let message =
                            format!("failed to create the container on `{}`: {error}", machine.name());
                        return Err(MachinesError::Other(message.into()));
                    }
                }
            }
            machine.connection.reset().await;
        }
        Ok(())
    }

    /// Removes the containers that have nothing of a cluster, unless another kayak works there.
    pub async fn remove_unused_containers(&self) -> Result<(), Cause> {
        for machine in self.present().filter(|machine| machine.connection.login.container().is_some()) {
            let is_unused = matches!(machine.connection.ask(&Request::Summary).await, Ok(Summary::Nothing));
            if is_unused && machine.connection.lock().await.is_ok() {
                machine.teardown().await?;
            }
        }
        Ok(())
    }

    /// Lets each machine start its nodes at boot, or ends that. Returns the files that changed, by machine. Containers always
    /// start at boot.
    pub async fn set_enabled(
        &self,
        is_enabled: bool,
    ) -> Result<BTreeMap<String, Vec<Utf8PathBuf>>, MachinesError> {
        self.publish(|record| Ok(Record { is_enabled, ..record })).await?;
        // `disable` leaves the engine's service alone, since other containers may need it.
        for machine in self.present().filter(|_| is_enabled) {
            if let Some(container) = machine.connection.login.container() {
                container.enable(machine.name()).await?;
            }
        }
        let request = if is_enabled { Request::Enable } else { Request::Disable };
        let with_init = self.present().filter(|machine| machine.connection.login.container().is_none());
        let set = async |machine: &Machine| {
            let changed = machine.connection.ask(&request).await;
            Ok::<_, Cause>((machine.name().to_owned(), changed.map_err(|error| machine.named(error))?))
        };
        Ok(try_join_all(with_init.map(set)).await?.into_iter().collect())
    }

    /// Gives the machine of a new node the service that the others have.
    pub(super) async fn enable_like_others(&self, node: &NodeId) -> Result<(), Cause> {
        let connection = &self.machine_of(&node.name)?.connection;
        if self.record().is_enabled && connection.login.container().is_none() {
            let enabled = connection.ask::<Vec<Utf8PathBuf>>(&Request::Enable).await;
            if let Err(error) = enabled {
                tracing::warn!("`{}` will not start at boot: {error}", node.name);
            }
        }
        Ok(())
    }

    /// Removes the cluster from all machines, then this machine's files of it.
    pub(super) async fn teardown_all(&self) -> Result<Comparison, Cause> {
        let teardown = async |machine: &Machine| {
            if machine.connection.summary().await? == Summary::Nothing {
                tracing::warn!("machine `{}` has nothing of the cluster", machine.name());
            }
            machine.teardown().await.map_err(|error| machine.named(error))
        };
        let mut all = Comparison::default();
        for compared in join_all(self.present().map(teardown).collect::<Vec<_>>()).await {
            let Comparison { left, appeared, vanished } = compared?;
            all.left.extend(left);
            all.appeared.extend(appeared);
            all.vanished.extend(vanished);
        }
        if all.left.is_empty() {
            disk::remove(&self.dirs.cluster(&self.cluster))?;
            disk::remove_if_empty(&self.dirs.state)?;
        }
        Ok(all)
    }

    /// Returns a machine's view of the cluster's network.
    pub(super) fn spec_for(&self, cluster: &ClusterSpec, machine: &Placement) -> ClusterSpec {
        let mut spec = cluster.clone();
        match &mut spec.network {
            ClusterNetwork::Bridge { range, gateway, second } => {
                *gateway = machine.gateway(*range);
                *second = second.map(|(range, _)| (range, machine.gateway(range)));
            }
            ClusterNetwork::Host(host) => {
                let interface = self.config.as_ref().and_then(|config| config.interface(Some(&machine.name)));
                host.interface = interface.unwrap_or_else(|| host.interface.clone());
                host.address = machine.address.unwrap_or(host.address);
                let mut nodes = self.config.iter().flat_map(|config| &config.nodes);
                if !machine.has_controller()
                    && !nodes.any(|it| it.may_control && machine.nodes.contains(&it.name))
                {
                    spec.exposure.ports.retain(|port| !CONTROLLER_PORTS.contains(port));
                }
            }
        }
        let others = self.remaining().filter(|other| other.name() != machine.name);
        let mut peers: Vec<_> = others.filter_map(|other| other.placement.address).collect();
        peers.retain(|peer| {
            machine.address.is_some_and(|own| own != *peer && own.is_ipv4() == peer.is_ipv4())
        });
        peers.sort();
        peers.dedup();
        spec.tunnel = spec.tunnel.map(|tunnel| Tunnel { address: machine.address, peers, ..tunnel });
        spec
    }

    /// Skips machines whose nodes do not run: the checks of those nodes report that.
    pub(super) async fn inspect_networks(&self) -> Result<NetworkReport, Cause> {
        let inspect = async |(machine, _): (&Machine, &Placement)| {
            let ask = async {
                if !machine.runs_nodes(&self.cluster).await? {
                    return Ok(None);
                }
                machine.connection.ask::<NetworkReport>(&Request::Network).await.map(Some)
            };
            match ask.await {
                Err(error) if error.is::<Unreachable>() => Ok(None),
                asked => Ok::<_, Cause>(
                    asked.map_err(|it| machine.named(it))?.map(|it| (machine.name().to_owned(), it)),
                ),
            }
        };
        let mut all = NetworkReport { is_isolated: true, faults: Vec::new() };
        for (machine, report) in
            try_join_all(self.configured().map(inspect).collect::<Vec<_>>()).await?.into_iter().flatten()
        {
            all.is_isolated &= report.is_isolated;
            let named = |it: NetworkFault| NetworkFault {
                what: printable(&format!("machine `{machine}`: {}", it.what)),
                ..it
            };
            all.faults.extend(report.faults.into_iter().map(named));
        }
        Ok(all)
    }

    /// Fails if a firewall between two machines drops the tunnel's packets. Otherwise etcd would report that, minutes later.
    pub(super) async fn check_tunnel(&self, cluster: &ClusterSpec) -> Result<(), Cause> {
        let (ClusterNetwork::Bridge { range, .. }, Some(Tunnel { port, .. })) =
            (&cluster.network, &cluster.tunnel)
        else {
            return Ok(());
        };
        let all: Vec<_> = self.configured().collect();
        let pairs =
            all.iter().enumerate().flat_map(|(at, from)| all[..at].iter().map(move |to| (from.0, to.1)));
        let check = async |(from, to): (&Machine, &Placement)| {
            if from.connection.ask(&Request::Reaches(SocketAddr::new(to.gateway(*range), *port))).await? {
                return Ok(());
            }
            let [one, other] = [&from.placement, to].map(|it| {
                format!("`{}` ({})", it.name, it.address.map(|it| it.to_string()).unwrap_or_default())
            });
            Err(Cause::from(format!(
                "no packets pass between the machines {one} and {other}: open UDP port {port} in both directions, or correct \
                 their `address`"
            )))
        };
        try_join_all(pairs.map(check).collect::<Vec<_>>()).await.map(drop)
    }

    /// Removes a node, and with the last one a machine that is no longer configured.
    pub(super) async fn remove_node(&self, node: &NodeId) -> Result<(), Cause> {
        let machine = self.machine_of(&node.name)?;
        if machine.is_gone {
            tracing::warn!(
                "`{}` stays on the machine `{}`, which cannot be reached",
                node.name,
                machine.name()
            );
        } else {
            machine.connection.ask_or(&Request::Remove(node.clone()), ()).await?;
        }
        if machine.configured.as_ref().is_some_and(|it| it.nodes.contains(&node.name)) {
            return Ok(());
        }
        guard(&self.removed).insert(node.name.clone());
        let is_last = self.placements().iter().all(|it| it.name != machine.name());
        if is_last && !machine.is_gone {
            for leftover in machine.teardown().await?.left {
                tracing::warn!("{} is left: `{}`", leftover.thing, leftover.remedy);
            }
        }
        self.publish(Ok).await?;
        let cluster = self.record().cluster()?;
        // The tunnel no longer accepts the machine's packets.
        if let Some(cluster) = cluster.filter(|_| is_last) {
            self.prepare_all(&crate::driver::cluster_spec(&cluster)).await?;
        }
        Ok(())
    }

    pub(super) async fn prepare_all(&self, cluster: &ClusterSpec) -> Result<(), Cause> {
        // One that is no longer configured must accept new machines as long as it has a member of etcd.
        let accepts_others = |it: &Machine| cluster.tunnel.is_some() && it.connection.is_open();
        let machines = self.present().filter(|it| it.configured.is_some() || accepts_others(it));
        let prepare = async |machine: &Machine| {
            if machine.configured.is_none() && !machine.runs_nodes(&self.cluster).await? {
                return Ok(());
            }
            let request = Request::Prepare(self.spec_for(cluster, &machine.placement));
            machine.connection.ask::<()>(&request).await.map_err(|error| machine.named(error))
        };
        try_join_all(machines.map(prepare).collect::<Vec<_>>()).await.map(drop)
    }
}
