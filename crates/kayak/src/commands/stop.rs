use std::process::ExitCode;

use kayak_core::node::shutdown::StopMode;
use kayak_core::plan::ContainerState;
use kayak_engine::driver::reachable_nodes;
use kayak_engine::reconcile::shutdown;
use serde_json::json;

use crate::args::StopArgs;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};

pub fn run(cx: &Context, args: &StopArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    let _lock = cx.lock(&name)?;
    let stopped = block_on(stop(cx, &name, args.mode()))?;
    cx.require_all_machines().map_err(|error| error.hint("the nodes of the other machines are stopped"))?;
    match cx.output {
        Output::Json => output::json(&json!({ "cluster": name, "stopped": stopped }))?,
        Output::Text if stopped.is_empty() => output::note(&format!("cluster `{name}` was stopped already")),
        Output::Text => {
            output::note(&format!("cluster `{name}` is stopped"));
            output::hint("bring it back with `kayak resume`");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Stops all nodes, and returns those that ran.
pub(super) async fn stop(cx: &Context, cluster: &str, mode: StopMode) -> Result<Vec<String>, CommandError> {
    let (driver, progress) = (cx.driver(), Progress::new(cx.output));
    let nodes = reachable_nodes(driver.as_ref(), cluster).await?;
    // An interrupted start leaves remains of a node that does not run.
    let all: Vec<_> = nodes.iter().map(|(node, _)| node.clone()).collect();
    shutdown::stop(driver.as_ref(), &all, mode, &|event| progress.event(&event)).await?;
    driver.release(cluster).await?;
    progress.finish();
    let ran = nodes.into_iter().filter(|(_, state)| *state == ContainerState::Running);
    Ok(ran.map(|(node, _)| node.name).collect())
}
