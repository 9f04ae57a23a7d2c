//! Removes nodes of other machines from the cluster.

use std::time::Duration;

use kayak_engine::api;
use kayak_engine::reconcile::remote::{self, Removed};
use kayak_engine::store::asset_dir;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};

/// Splits the named nodes into those of other machines and those of this one.
pub fn partition(
    cx: &Context,
    cluster: &str,
    named: &[String],
    own: &[String],
) -> Result<(Vec<String>, Vec<String>), CommandError> {
    let assets = asset_dir::read(&cx.admin_assets(cluster)?)?;
    if !assets.cluster.config.join || named.iter().all(|node| own.contains(node)) {
        return Ok((Vec::new(), named.to_vec()));
    }
    cx.require_running(cluster)?;
    let joined = block_on(async {
        let client = api::client(&assets.kubeconfig()).await?;
        Ok(remote::nodes(&client, &assets.cluster).await?)
    })?;
    Ok(named.iter().cloned().partition(|node| joined.contains(node)))
}

pub fn remove(cx: &Context, name: &str, nodes: &[String], timeout: Duration) -> Result<(), CommandError> {
    let _lock = cx.lock(name)?;
    let progress = Progress::new(cx.output);
    let removed = block_on(async {
        let cluster = cx.open_as_admin(name).await?;
        // Its machine would not stop being a controller, and no other one would manage the cluster.
        if let Some(first) = remote::managers(&cluster).await?.into_iter().find(|first| nodes.contains(first))
        {
            return Err(CommandError::usage(format!("the cluster is managed on the machine of `{first}`"))
                .hint("`kayak admin take-over` removes it, and lets this machine manage the cluster; nothing was changed"));
        }
        let report = |event| progress.event(&event);
        let mut removed = Vec::new();
        for node in nodes {
            removed.push(remote::remove(&cluster, node, timeout, &report).await?);
        }
        Ok(removed)
    })?;
    progress.finish();
    match cx.output {
        Output::Json => output::json(&removed)?,
        Output::Text => removed.iter().for_each(print),
    }
    Ok(())
}

fn print(removed: &Removed) {
    let Removed { node, lived, controlled, revoked_token } = removed;
    output::note(&format!("node `{node}` is removed, and the cluster no longer accepts its certificate"));
    if let Some(token) = revoked_token {
        output::note(&format!(
            "token `{token}`, with which it had joined, is revoked: no machine can join with it any more"
        ));
    }
    if *lived {
        output::hint("on that machine, `kayak down` removes the rest");
    }
    if *controlled {
        output::hint(
            "it was a controller, so its disk has the cluster's keys, and these cannot be revoked: keep or erase it",
        );
    }
}
