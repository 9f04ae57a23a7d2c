//! The entry point of etcd's container: decides whether the member resumes, bootstraps a cluster or joins one, and
//! executes etcd.

use std::io;
use std::time::{Duration, Instant};

use kayak_core::render::component::etcd::peer_url;
use tokio::signal::unix::{SignalKind, signal};

pub use crate::client::tls::Identity;
use crate::control_plane::etcd::join::{Start, Step, start, step};
use crate::control_plane::etcd::{Client, ClientError, Controllers};
pub use crate::control_plane::etcd::{Credentials, MemberFiles, RecoveryError};
pub use crate::system::exec::ExecError;
use crate::system::exec::exec;

/// The API server of this node waits for the member, and a refused call costs little.
const RETRY: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
pub struct Options {
    /// The name of the node and of its member.
    pub name: String,
    pub files: MemberFiles,
    /// For calls to other members.
    pub credentials: Credentials,
    /// etcd and its flags, without those about the initial cluster.
    pub command: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("failed to prepare the member's files")]
    Files(#[from] io::Error),
    #[error("failed to recover the member's data")]
    Recover(#[source] RecoveryError),
    #[error("failed to listen to signals")]
    Signals(#[source] io::Error),
    #[error(transparent)]
    Exec(ExecError),
}

/// Replaces this process by etcd. Returns without an error only after SIGTERM.
pub async fn run(options: Options) -> Result<(), MemberError> {
    // The kernel ignores signals to the first process of a container that have no handler.
    let mut terminate = signal(SignalKind::terminate()).map_err(MemberError::Signals)?;
    tokio::select! {
        command = command(&options) => Err(MemberError::Exec(exec(&command?))),
        _ = terminate.recv() => Ok(()),
    }
}

/// Returns the command that starts etcd. Waits as long as no other member answers: that is no reason to begin another
/// cluster.
pub(crate) async fn command(options: &Options) -> Result<Vec<String>, MemberError> {
    let Options { name, files, command, .. } = options;
    let with_flags = |flags: &[String]| [command, flags].concat();
    files.protect()?;
    let mut reported = None;
    let mut waiting_since = None;
    loop {
        match start(files.state()?, files.order()?) {
            Start::Discard => {
                tracing::info!("discarding the data, as ordered");
                files.discard()?;
                continue;
            }
            Start::Restore => {
                tracing::info!("restoring the data from the snapshot");
                let etcd = command.first().map(String::as_str).unwrap_or_default();
                files.restore(name, etcd).map_err(MemberError::Recover)?;
                continue;
            }
            Start::Alone => {
                tracing::info!("starting with the existing data, without the other members");
                files.forbid_bootstrap()?;
                files.set_joined()?;
                return Ok(with_flags(&["--force-new-cluster".into()]));
            }
            Start::Resume => {
                tracing::info!("starting with the existing data");
                files.forbid_bootstrap()?;
                files.set_joined()?;
                return Ok(command.clone());
            }
            Start::Bootstrap => {
                tracing::info!("starting a new cluster");
                files.set_joined()?;
                return Ok(with_flags(&initial_cluster(&format!("{name}={}", peer_url(name)), "new")));
            }
            Start::Join => {}
        }
        match join(options, &mut waiting_since).await {
            Ok(members) => {
                tracing::info!("joining the cluster {members}");
                files.clear()?;
                files.set_joined()?;
                return Ok(with_flags(&initial_cluster(&members, "existing")));
            }
            Err(reason) if reported.as_ref() == Some(&reason) => {}
            Err(reason) => {
                tracing::info!("waiting to join the cluster: {reason}");
                reported = Some(reason);
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn initial_cluster(members: &str, state: &str) -> [String; 2] {
    [format!("--initial-cluster={members}"), format!("--initial-cluster-state={state}")]
}

/// Asks the other members in turn until one adds this node. Returns the value of `--initial-cluster`, or why etcd cannot
/// start yet.
async fn join(options: &Options, waiting_since: &mut Option<Instant>) -> Result<String, String> {
    let controllers = options.files.controllers().map_err(|error| error.to_string())?;
    let mut reasons = Vec::new();
    for (name, client) in Client::others(&controllers, &options.name, &options.credentials) {
        match join_through(&client, &options.name, &controllers, waiting_since).await {
            Ok(Some(members)) => return Ok(members),
            Ok(None) => return Err("other controllers are joining at the same time".into()),
            Err(error) => reasons.push(format!("{name}: {error}")),
        }
    }
    if reasons.is_empty() {
        reasons.push("no other controller is known, and this one may not start a new cluster".into());
    }
    Err(reasons.join("; "))
}

/// Returns `None` if etcd should wait for other controllers.
async fn join_through(
    client: &Client,
    node: &str,
    controllers: &Controllers,
    waiting_since: &mut Option<Instant>,
) -> Result<Option<String>, ClientError> {
    let mut members = client.members().await?;
    loop {
        let waited = waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        match step(node, &members, controllers, waited) {
            Step::Remove(id) => {
                tracing::info!("removing this node's former member {id:x}, whose data are lost");
                members = client.remove(id).await?;
            }
            Step::Add => members = client.add_learner(node).await?,
            Step::Wait => {
                waiting_since.get_or_insert_with(Instant::now);
                return Ok(None);
            }
            Step::Start(members) => return Ok(Some(members)),
        }
    }
}
