//! Chooses the driver of a command: this machine's, or that of the cluster's `machines`.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::{Arc, PoisonError};

use kayak_core::cluster::{Cluster, Placement, place};
use kayak_core::config::Config;
use kayak_core::pki::Secret;
use kayak_engine::driver::machines::{Access, Machines};
use kayak_engine::driver::{Cause, Driver};
use kayak_engine::host::is_root;

use crate::context::passphrase::ask_passphrase;
use crate::context::preflight::require_root;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::Progress;

/// The cluster that a command is about, with its machines if it has any.
pub type Chosen = (String, Option<Arc<Machines>>);

impl Context {
    /// Returns the machines of the cluster that the command has chosen so far.
    pub fn machines(&self) -> Option<Arc<Machines>> {
        self.chosen.lock().unwrap_or_else(PoisonError::into_inner).clone()?.1
    }

    pub fn driver(&self) -> Arc<dyn Driver> {
        match self.machines() {
            Some(machines) => machines,
            None => Arc::new(self.local_driver()),
        }
    }

    /// Fails if a configured machine cannot be reached.
    pub fn require_all_machines(&self) -> Result<(), CommandError> {
        self.machines().map_or(Ok(()), |machines| block_on(async { Ok(machines.require_all().await?) }))
    }

    /// Chooses the cluster of `--cluster`, or the only one. One on this machine needs root.
    pub fn require_access(&self) -> Result<(), CommandError> {
        let is_chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner).is_some();
        match self.cluster_name() {
            Ok(name) if !is_chosen => self.choose(&name, None)?,
            // The clusters in another user's state directory all have machines.
            Err(error) if !is_chosen && !is_root() && !self.dirs.clusters().is_empty() => return Err(error),
            Ok(_) | Err(_) => {}
        }
        if self.machines().is_some() { Ok(()) } else { require_root() }
    }

    /// Chooses a cluster, perhaps with a new configuration. If it has machines, updates this machine's assets from them.
    pub fn choose(&self, cluster: &str, config: Option<&Config>) -> Result<(), CommandError> {
        self.choose_with(cluster, config, false)
    }

    /// Chooses a cluster with the configuration that it has, in place of a new one.
    pub fn choose_again(&self, cluster: &str) -> Result<(), CommandError> {
        *self.chosen.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.choose(cluster, None)
    }

    /// See [`Access::is_in_a_hurry`].
    pub fn choose_with(
        &self,
        cluster: &str,
        config: Option<&Config>,
        is_in_a_hurry: bool,
    ) -> Result<(), CommandError> {
        let mut chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner);
        let is_same = |machines: &Option<Arc<Machines>>| match (machines, config) {
            (_, None) => true,
            (None, Some(config)) => config.machines.is_empty(),
            (Some(machines), Some(_)) => machines.config() == config,
        };
        if chosen.as_ref().is_some_and(|(name, machines)| name == cluster && is_same(machines)) {
            return Ok(());
        }
        let access = Access { cluster, dirs: &self.dirs, ask_password, is_in_a_hurry };
        *chosen = Some((cluster.to_owned(), Machines::open(access, config)?.map(Arc::new)));
        Ok(())
    }

    /// Lets a program finish the command. This process stays if the program needs its connections to machines.
    pub fn hand_over(&self, mut command: Command) -> std::io::Result<ExitCode> {
        if self.machines().is_none() {
            return Err(command.exec());
        }
        Ok(command.status()?.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX).into())
    }
}

/// Starts what the machines need before they can be inspected, then runs `check`. If that fails, nothing new stays.
pub fn prepare(
    cx: &Context,
    machines: &Machines,
    cluster: &Cluster,
    check: impl FnOnce() -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let nodes = |all: &[Placement]| all.iter().map(|it| (it.number, it.nodes.clone())).collect::<Vec<_>>();
    if nodes(&place(&cluster.config.machines, &machines.placements())) != nodes(&cluster.machines) {
        return Err(CommandError::usage("the machines have other nodes than these assets say")
            .hint("render the assets again, or use `kayak up`; nothing was changed"));
    }
    let progress = Progress::new(cx.output);
    let bundle =
        || cx.build_bundle(&progress, cluster.config.kubernetes.as_deref(), &cluster.config.add_ons());
    progress.now("start the containers of the machines");
    let started = block_on(async { Ok(machines.start_containers(cluster, &bundle).await?) });
    progress.finish();
    let checked = started.and_then(|()| cx.require_all_machines()).and_then(|()| check());
    if checked.is_err() {
        block_on(async { machines.remove_unused_containers().await.map_err(CommandError::from_cause) })?;
    }
    checked
}

/// Asks as `sudo` itself would: with the program in `SUDO_ASKPASS`, or on the terminal.
fn ask_password(machine: &str) -> Result<Secret, Cause> {
    let prompt = format!("Password for sudo on `{machine}`: ");
    let Some(program) = std::env::var_os("SUDO_ASKPASS") else {
        return Ok(ask_passphrase(&prompt)
            .map_err(|_| "sudo needs a password: use a terminal, or set `SUDO_ASKPASS`")?);
    };
    let output = Command::new(program).arg(prompt).output();
    let output =
        output.ok().filter(|it| it.status.success()).ok_or("the program in `SUDO_ASKPASS` failed")?;
    Ok(Secret::new(String::from_utf8(output.stdout)?.lines().next().unwrap_or_default().to_owned()))
}
