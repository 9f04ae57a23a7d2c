use std::process::ExitCode;

use clap::Args;
use kayak_core::node::shutdown::StopMode;
use kayak_core::plan::Named;
use kayak_engine::operations::reboot::Series;
use kayak_engine::store::asset_dir;

use crate::args::{RunArgs, StopArgs};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::Session;

#[derive(Args)]
#[command(after_help = "Examples:
  kayak node reboot worker-0
  kayak node reboot --all
  kayak node reboot --now worker-0    # without a drain
  kayak node reboot                   # continue an interrupted run")]
pub struct RebootArgs {
    /// The nodes, in this order
    #[arg(value_name = "NODE", conflicts_with = "all")]
    nodes: Vec<String>,

    /// All nodes, workers first; continues an interrupted run
    #[arg(long)]
    all: bool,

    #[command(flatten)]
    stop: StopArgs,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &RebootArgs) -> Result<ExitCode, CommandError> {
    let name = cx.cluster_name()?;
    let (cluster, mode) = (asset_dir::read(&cx.dirs.assets(&name))?.cluster, args.stop.mode());
    let session = Session::begin(cx, &cluster, &args.run)?.with_stop_mode(mode);
    let file = &cx.dirs.cluster(&name).join("reboot.json");
    let series = Series { file, nodes: &args.nodes, all: args.all, drains: mode == StopMode::Graceful };
    let reconcile = async |named: Named| {
        if let Some(reboot) = &named.reboot {
            output::note(&format!("restarting node `{}`", reboot.node));
        }
        session.reconcile_kept(&name, &named).await
    };
    let is_done = block_on(async { series.run(&cx.open(&name).await?, reconcile).await })?;
    if is_done && cx.output == Output::Text {
        output::note("done: the cluster is healthy");
    }
    Ok(ExitCode::SUCCESS)
}
