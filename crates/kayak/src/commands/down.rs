use std::process::ExitCode;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::ACTING_FILE;
use kayak_core::node::shutdown::StopMode;
use kayak_core::plan::{ContainerState, Fact};
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::driver::{Comparison, Leftover, NodeId};
use kayak_engine::host::is_root;
use kayak_engine::reconcile::{remote, shutdown};
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::args::{ConfigArgs, StopArgs};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::host::boot::remove_units;
use crate::output::{self, Output, Progress};
use crate::session::confirm;

/// Remove the cluster and everything it created on this machine
///
/// Pods end first, with their preStop hooks and grace periods.
///
/// Afterwards the machine is compared with its state before the first `kayak up`: processes, mounts, interfaces,
/// addresses, network namespaces, nftables, control groups, routes, kernel settings, and the names of files in /etc, /usr,
/// /opt, /var and /run. Leftovers of the cluster are an error. `-v` lists all other changes. The cache stays.
#[derive(clap::Args)]
pub struct DownArgs {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,

    /// With `machines`: continue without those that cannot be reached; they keep their nodes and keys
    #[arg(long)]
    skip_unreachable: bool,

    /// With `machines`: remove only what is on this machine, such as your copy of the keys, or nodes that were replaced
    #[arg(long, conflicts_with = "skip_unreachable")]
    this_machine: bool,

    /// Find the cluster's `machines` in this configuration, if this machine does not know the cluster; fail if it is not found
    ///
    /// `-` reads standard input.
    #[arg(short, long, value_name = "FILE", conflicts_with = "this_machine")]
    config: Option<Utf8PathBuf>,

    #[command(flatten)]
    stop: StopArgs,
}

