//! The agent of a node: keeps it running as configured in files on its disk.

mod metrics;
mod parts;

use std::convert::Infallible;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::base::paths::{BINARY, REPORTED_CONTROLLERS};
use kayak_core::node::NodeConfig;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::control_plane::{certificates, checkpoint};
use crate::membership::controllers::Controllers;
use crate::membership::{demoted, remote_members};
use crate::network::address;
use crate::network::load_balancer::{Clients, Handover, Limits};
use crate::node::config::{ConfigError, read};
use crate::node::supervise::Supervisor;
use crate::node::{prepare, programs, volumes};
use crate::runner::Runner;
use crate::runner::retry::Retry;
use crate::status;
use crate::status::{StatusError, StatusStore};
use crate::system::content::{self, Digests};

const OPEN_FILES: u64 = 65_536;
const SUBJECT: &str = "configuration";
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
    runner: Runner,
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
            runner: Runner::new(&status_store),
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

    /// Starts all parts and units of this configuration, and stops others. May be cancelled at any time.
    async fn apply(&mut self, config: &NodeConfig, digests: &Digests) -> Infallible {
        let status_store = &self.status_store.clone();
        self.controllers.configure(config);
        self.start_load_balancer(config);
        if self.is_taking_over {
            let discovered = status_store.wait(|status| status.frontends.contains_key(KUBE_APISERVER));
            let _discovered_or_late = timeout(DISCOVERY_TIMEOUT, discovered).await;
            self.clients.handover.close_rest();
            self.is_taking_over = false;
        }
        self.start_before_preparation(config);
        let with_hosts = remote_members::add_hosts(config, &self.controllers.subscribe().borrow());
        prepare(&with_hosts, status_store).await;
        self.start_after_preparation(config);
        volumes::restore(status_store).await;
        if config.controller.is_some() {
            // Before anything uses them: the machine may have been off until they expired.
            certificates::renew(status_store).await;
        }
        // Before the kubelet starts: without an API it does not stop a static pod that it has started.
        checkpoint::at_boot(config, status_store);
        self.start_node_parts(config, digests);
        self.start_controller_parts(config, digests);

        let addresses: Vec<_> = config.addresses().collect();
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
        if timeout(VIP_RELEASE_TIMEOUT, self.runner.ended(parts::VIRTUAL_ADDRESS)).await.is_err() {
            tracing::warn!("failed to release the virtual address in time");
        }
        self.units.stop().await;
    }
}

fn input_files(path: &Path, config: &NodeConfig) -> Vec<String> {
    let mut files = vec![path.display().to_string(), config.kubeconfig.clone()];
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

async fn prepare(config: &NodeConfig, status_store: &StatusStore) {
    let mut retry = Retry::new(status_store);
    while let Err(error) = prepare::run(config).and_then(|()| demoted::clean_up(config)) {
        status_store.trouble("prepare", &format!("The agent cannot prepare the node: {error}."));
        retry.pause().await;
    }
    status_store.resolved("prepare");
}
