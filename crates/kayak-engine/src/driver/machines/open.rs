//! Finds a cluster's machines, and the newest [`Record`] that they have.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use camino::Utf8Path;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kayak_core::cluster::{Placement, place, with_stale};
use kayak_core::config::{Config, Connect, is_dns_label};
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_system::runtime::block_on;

use super::connection::Connection;
use super::login::{AskPassword, Login};
use super::protocol::Request;
use super::record::{REPLICA, Record, Summary};
use super::{Machine, Machines};
use crate::driver::local::preflight::interfaces;
use crate::driver::{Cause, Unreachable};
use crate::host::dirs::Dirs;
use crate::host::is_root;

#[derive(Debug, thiserror::Error)]
pub enum MachinesError {
    #[error("the cluster runs on `machines`, and the configuration has none")]
    NoMachines,
    #[error("the cluster runs on this machine alone, and cannot move to `machines` or to another `driver`")]
    LocalCluster,
    #[error("machine `{0}` has another cluster of this name")]
    OtherCluster(String),
    #[error("`connect` of machine `{name}` leads to the machine `{holder}`")]
    OtherMachine { name: String, holder: String },
    #[error(
        "the new `connect` of machine `{0}` leads to an empty machine, and the former one still has the nodes"
    )]
    Moved(String),
    #[error("machine `{0}` was removed from the cluster, and still has its former nodes")]
    Removed(String),
    #[error("the cluster has changed, and none of the machines that this copy knows has a controller")]
    Outdated,
    #[error("none of the configured machines with controllers has the cluster")]
    Lost,
    #[error("another kayak has changed the cluster meanwhile")]
    Changed,
    #[error("the container on machine `{0}` needs other ports or mounts, and has running nodes")]
    Container(String),
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    #[error(transparent)]
    Other(Cause),
}

impl From<Cause> for MachinesError {
    fn from(error: Cause) -> Self {
        error.downcast().map_or_else(Self::Other, |unreachable| Self::Unreachable(*unreachable))
    }
}

/// How a cluster's machines are opened.
#[derive(Clone, Copy)]
pub struct Access<'a> {
    pub cluster: &'a str,
    pub dirs: &'a Dirs,
    pub ask_password: AskPassword,
    /// Whether one machine with a controller is enough. Otherwise a machine that is off costs some seconds.
    pub is_in_a_hurry: bool,
}

/// How long [`Access::is_in_a_hurry`] waits for the other machines, which may have a newer revision.
const GRACE: Duration = Duration::from_millis(200);

pub(super) type Summaries = BTreeMap<String, Result<Summary, Cause>>;

impl Machines {
    /// Connects to a cluster's machines, and updates this machine's asset directory from them. `config` is a new
    /// configuration. Returns `None` for a cluster without `machines`.
    ///
    /// Blocks, also in asynchronous code.
    pub fn open(access: Access<'_>, config: Option<&Config>) -> Result<Option<Self>, MachinesError> {
        let directory = access.dirs.cluster(access.cluster);
        let (known, checkout) = Record::find(&directory)?;
        let record = match (known, config.map(|config| config.machines.is_empty())) {
            (None, None | Some(true)) => return Ok(None),
            (Some(_), Some(true)) => return Err(MachinesError::NoMachines),
            (None, Some(false)) if directory.join("assets").join(CLUSTER_FILE).exists() => {
                return Err(MachinesError::LocalCluster);
            }
            (known, None | Some(false)) => known.unwrap_or_default(),
        };
        let machines = block_on(Self::connect(access, config, record, checkout))?;
        if let Some(config) = &machines.config {
            machines.forward_api(config)?;
        }
        Ok(Some(machines))
    }

