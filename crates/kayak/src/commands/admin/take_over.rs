use std::process::ExitCode;

use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::plan::Named;
use kayak_core::render::assets::Content;
use kayak_core::render::invitation;
use kayak_engine::api;
use kayak_engine::cluster::{ClusterHandle, members};
use kayak_engine::driver::{FileContent, NodeFile};
use kayak_engine::reconcile::remote;
use kayak_engine::store::asset_dir;

use crate::args::RunArgs;
use crate::context::configuration::Configuration;
use crate::context::joined::JoinedController;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Progress};
use crate::session::{Session, confirm, running_cluster};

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
        require_majority(&handle).await?;
        remove_first_machine(cx, &handle, args).await?;
        convert(cx, &handle).await
    })?;
    let configuration = Configuration::parse(cx, cluster.source, "the cluster's configuration")?;
    session.apply(&configuration, Named::default(), None)
}

async fn require_majority(cluster: &ClusterHandle) -> Result<(), CommandError> {
    let Err(reason) = cluster.readyz().await else { return Ok(()) };
    let others = members::joined(cluster).await?;
    let others = others.into_keys().collect::<Vec<_>>().join(",");
    Err(CommandError::failed(format!("the API does not answer: {reason}"))
        .hint("start the other controllers that are left")
        .hint(format!("if all of them are lost, `kayak recover --lost {others}` takes over with this one's data; nothing was changed")))
}

/// Removes the controllers that manage the cluster so far. With `machines`, there may be several.
async fn remove_first_machine(
    cx: &Context,
    cluster: &ClusterHandle,
    args: &TakeOverArgs,
) -> Result<(), CommandError> {
    let nodes = remote::managers(cluster).await?;
    for node in &nodes {
        if remote::is_alive(cluster.client(), node).await? {
            return Err(CommandError::usage(format!("the cluster is managed on the machine of `{node}`, which is alive"))
                .hint("to retire that machine, run `kayak stop` there, and this command a minute later; nothing was changed"));
        }
    }
    // Configured workers of `machines`: the cluster would reject them from now on.
    let joined = remote::recorded(cluster).await?;
    let mut others = remote::nodes(cluster.client(), &cluster.assets.cluster).await?;
    others.retain(|node| !joined.contains_key(node) && !nodes.contains(node));
    if !others.is_empty() {
        return Err(CommandError::usage(format!("only the lost machines can manage {}", others.join(", ")))
            .hint("remove them with `kayak node remove`, and let their machines join later; nothing was changed"));
    }
    confirm(
        args.yes || nodes.is_empty(),
        &format!("Remove {} from the cluster for good?", nodes.join(", ")),
    )?;
    let progress = Progress::new(cx.output);
    for node in &nodes {
        remote::remove(cluster, node, args.run.timeout(), &|event| progress.event(&event)).await?;
        output::note(&format!(
            "node `{node}` is removed; its disk has the cluster's keys, so keep or erase it"
        ));
    }
    progress.finish();
    Ok(())
}

/// Makes the node a configured one.
async fn convert(cx: &Context, cluster: &ClusterHandle) -> Result<(), CommandError> {
    // First, so that no other machine takes the cluster over meanwhile.
    for object in cluster.objects()?.iter().filter(|object| object.id() == invitation::invitation_id()) {
        api::force_apply(cluster.client(), object).await?;
    }
    // As long as the agent counts as joined, it undoes changes of the node's other files.
    for node in &cluster.assets.cluster.nodes {
        if let Some(Content::File(config)) = cluster.assets.node_files(&node.name).get(NODE_CONFIG) {
            let file = NodeFile { path: NODE_CONFIG.into(), content: FileContent::private(config.clone()) };
            cluster.driver.put(&cluster.node_id(&node.name), &[file]).await?;
        }
    }
    Ok(asset_dir::write(&cx.dirs.assets(cluster.assets.cluster.name()), &cluster.assets)?)
}
