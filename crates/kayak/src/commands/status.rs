use std::process::ExitCode;

use camino::Utf8Path;
use futures::StreamExt as _;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::health::diagnose::fixes;
use kayak_engine::health::status::{self, Report};
use kayak_engine::host::dirs::STATE;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::status::{details, metrics, overview};
use crate::output::{self, Output, Screen};

/// Show the health of the cluster: problems, nodes, etcd, disks and Services
///
/// `--verbose` adds etcd's members, load balancers, components, certificates, and every check.
///
/// Works with nodes or the API down: kayak asks each node and its container runtime directly, with a timeout.
/// Unknown values are shown as `?` (null in JSON), with the reason. Exits with 0 if the cluster is healthy, else with 1.
/// If there is no such cluster, exits with 2, and `cluster` is null in JSON.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak status --watch
  kayak status --output json | jq '.checks[] | select(.holds | not)'")]
pub struct StatusArgs {
    /// Update the status on every change until Ctrl-C; without a terminal, print only the lines that changed, and
    /// with `--output json` one document per line
    #[arg(long)]
    watch: bool,

    /// Print health and last backup for Prometheus, as its textfile collector reads them; exits with 0
    #[arg(long, conflicts_with = "watch")]
    metrics: bool,
}

type Lines = fn(&Report) -> Vec<String>;

pub fn run(cx: &Context, args: &StatusArgs, is_verbose: bool) -> Result<ExitCode, CommandError> {
    let lines: Lines = if is_verbose { details } else { overview };
    let exists =
        cx.dirs.clusters().iter().any(|name| cx.cluster.as_ref().is_none_or(|chosen| chosen == name));
    // Only root sees whether this machine has a cluster there.
    if exists || Utf8Path::new(STATE).exists() {
        cx.require_access()?;
    }
    if !exists && cx.output == Output::Json {
        output::json(&serde_json::json!({ "cluster": null, "healthy": false, "well": false }))?;
    }
    let name = cx.cluster_name()?;
    block_on(async {
        let cluster = cx.open(&name).await?;
        if args.metrics {
            output::all(&metrics(&status::report(&cluster).await?));
            return Ok(ExitCode::SUCCESS);
        }
        if args.watch { Box::pin(watch(cx, &cluster, lines)).await } else { once(cx, &cluster, lines).await }
    })
}

async fn once(cx: &Context, cluster: &ClusterHandle, lines: Lines) -> Result<ExitCode, CommandError> {
    let report = status::report(cluster).await?;
    match cx.output {
        Output::Json => output::json(&report)?,
        Output::Text => {
            output::all(&lines(&report));
            if cluster.assets.cluster.joined.is_none() && !fixes(&report).is_empty() {
                output::hint("`kayak recover` runs the commands that fix it");
            }
        }
    }
    Ok(exit_code(&report))
}

async fn watch(cx: &Context, cluster: &ClusterHandle, lines: Lines) -> Result<ExitCode, CommandError> {
    let mut reports = std::pin::pin!(status::watch(cluster)?);
    let mut screen = Screen::default();
    let mut code = ExitCode::SUCCESS;
    while let Some(report) = reports.next().await {
        match cx.output {
            Output::Json => output::json(&report)?,
            Output::Text => screen.show(lines(&report), &lines(&report.settled())),
        }
        code = exit_code(&report);
    }
    Ok(code)
}

fn exit_code(report: &Report) -> ExitCode {
    if report.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
