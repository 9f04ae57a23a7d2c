//! Hidden commands that run on one of a cluster's `machines`, and concern that machine only.

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use camino::Utf8PathBuf;
use futures::future::try_join_all;
use kayak_core::node::shutdown::StopMode;
use kayak_engine::driver::local::{Paths, serve_network_daemon};
use kayak_engine::driver::machines::{Host, Server};
use kayak_engine::driver::{Cause, Driver as _, NodeId};
use kayak_engine::host::dirs::Dirs;

use super::{node, stop};
use crate::context::lock::Lock;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::host::boot::{self, Unit, remove_units};

#[derive(clap::Subcommand)]
pub enum MachineCommand {
    /// Serve the local driver on standard input and output
    Serve,
    /// Start this machine's nodes from their disks
    Resume,
    /// Stop this machine's nodes
    Stop,
    /// Keep the cluster's firewall rules, and relay its DNS queries
    NetworkDaemon { state: Utf8PathBuf, run: Utf8PathBuf, cache: Utf8PathBuf },
    /// Run a program in a node, with this terminal
    Shell {
        node: String,
        #[arg(last = true)]
        command: Vec<String>,
    },
}

pub fn run(cx: &Context, command: MachineCommand) -> Result<ExitCode, CommandError> {
    let cluster = cx.cluster_name_or("kayak")?;
    match command {
        MachineCommand::Serve => {
            let host =
                ThisMachine { cluster: cluster.clone(), dirs: cx.dirs.clone(), lock: Mutex::default() };
            let server = Server { cluster, dirs: cx.dirs.clone(), driver: cx.local_driver(), host };
            let connection =
                async { server.serve(tokio::io::join(tokio::io::stdin(), tokio::io::stdout())).await };
            block_on(async { connection.await.map_err(CommandError::from_cause) })?;
        }
        MachineCommand::Resume => {
            let (_lock, driver) = (Lock::of(&cx.dirs, &cluster)?, cx.local_driver());
            block_on(async {
                let start = async |name| driver.start(&NodeId::new(&cluster, name)).await;
                Ok(try_join_all(driver.nodes(&cluster).await?.into_iter().map(start)).await?)
            })?;
        }
        // Without the lock: the machine shuts down in any case.
        MachineCommand::Stop => drop(block_on(stop::stop(cx, &cluster, StopMode::Graceful))?),
        MachineCommand::NetworkDaemon { state, run, cache } => {
            let paths = Paths { state, run, cache };
            let serve = serve_network_daemon(&paths, &cluster);
            match block_on(async { serve.await.map_err(|error| CommandError::from_cause(error.into())) })? {}
        }
        MachineCommand::Shell { node, command } => {
            return node::exec(cx, &node, &command, node::Input::Terminal);
        }
    }
    Ok(ExitCode::SUCCESS)
}

struct ThisMachine {
    cluster: String,
    dirs: Dirs,
    lock: Mutex<Option<Lock>>,
}

impl Host for ThisMachine {
    fn lock(&self) -> Result<(), Cause> {
        let mut lock = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        if lock.is_none() {
            *lock = Some(Lock::of(&self.dirs, &self.cluster).map_err(|error| error.line())?);
        }
        Ok(())
    }

    fn install_program(&self) -> Result<(), Cause> {
        Ok(boot::install_program(&self.dirs, &self.cluster)?)
    }

    fn enable(&self) -> Result<Vec<Utf8PathBuf>, Cause> {
        let (cluster, program) = (&self.cluster, boot::program(&self.dirs.state, &self.cluster));
        let advice =
            || format!("let its init system run `{program} --cluster {cluster} machine resume` at boot");
        let init =
            boot::running_init().ok_or_else(|| format!("neither systemd nor OpenRC runs: {}", advice()))?;
        Ok(Unit::of(init, &self.dirs, &self.cluster)?.write()?)
    }

    fn disable(&self) -> Result<Vec<Utf8PathBuf>, Cause> {
        Ok(remove_units(&self.dirs, &self.cluster)?)
    }
}
