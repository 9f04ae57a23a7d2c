use std::process::ExitCode;
use std::time::Duration;

use kayak_engine::reconcile::drain::drain;
use kayak_engine::reconcile::remote;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};

pub fn run(cx: &Context, node: &str, timeout: u64) -> Result<ExitCode, CommandError> {
    let name = cx.cluster_name()?;
    let _lock = cx.lock(&name)?;
    cx.require_running(&name)?;
    let progress = Progress::new(cx.output);
    block_on(async {
        let cluster = cx.open_as_admin(&name).await?;
        let mut nodes = cluster.driver.nodes(&name).await?;
        if !nodes.iter().any(|name| name == node) {
            nodes = remote::nodes(cluster.client(), &cluster.assets.cluster).await?;
        }
        if !nodes.iter().any(|name| name == node) {
            return Err(CommandError::usage(format!("there is no node `{node}`")).hint("nothing was changed"));
        }
        let report = |event| progress.event(&event);
        Ok(drain(&cluster, node, Duration::from_secs(timeout), &report).await?)
    })?;
    progress.finish();
    if cx.output == Output::Text {
        output::note(&format!("node `{node}` is drained: only pods that run on every node are left"));
        output::hint(&format!("`kayak kubectl uncordon {node}` lets it run pods again"));
    }
    Ok(ExitCode::SUCCESS)
}
