use std::process::ExitCode;

use kayak_core::plan::Named;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::operations::take_over::{lost_managers, take_over};
use kayak_engine::store::asset_dir;

use crate::args::RunArgs;
use crate::context::configuration::Configuration;
use crate::context::joined::JoinedController;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Progress};
use crate::session::{Session, confirm, execute, running_cluster};

/// Manage the cluster on this machine, which joined as a controller, because its first machine is lost
///
/// The first machine's node is removed. This machine keeps its node and its own settings, and gets the cluster's configuration:
/// `kayak config show` prints it. If the command is interrupted, run it again.
#[derive(clap::Args)]
pub struct TakeOverArgs {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &TakeOverArgs) -> Result<ExitCode, CommandError> {
    let name = running_cluster(cx)?;
    let assets = match JoinedController::find(cx, &name)? {
        Some(controller) => controller.assets_for_takeover(cx)?.1,
        None => asset_dir::read(&cx.dirs.assets(&name))?,
    };
    let cluster = assets.cluster.clone();
    if !cluster.config.join || !cluster.machines.is_empty() {
        return Err(CommandError::usage(format!("this machine manages cluster `{name}` already")));
    }
    let session = Session::begin(cx, &cluster, &args.run)?;
    let progress = Progress::new(cx.output);
    cx.bundle_for(&progress, &cluster.config)?;
    progress.finish();
    block_on(async {
        let handle = ClusterHandle::new(assets, cx.driver()).await?;
        let lost = lost_managers(&handle).await?;
        confirm(
            args.yes || lost.is_empty(),
            &format!("Remove {} from the cluster for good?", lost.join(", ")),
        )?;
        execute(cx, &handle, &args.run, async |it| take_over(it, &lost).await).await?;
        for node in lost {
            output::note(&format!(
                "node `{node}` is removed; its disk has the cluster's keys, so keep or erase it"
            ));
        }
        Ok(())
    })?;
    let configuration = Configuration::parse(cx, cluster.source, "the cluster's configuration")?;
    session.apply(&configuration, Named::default(), None)
}