    async fn connect(
        access: Access<'_>,
        config: Option<&Config>,
        mut record: Record,
        mut checkout: Option<Record>,
    ) -> Result<Self, MachinesError> {
        let directory = access.dirs.cluster(access.cluster);
        loop {
            if !record.files.is_empty() && checkout.as_ref().is_none_or(|it| it.revision < record.revision) {
                record.check_out(&directory, checkout.as_ref())?;
                checkout = Some(record.clone());
            }
            let mut machines = Self::of(access, config, record).await?;
            let summaries = machines.summaries(access.is_in_a_hurry).await;
            if let Some(newer) = machines.newer(&summaries).await? {
                record = newer;
                continue;
            }
            machines.recognise(&summaries)?;
            machines.mark_gone(&summaries);
            return Ok(machines);
        }
    }

    /// Marks the machines that are no longer configured, unless they answer as themselves: their `connect` may lead to another
    /// machine by now.
    fn mark_gone(&mut self, summaries: &Summaries) {
        let own = self.record().id.clone();
        for machine in self.all.iter_mut().filter(|machine| machine.configured.is_none()) {
            machine.is_gone = match summaries.get(machine.name()) {
                Some(Ok(Summary::Replica { id, holder, .. })) => {
                    *id != own || holder.as_deref() != Some(machine.name())
                }
                Some(Ok(Summary::Nothing | Summary::LocalCluster) | Err(_)) | None => true,
            };
        }
    }

    async fn of(access: Access<'_>, config: Option<&Config>, record: Record) -> Result<Self, MachinesError> {
        let config = config.cloned().or(record.cluster()?.map(|cluster| cluster.config));
        let mut placed = config
            .as_ref()
            .map_or_else(|| record.machines.clone(), |it| place(&it.machines, &record.machines));
        for machine in placed.iter_mut().filter(|machine| machine.address.is_none() && !access.is_in_a_hurry)
        {
            machine.address = look_up(&machine.connect).await;
        }
        let machine = |placement: Placement| {
            let configured = placed.iter().find(|it| it.name == placement.name).cloned();
            let connection = connection(access, &placement)?;
            // What it was reached by so far, if that is something else.
            let former = record
                .machines
                .iter()
                .find(|it| it.name == placement.name && it.connect != placement.connect);
            let former = former.map(|former| self::connection(access, former)).transpose()?;
            Ok::<_, Cause>(Machine { connection, former, placement, configured, is_gone: false })
        };
        let machines = with_stale(placed.clone(), &record.machines)
            .into_iter()
            .map(machine)
            .collect::<Result<_, _>>()?;
        let (cluster, dirs) = (access.cluster.to_owned(), access.dirs.clone());
        Ok(Self {
            cluster,
            dirs,
            config,
            all: machines,
            record: Mutex::new(record),
            removed: Mutex::default(),
            given_up: Mutex::default(),
        })
    }

    async fn summaries(&self, is_in_a_hurry: bool) -> Summaries {
        let ask = async |it: &Machine| (it.name().to_owned(), it.connection.summary().await);
        let mut answers: FuturesUnordered<_> = self.all.iter().map(ask).collect();
        let (mut summaries, mut limit) = (Summaries::new(), Duration::MAX);
        while let Ok(Some((name, summary))) = tokio::time::timeout(limit, answers.next()).await {
            if is_in_a_hurry && matches!(summary, Ok(Summary::Replica { has_files: true, .. })) {
                limit = GRACE;
            }
            summaries.insert(name, summary);
        }
        summaries
    }

