//! The agent of a node: keeps it running as configured in files on its disk.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use fs_err as fs;
use kayak_core::chain::chain;
use kayak_core::format::FormatError;
use kayak_core::names::KUBE_APISERVER;
use kayak_core::node::{Frontend, NodeConfig};
use kayak_core::paths::{BINARY, REPORTED_CONTROLLERS};
use kayak_core::ports::ETCD_CLIENT_PORT;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api_address::{self, ApiAddress};
use crate::config::{ConfigError, read};
use crate::content::{self, Digests};
use crate::controllers::{self, Controllers};
use crate::databases::Databases;
use crate::devices::Devices;
use crate::load_balancer::{Clients, Handover, Limits};
use crate::role::Role;
use crate::status::{StatusError, StatusStore};
use crate::supervise::Supervisor;
use crate::tasks::TaskGroups;
use crate::vip::Vip;
use crate::{
    address, approver, backups, certificates, checkpoint, crash_loop, demoted, disk, etcd, images, leases,
    load_balancer, metrics, nat_exemption, packages, pod_network, prepare, programs, registration,
    remote_members, replicas, role, services, settings, status, vip, volumes,
};

const OPEN_FILES: u64 = 65_536;
const SUBJECT: &str = "configuration";
const PREPARE_RETRY: Duration = Duration::from_secs(1);
/// How long a new agent waits for its load balancer to find the instances, before it restarts containerd anyway.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
const VIP_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("failed to raise the limit of open files")]
    OpenFiles(#[source] rustix::io::Errno),
    #[error("failed to start the event loop")]
    Runtime(#[source] io::Error),
    #[error("failed to listen to signals")]
    Signals(#[source] io::Error),
    #[error(transparent)]
    Status(StatusError),
    #[error("failed to watch the node's configuration")]
    Watch(#[source] io::Error),
    #[error("failed to hand over to the next agent")]
    Handover(#[source] io::Error),
}

/// Runs the agent until SIGTERM or SIGINT. At SIGHUP it replaces itself by the node's current kayak.
pub fn run(config_path: &Path) -> Result<(), AgentError> {
    raise_open_files().map_err(AgentError::OpenFiles)?;
    if programs::joined::restore() {
        return Err(execute_next(Stdio::null()));
    }
    // The agent mostly waits, and each further thread would need memory for its allocations.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(AgentError::Runtime)?;
    runtime.block_on(serve(config_path))
}

/// Each connection through the load balancer needs two descriptors, and the usual limit is 1024. Units and pods inherit the
/// limit, and some programs loop over all possible descriptors, so it must not be much higher.
fn raise_open_files() -> rustix::io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    let open_files = limit.maximum.map_or(OPEN_FILES, |maximum| maximum.min(OPEN_FILES));
    if limit.current.is_some_and(|current| current < open_files) {
        limit.current = Some(open_files);
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(())
}

async fn serve(config_path: &Path) -> Result<(), AgentError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(AgentError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(AgentError::Signals)?;
    let mut replace = signal(SignalKind::hangup()).map_err(AgentError::Signals)?;
    let inherited = Handover::receive(io::stdin()).map_err(AgentError::Handover)?;
    let status_store = StatusStore::new();
    status::serve(&status_store).map_err(AgentError::Status)?;
    let mut agent = Agent::new(status_store, inherited);
    tokio::select! {
        ended = agent.follow(config_path) => match ended? {},
        _ = replace.recv() => {
            let sockets = agent.clients.handover.send().await.map_err(AgentError::Handover)?;
            return Err(execute_next(sockets.into()));
        }
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    agent.stop().await;
    Ok(())
}

/// Returns only if that fails; init then starts another agent. The process stays, so the units remain its children.
fn execute_next(sockets: Stdio) -> AgentError {
    tracing::info!("handing over to the next agent");
    AgentError::Handover(Command::new(BINARY).args(std::env::args_os().skip(1)).stdin(sockets).exec())
}

struct Agent {
    status_store: StatusStore,
    tasks: TaskGroups,
    units: Supervisor,
    controllers: Controllers,
    clients: Clients,
    /// Whether the agent has yet to continue the connections of the former one.
    is_taking_over: bool,
    is_stopping: watch::Sender<bool>,
}

impl Agent {
    fn new(status_store: StatusStore, inherited: Option<Handover>) -> Self {
        Self {
            tasks: TaskGroups::default(),
            units: Supervisor::new(status_store.clone()),
            controllers: Controllers::load(REPORTED_CONTROLLERS.as_ref(), &status_store),
            is_taking_over: inherited.is_some(),
            clients: Clients {
                limits: Limits::of_process(&status_store),
                handover: inherited.unwrap_or_default(),
            },
            is_stopping: watch::Sender::new(false),
            status_store,
        }
    }

    /// Applies the configuration, now and after each change.
    async fn follow(&mut self, path: &Path) -> Result<Infallible, AgentError> {
        let mut config = read(path)?;
        loop {
            let files = input_files(path, &config);
            let watch = content::Watch::new(&files).map_err(AgentError::Watch)?;
            match read(path) {
                Ok(new) if new == config => self.status_store.resolved(SUBJECT),
                Ok(new) => {
                    config = new;
                    continue; // it may name other files
                }
                Err(error) => {
                    let reason = chain(&error);
                    let sentence = format!("The node keeps its former configuration: {reason}.");
                    self.status_store.trouble(SUBJECT, &sentence);
                }
            }
            let digests = content::digests(&files)?;
            tokio::select! {
                never = self.apply(&config, &digests) => match never {},
                changed = wait_for_change(&watch, &files, &digests) => changed?,
            }
            tracing::info!("the node's configuration changed");
        }
    }

    /// Starts all tasks and units of this configuration, and stops others. May be cancelled at any time.
    async fn apply(&mut self, config: &NodeConfig, digests: &Digests) -> Infallible {
        let (tasks, status_store) = (&mut self.tasks, &self.status_store);
        let digest = |file: &String| digests.get(file).cloned().flatten();

        // First, so that clients of the API wait for an API server from here on, instead of being refused.
        tasks.ensure("api address", ApiAddress::of(config), |address, tasks| {
            api_address::start(address, status_store, tasks);
        });
        self.controllers.configure(config);
        let controllers = self.controllers.subscribe();
        tasks.ensure("load balancer", frontends(config), |frontends, tasks| {
            load_balancer::start(frontends, &controllers, &self.clients, status_store, tasks);
        });
        if self.is_taking_over {
            let discovered = status_store.wait(|status| status.frontends.contains_key(KUBE_APISERVER));
            let _discovered_or_late = timeout(DISCOVERY_TIMEOUT, discovered).await;
            self.clients.handover.close_rest();
            self.is_taking_over = false;
        }
        tasks.ensure("NAT exemption", config.clone(), |config, tasks| {
            tasks.spawn(nat_exemption::run(config.clone(), controllers.clone(), status_store.clone()));
        });

        // Before anything is written: the node may have started on a full disk.
        tasks.ensure("disk reserve", config.controller.is_some(), |&is_controller, tasks| {
            tasks.spawn(disk::keep_reserve(is_controller));
        });
        let with_hosts = remote_members::add_hosts(config, &controllers.borrow());
        prepare(&with_hosts, status_store).await;
        tasks.ensure("devices", (), |(), tasks| {
            if let Some(devices) = Devices::of_node() {
                tasks.spawn(devices.follow(status_store.clone()));
            }
        });
        tasks.ensure("packages", config.packages.clone(), |packages, tasks| {
            tasks.spawn(packages::run(packages.clone(), status_store.clone()));
        });
        tasks.ensure("crash loops", (), |(), tasks| drop(tasks.spawn(crash_loop::run())));
        volumes::restore(status_store).await;
        if config.controller.is_some() {
            // Before anything uses them: the machine may have been off until they expired.
            certificates::renew(status_store).await;
        }
        // Before the kubelet starts: without an API it does not stop a static pod that it has started.
        checkpoint::at_boot(config, status_store);

        let addresses: Vec<_> = config.addresses().collect();
        tasks.ensure("address", (addresses.clone(), config.interface.clone()), |(addresses, link), tasks| {
            tasks.spawn(watch_addresses(addresses.clone(), link.clone(), status_store.clone()));
        });
        let kubeconfig = config.pod_network.as_ref().and_then(|network| digest(&network.kubeconfig));
        tasks.ensure("pod network", (config.clone(), kubeconfig), |(config, _), tasks| {
            tasks.spawn(pod_network::keep(config.clone(), status_store.clone()));
        });
        tasks.ensure("copies of databases", (), |(), tasks| {
            tasks.spawn(Databases::of_node().keep_copies(status_store.clone()));
        });
        tasks.ensure("certificates", config.controller.is_some(), |&is_controller, tasks| {
            tasks.spawn(certificates::run(is_controller, status_store.clone()));
        });
        let server = config.controller.as_ref().and_then(|controller| controller.images);
        tasks.ensure("image mirrors", server, |&server, tasks| {
            tasks.spawn(images::mirrors::run(server, status_store.clone()));
        });
        tasks.ensure("registration", config.name.clone(), |node, tasks| {
            tasks.spawn(registration::run(node.clone(), status_store.clone()));
        });
        tasks.ensure("services", services::Settings::of(config), |settings, tasks| {
            tasks.spawn(services::run(settings.clone(), status_store.clone()));
        });
        tasks.ensure("metrics", config.metrics.then(|| config.clone()), |config, tasks| {
            status_store.resolved(metrics::SUBJECT);
            if let Some(config) = config {
                tasks.spawn(metrics::run(config.clone(), status_store.clone()));
            }
        });
        tasks.ensure("checkpointed pods", config.clone(), |config, tasks| {
            tasks.spawn(checkpoint::keep_user_pods(config.clone(), status_store.clone()));
        });
        let kubeconfig = digest(&config.kubeconfig);
        let input = (config.kubeconfig.clone(), kubeconfig.clone());
        tasks.ensure("controllers", input, |(kubeconfig, _), tasks| {
            tasks.spawn(controllers::run(kubeconfig.clone(), self.controllers.clone()));
        });
        let member = config.candidate.as_ref().and_then(|candidate| digest(&candidate.member_file));
        tasks.ensure("role", (Role::of(config), member), |(role, _), tasks| {
            if let Some(role) = role {
                tasks.spawn(role::run(role.clone(), status_store.clone()));
            }
        });
        let joined = config.joined.then(|| config.name.clone());
        tasks.ensure("joined machine", joined, |joined, tasks| {
            if let Some(node) = joined {
                tasks.spawn(settings::run(status_store.clone()));
                tasks.spawn(programs::joined::run(node.clone(), status_store.clone()));
                tasks.spawn(role::authority::run(node.clone(), status_store.clone()));
            }
        });
        tasks.ensure("virtual address", (Vip::of(config), kubeconfig.clone()), |(vip, _), tasks| {
            if let Some(vip) = vip {
                tasks.spawn(vip::run(vip.clone(), status_store.clone(), self.is_stopping.subscribe()));
            }
        });
        tasks.ensure("control plane", (config.clone(), kubeconfig), |(config, _), tasks| {
            let Some(controller) = &config.controller else {
                status_store.no_checkpoints();
                status_store.etcd(None);
                status_store.etcd_conditions(Vec::new());
                status_store.resolved(backups::SUBJECT);
                status_store.resolved(services::controller::SUBJECT);
                return;
            };
            let kubeconfig = &config.kubeconfig;
            let member = etcd::LocalMember::new(&config.name, &controller.etcd);
            tasks.spawn(services::controller::run(config.clone(), member.client(), status_store.clone()));
            tasks.spawn(member.run((config.address, ETCD_CLIENT_PORT).into(), status_store.clone()));
            tasks.spawn(remote_members::run(config.clone(), controllers.clone(), status_store.clone()));
            // If nodes may be promoted, only the API knows the number of controllers.
            if controller.signer.is_some() || config.candidate.is_some() {
                tasks.spawn(replicas::run(kubeconfig.clone(), controllers.clone(), status_store.clone()));
            }
            if let Some(address) = controller.images {
                tasks.spawn(images::server::run(address, kubeconfig.clone(), status_store.clone()));
            }
            tasks.spawn(backups::run(status_store.clone()));
            tasks.spawn(approver::run(kubeconfig.clone(), controller.clone(), status_store.clone()));
            tasks.spawn(leases::run(kubeconfig.clone(), config.name.clone(), status_store.clone()));
            if let Some(reserve) = controller.reserve.clone() {
                tasks.spawn(checkpoint::reserve_room(config.name.clone(), reserve, status_store.clone()));
            }
            tasks.spawn(checkpoint::run(config.clone(), status_store.clone()));
        });

        // Without its address, the kubelet would choose another one or end.
        if let Err(error) = address::wait_for(&addresses).await {
            tracing::error!("starting the units without waiting for the node's address: {}", chain(&error));
        }
        self.units.apply(&config.units).await;
        std::future::pending().await
    }

    async fn stop(mut self) {
        self.is_stopping.send_replace(true);
        // While this node's API server still runs, so that another controller can take the address at once.
        if timeout(VIP_RELEASE_TIMEOUT, self.tasks.ended("virtual address")).await.is_err() {
            tracing::warn!("failed to release the virtual address in time");
        }
        self.units.stop().await;
    }
}

fn input_files(path: &Path, config: &NodeConfig) -> Vec<String> {
    let mut files = vec![path.display().to_string(), config.kubeconfig.clone()];
    files.extend(config.pod_network.iter().map(|network| network.kubeconfig.clone()));
    if let Some(candidate) = &config.candidate {
        files.extend(
            [&candidate.acting_file, &candidate.config_file, &candidate.member_file].map(Clone::clone),
        );
    }
    files
}

async fn wait_for_change(
    watch: &content::Watch,
    files: &[String],
    digests: &Digests,
) -> Result<(), AgentError> {
    while content::digests(files)? == *digests {
        watch.event().await.map_err(AgentError::Watch)?;
    }
    Ok(())
}

/// Returns the frontends without their peers: running frontends get those from `Controllers`.
fn frontends(config: &NodeConfig) -> Vec<Frontend> {
    let mut frontends = config.frontends.clone();
    for frontend in frontends.iter_mut().filter(|frontend| frontend.component == KUBE_APISERVER) {
        frontend.peers.clear();
    }
    frontends
}

async fn watch_addresses(addresses: Vec<IpAddr>, link: Option<String>, status_store: StatusStore) {
    let Err(error) = address::follow(&addresses, link.as_deref(), &status_store).await;
    let reason = chain(&error);
    status_store.trouble("address", &format!("The agent cannot watch the node's address: {reason}."));
}

async fn prepare(config: &NodeConfig, status_store: &StatusStore) {
    while let Err(error) = prepare::run(config).and_then(|()| demoted::clean_up(config)) {
        status_store.trouble("prepare", &format!("The agent cannot prepare the node: {error}."));
        tokio::time::sleep(PREPARE_RETRY).await;
    }
    status_store.resolved("prepare");
}