pub fn run(cx: &Context, args: &DownArgs) -> Result<ExitCode, CommandError> {
    let name =
        args.config.as_deref().map_or_else(|| cx.cluster_name_or("kayak"), |config| find(cx, config))?;
    if !args.this_machine {
        cx.require_access()?;
    } else if !is_root() {
        return forget(cx, &name, args.yes);
    }
    if let Some(machines) = cx.machines() {
        // If no machine answers, the laptop's network is the more likely cause.
        if args.skip_unreachable && machines.has_open_connection() {
            machines.give_up(None);
        } else {
            let hint = "`--skip-unreachable` removes it from those that answer, `--this-machine` only your copy of its keys";
            cx.require_all_machines().map_err(|error| error.hint(hint))?;
        }
        block_on(async { Ok(machines.require_current().await?) })?;
    }
    let was_known = cx.dirs.cluster(&name).exists();
    crate::session::volumes::print_deleted(cx, &name, |_| true);
    let machines =
        cx.machines().map(|it| it.placements().into_iter().map(|machine| machine.name).collect::<Vec<_>>());
    let from = machines.as_ref().map(|names| format!(" from {}", names.join(", "))).unwrap_or_default();
    confirm(args.yes, &format!("Remove cluster `{name}`{from} with all its data, keys included?"))?;
    let _lock = cx.lock(&name)?;
    let joined = block_on(joined(cx, &name))?;
    let is_own = asset_dir::read_cluster(&cx.dirs.assets(&name))
        .is_ok_and(|kept| kept.is_some_and(|it| it.joined.is_none()));
    if machines.is_none() && !is_own && joined.as_ref().is_none_or(|(_, there)| *there != Fact::Known(false))
    {
        block_on(require_no_controller(cx, &name))?;
    }
    let progress = Progress::new(cx.output);
    if machines.is_none() {
        remove_units(&cx.dirs, &name)?;
    }
    let found = block_on(teardown(cx, &name, args.stop.mode(), &progress))?;
    cx.dirs.remove_unused_cache()?;
    progress.finish();
    if cx.output == Output::Json {
        output::json(&json!({ "removed": name, "differences": found }))?;
    }
    log_others(&found);
    if !found.left.is_empty() {
        return Err(leftovers(&name, &found.left));
    }
    if cx.output == Output::Text {
        match joined {
            None if was_known => output::note(&format!("cluster `{name}` is gone")),
            None => output::note(&format!("nothing of cluster `{name}` is on this machine")),
            Some((node, Fact::Known(false))) => {
                output::note(&format!(
                    "node `{node}` is removed from this machine; its cluster had removed it before"
                ));
            }
            Some((node, Fact::Known(true) | Fact::Unknown(_))) => {
                output::note(&format!("node `{node}` is removed from this machine"));
                output::hint(&format!("remove it from its cluster, too: there, `kayak node remove {node}`"));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the name of the configured cluster, after fetching its assets from its machines if necessary. Success must mean that
/// the cluster is gone, so a cluster that may run on another machine is an error.
fn find(cx: &Context, config: &Utf8Path) -> Result<String, CommandError> {
    let is_known = |name: &str| cx.dirs.assets(name).join(CLUSTER_FILE).exists();
    if let Some(name) = cx.cluster.clone().filter(|name| is_known(name)) {
        return Ok(name);
    }
    let args = ConfigArgs { config: Some(config.into()), ..ConfigArgs::default() };
    let name = block_on(args.load(cx))?.config.name;
    if !is_known(&name) {
        cx.require_all_machines()?;
        let place = if cx.machines().is_some() { "the configured machines" } else { "this machine" };
        return Err(CommandError::usage(format!("cluster `{name}` is not on {place}"))
            .hint("run the command where the cluster was brought up; nothing was removed")
            .hint(
                "without `--config`, `kayak down` removes what an interrupted `up` has left on this machine",
            ));
    }
    // The cluster may have machines that the file no longer lists.
    cx.choose_again(&name)?;
    Ok(name)
}

async fn teardown(
    cx: &Context,
    cluster: &str,
    mode: StopMode,
    progress: &Progress,
) -> Result<Comparison, CommandError> {
    let driver = cx.driver();
    let nodes: Vec<_> =
        driver.nodes(cluster).await?.into_iter().map(|name| NodeId::new(cluster, name)).collect();
    let report = |event| progress.event(&event);
    Ok(shutdown::without_pods(driver.as_ref(), &nodes, mode, &report, driver.teardown(cluster)).await?)
}

/// Removes a user's copy of a cluster's keys and configuration. The cluster stays.
fn forget(cx: &Context, cluster: &str, yes: bool) -> Result<ExitCode, CommandError> {
    let directory = cx.dirs.cluster(&cx.cluster_name()?);
    confirm(yes, &format!("Remove your copy of the keys of cluster `{cluster}`?"))?;
    fs_err::remove_dir_all(&directory)?;
    output::result(cx.output, &json!({ "removed": cluster }), &format!("removed {directory}"))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the node with which this machine has joined another's cluster, and whether that cluster still has it.
async fn joined(cx: &Context, cluster: &str) -> Result<Option<(String, Fact<bool>)>, CommandError> {
    // Damaged assets must not prevent the removal.
    let Ok(assets) = asset_dir::read(&cx.dirs.assets(cluster)) else { return Ok(None) };
    let Some(node) = assets.cluster.nodes.first().filter(|_| assets.cluster.joined.is_some()) else {
        return Ok(None);
    };
    let node = node.name.clone();
    let there = match ClusterHandle::new(assets, cx.driver()).await {
        Ok(cluster) => remote::still_there(&cluster, &node).await,
        Err(error) => Fact::Unknown(chain(&error)),
    };
    Ok(Some((node, there)))
}

/// Refuses to remove a node that is a controller of another machine's cluster: etcd would lose a member.
async fn require_no_controller(cx: &Context, cluster: &str) -> Result<(), CommandError> {
    let driver = cx.driver();
    for name in driver.nodes(cluster).await? {
        let node = NodeId::new(cluster, name);
        let runs = driver.state(&node).await? == ContainerState::Running;
        if runs && driver.get(&node, Utf8Path::new(ACTING_FILE)).await?.is_some() {
            let name = node.name;
            return Err(CommandError::usage(format!(
                "node `{name}` is a controller of its cluster, and etcd counts on it"
            ))
            .hint(format!("remove it first, where the cluster is: `kayak node remove {name}`"))
            .hint(
                "where the cluster is gone for good, `kayak stop` and then `kayak down`; nothing was removed",
            ));
        }
    }
    Ok(())
}

fn log_others(found: &Comparison) {
    for (change, things) in [("new", &found.appeared), ("gone", &found.vanished)] {
        for thing in things {
            tracing::info!("{change} since the cluster was created, and none of its: {thing}");
        }
    }
}

fn leftovers(cluster: &str, left: &[Leftover]) -> CommandError {
    let list: Vec<_> =
        left.iter().map(|Leftover { thing, remedy }| format!("\n  {thing}: `{remedy}`")).collect();
    CommandError::failed(format!("cluster `{cluster}` was removed, but this is left of it:{}", list.concat()))
        .hint("run `kayak down` again, or remove it with the commands above")
}
