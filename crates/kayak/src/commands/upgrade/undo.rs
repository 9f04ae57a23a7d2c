use std::collections::BTreeMap;
use std::process::{Command, ExitCode};

use kayak_bundle::{Bundle, Options};
use kayak_core::base::names::ETCD;
use kayak_core::operations::upgrade::undo_obstacle;
use kayak_engine::operations::upgrade::observe;
use kayak_engine::store::asset_dir;

use super::previous::Previous;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::{confirm, require_own};

/// Return to the version before the last `kayak upgrade`
///
/// Runs the former kayak with the configuration of that time. The cluster's data stay. `kayak upgrade plan` says in advance
/// which step is the last that can be undone.
#[derive(clap::Args)]
pub struct UndoArgs {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

pub fn run(cx: &Context, args: &UndoArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    require_own(cx, &name)?;
    let previous = Previous::of(cx, &name);
    let Some(format) = previous.format() else {
        return Err(CommandError::usage(format!("there is no upgrade of cluster `{name}` to undo"))
            .hint("kayak keeps the version before the last `kayak upgrade`; nothing was changed"));
    };
    let before = asset_dir::read(&previous.assets())?.cluster;
    // An interrupted run may have left the only node stopped.
    let mut versions = match cx.require_running(&name) {
        Ok(()) => block_on(async { Ok(observe(&cx.open(&name).await?).await?.versions) })?,
        Err(_) => BTreeMap::new(),
    };
    if let Some(reason) = undo_obstacle(&before, format, &versions.remove(ETCD).unwrap_or_default()) {
        return Err(CommandError::usage(format!("the upgrade cannot be undone: {reason}")).hint(format!(
            "to return to the data of that time: `{} recover --etcd-data {} --assets {}`; nothing was changed",
            previous.program(),
            previous.snapshot(),
            previous.assets()
        )));
    }
    let version = &before.images.kubernetes_version;
    confirm(args.yes, &format!("Return to Kubernetes {version}, and to the settings before the upgrade?"))?;
    // Kayaks that do not keep the bundle before theirs would build it again.
    Bundle::complete(&Options::in_cache(&cx.dirs.cache).bundle, &before.images.tags())?;
    let kayak = previous.restore_program()?;
    let mut command = Command::new(&kayak);
    command
        .args(["--cluster", &name, "--output", cx.output_name(), "start", "--assets"])
        .arg(previous.assets());
    // A run that begins without an API does not see the machines that joined.
    if !command.status()?.success() || (before.config.join && !command.status()?.success()) {
        return Err(CommandError::failed("the former kayak did not finish")
            .hint("run `kayak upgrade undo` again to continue, or `kayak upgrade` to go forward again"));
    }
    previous.remove()?;
    if cx.output == Output::Text {
        output::note(&format!("the cluster has Kubernetes {version} again"));
        output::hint(&format!(
            "this kayak would upgrade it again; install the cluster's own: `install {kayak} /usr/local/bin/`"
        ));
    }
    Ok(ExitCode::SUCCESS)
}
