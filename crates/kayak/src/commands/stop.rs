use std::process::ExitCode;

use futures::future::try_join_all;
use kayak_core::plan::ContainerState;
use kayak_engine::driver::{NodeId, reachable_nodes};
use serde_json::json;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::report::{self, Output, Progress};

pub fn run(cx: &Context) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    let _lock = cx.lock(&name)?;
    let progress = Progress::new(cx.output);
    let stopped = block_on(stop(cx, &name))?;
    progress.finish();
    cx.require_all_machines().map_err(|error| error.hint("the nodes of the other machines are stopped"))?;
    match cx.output {
        Output::Json => report::json(&json!({ "cluster": name, "stopped": stopped }))?,
        Output::Text if stopped.is_empty() => report::note(&format!("cluster `{name}` was stopped already")),
        Output::Text => {
            report::note(&format!("cluster `{name}` is stopped"));
            report::hint("bring it back with `kayak resume`");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Stops all nodes, and returns those that ran.
pub(super) async fn stop(cx: &Context, cluster: &str) -> Result<Vec<String>, CommandError> {
    let driver = cx.driver();
    let stop = async |(node, state): (NodeId, _)| {
        // An interrupted start leaves remains of a node that does not run.
        driver.stop(&node).await?;
        Ok::<_, CommandError>((state == ContainerState::Running).then_some(node.name))
    };
    let stopped =
        try_join_all(reachable_nodes(driver.as_ref(), cluster).await?.into_iter().map(stop)).await?;
    driver.release(cluster).await?;
    Ok(stopped.into_iter().flatten().collect())
}