    /// Returns the newest record, if a machine has a newer one than this one. Machines with workers only have no say: they must
    /// not gain the cluster's keys, or a way into this machine.
    pub(super) async fn newer(&self, summaries: &Summaries) -> Result<Option<Record>, MachinesError> {
        let own = self.record().clone();
        let least = if own.files.is_empty() { 0 } else { own.revision };
        let revision = |machine: &Machine| match summaries.get(machine.name())? {
            Ok(Summary::Replica { id, revision, has_files: true, .. })
                if own.id.is_empty() || *id == own.id =>
            {
                Some(*revision).filter(|revision| *revision > least)
            }
            Ok(_) | Err(_) => None,
        };
        let trusted = self.configured().filter(|(_, placement)| placement.has_controller());
        let newest =
            trusted.filter_map(|(machine, _)| Some((revision(machine)?, machine))).max_by_key(|it| it.0);
        let Some((_, machine)) = newest else { return Ok(None) };
        let record: Option<Record> = machine.connection.ask(&Request::ReadRecord).await?;
        let record =
            record.filter(|it| it.revision > least && !it.files.is_empty()).ok_or(MachinesError::Changed)?;
        if record.cluster()?.is_none_or(|cluster| cluster.name() != self.cluster) {
            return Err(MachinesError::OtherCluster(machine.name().into()));
        }
        Ok(Some(record))
    }

    /// Refuses configured machines that are not what the configuration says.
    pub(super) fn recognise(&self, summaries: &Summaries) -> Result<(), MachinesError> {
        let Record { id: own, machines: recorded, .. } = self.record().clone();
        self.configured().try_for_each(|(machine, _)| {
            let name = machine.name().to_owned();
            match summaries.get(&name) {
                Some(Ok(Summary::LocalCluster)) => Err(MachinesError::OtherCluster(name)),
                // Without an ID, the machines that have the record are off.
                Some(Ok(Summary::Replica { id, .. })) if *id != own && !own.is_empty() => {
                    Err(MachinesError::OtherCluster(name))
                }
                Some(Ok(Summary::Replica { holder: Some(holder), .. })) if *holder != name => {
                    Err(MachinesError::OtherMachine { name, holder: holder.escape_debug().to_string() })
                }
                // Other nodes may have their names by now.
                Some(Ok(Summary::Replica { .. }))
                    if !own.is_empty() && recorded.iter().all(|it| it.name != name) =>
                {
                    Err(MachinesError::Removed(name))
                }
                Some(Ok(Summary::Replica { .. } | Summary::Nothing) | Err(_)) | None => Ok(()),
            }
        })
    }
}

fn connection(access: Access<'_>, machine: &Placement) -> Result<Arc<Connection>, Cause> {
    let connect: Connect =
        machine.connect.parse().map_err(|reason| format!("`connect` is invalid: {reason}"))?;
    if !is_dns_label(&machine.name) {
        return Err("a machine has an invalid name".into());
    }
    let (cluster, is_here) =
        (access.cluster.to_owned(), is_here(machine, &access.dirs.cluster(access.cluster)));
    let login =
        Login { cluster, machine: machine.name.clone(), connect, is_here, ask_password: access.ask_password };
    Ok(Connection::shared(login))
}

/// Resolves the host in `connect`, for a machine without an address. Later answers are ignored: they depend on the network that
/// the laptop is in.
async fn look_up(connect: &str) -> Option<IpAddr> {
    let host = connect.parse::<Connect>().ok()?.host?;
    let found = kayak_resolver::resolve(&host).await;
    let found = found.inspect_err(|error| tracing::info!("failed to resolve `{host}`: {error}")).ok()?;
    // Debian gives a machine's own name a loopback address.
    found.into_iter().filter(|address| !address.is_loopback()).min()
}

/// Whether this process can work on a machine without logging in there. An address alone proves nothing: a laptop may have
/// the same one in another network.
fn is_here(machine: &Placement, cluster_directory: &Utf8Path) -> bool {
    let holder = || Record::read(&cluster_directory.join(REPLICA)).ok()??.holder;
    let has_address = || {
        let all = interfaces().unwrap_or_default();
        all.iter().flat_map(|it| &it.addresses).any(|own| Some(own.net.addr()) == machine.address)
    };
    let has_name =
        || rustix::system::uname().nodename().to_string_lossy().split('.').next() == Some(&machine.name);
    is_root() && has_address() && (has_name() || holder().as_ref() == Some(&machine.name))
}
