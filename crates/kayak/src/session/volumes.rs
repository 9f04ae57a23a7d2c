//! Tells the user about volumes that a command deletes.

use kayak_engine::cluster::volumes;
use kayak_engine::driver::{Driver, NodeId, WrittenPath};
use kayak_engine::host::size_on_disk;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output;
use crate::output::status::megabytes;

/// Prints the volumes of the chosen nodes, and what else was written into them. Damaged nodes can be removed too, so an error is
/// only printed.
pub fn print_deleted(cx: &Context, cluster: &str, is_chosen: impl Fn(&String) -> bool) {
    if cx.machines().is_some() {
        output::note("this deletes all volumes on these nodes");
    }
    let listed = block_on(async {
        let driver = cx.driver();
        for node in driver.nodes(cluster).await?.into_iter().filter(is_chosen) {
            let node = NodeId::new(cluster, node);
            if let Err(error) = print_node(driver.as_ref(), &node).await {
                output::note(&format!(
                    "this deletes all data of `{}`, which cannot be listed: {}",
                    node.name,
                    error.line()
                ));
            }
        }
        Ok::<_, CommandError>(())
    });
    if let Err(error) = listed {
        output::note(&format!("this deletes all volumes, which cannot be listed: {}", error.line()));
    }
}

async fn print_node(driver: &dyn Driver, node: &NodeId) -> Result<(), CommandError> {
    if let Some(directory) = driver.spec(node).await?.and_then(|spec| volumes::directory(driver, &spec)) {
        for (index, name) in volumes::names(&directory)?.iter().enumerate() {
            if index == 0 {
                output::note(&format!("this deletes the volumes of `{}` in {directory}:", node.name));
            }
            let claim = name.strip_prefix("pvc-").and_then(|it| it.split_once('_'));
            let claim = claim.map_or_else(|| name.clone(), |(_, claim)| claim.replace('_', "/"));
            output::note(&format!("  {claim} ({})", megabytes(size_on_disk(&directory.join(name))?)));
        }
    }
    for (index, WrittenPath { path, bytes }) in driver.written(node).await?.into_iter().enumerate() {
        if index == 0 {
            output::note(&format!("this deletes what pods and installers wrote into `{}`:", node.name));
        }
        // Pods choose the names, which may contain control characters.
        output::note(&format!("  {} ({})", path.as_str().escape_debug(), megabytes(bytes)));
    }
    Ok(())
}
