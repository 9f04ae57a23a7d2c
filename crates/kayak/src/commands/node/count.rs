//! Adds and removes nodes by changing their numbers in the configuration.

use std::process::ExitCode;

use clap::Args;
use kayak_core::config::Counts;
use kayak_core::plan::Named;

use super::remote;
use crate::args::{ConfigArgs, RunArgs};
use crate::context::configuration::Configuration;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output;
use crate::session::{apply, confirm, require_keys, require_own};

#[derive(Args)]
pub struct AddArgs {
    /// Add controllers instead of workers
    #[arg(long)]
    controller: bool,

    /// How many
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,

    #[command(flatten)]
    run: RunArgs,
}

#[derive(Args)]
#[command(after_help = "Example: kayak node remove worker-2 --yes")]
pub struct RemoveArgs {
    /// The nodes; of this machine's nodes with one role, those with the highest numbers
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,

    /// Do not ask
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    run: RunArgs,
}

pub fn add(cx: &Context, args: &AddArgs) -> Result<ExitCode, CommandError> {
    let configuration = load(cx, Counts::default())?;
    if configuration.lists_machines() {
        return Err(CommandError::usage("kayak does not know which machine is to get the nodes")
            .hint("raise its `controllers` or `workers` with `kayak config edit`; nothing was changed"));
    }
    let config = configuration.config;
    let more = |count: u32| Some(count.saturating_add(args.count));
    let counts = if args.controller {
        Counts { controllers: more(config.controllers), workers: None }
    } else {
        Counts { controllers: None, workers: more(config.workers) }
    };
    let code = apply(cx, &load(cx, counts)?, Named::default(), None, &args.run)?;
    report_counts(counts);
    Ok(code)
}

pub fn remove(cx: &Context, args: &RemoveArgs) -> Result<ExitCode, CommandError> {
    let name = cx.cluster_name()?;
    require_keys(cx, &name)?;
    let existing = nodes(cx, &name)?;
    let list = args.nodes.join(", ");
    let (joined, own) = remote::partition(cx, &name, &args.nodes, &existing)?;
    if !joined.is_empty() {
        if !own.is_empty() {
            let (joined, own) = (joined.join(", "), own.join(", "));
            return Err(CommandError::usage(format!(
                "{joined} joined from another machine, and {own} did not"
            ))
            .hint("remove them with one command each; nothing was changed"));
        }
        confirm(args.yes, &format!("Remove {list} from the cluster?"))?;
        remote::remove(cx, &name, &joined, args.run.timeout())?;
        return Ok(ExitCode::SUCCESS);
    }
    require_own(cx, &name)?;
    let counts = counts_without(cx, &args.nodes)?;
    if let Some(unknown) = args.nodes.iter().find(|node| !existing.contains(node)) {
        let existing = existing.join(", ");
        return Err(CommandError::usage(format!("there is no node `{unknown}`, but {existing}"))
            .hint("nothing was changed"));
    }
    crate::session::volumes::print_deleted(cx, &name, |node| args.nodes.contains(node));
    confirm(args.yes, &format!("Delete {list}?"))?;
    let remove = args.nodes.iter().map(|node| format!("node/{node}")).collect();
    let code = apply(cx, &load(cx, counts)?, Named { remove, ..Named::default() }, None, &args.run)?;
    let left: Vec<_> = nodes(cx, &name)?.into_iter().filter(|node| args.nodes.contains(node)).collect();
    if !left.is_empty() {
        return Err(CommandError::failed(format!("{} still exists", left.join(", ")))
            .hint("the same command continues from here"));
    }
    report_counts(counts);
    Ok(code)
}

/// Returns the numbers of nodes that remain. Those of `machines` must have left the configuration before.
fn counts_without(cx: &Context, nodes: &[String]) -> Result<Counts, CommandError> {
    let configuration = load(cx, Counts::default())?;
    if !configuration.lists_machines() {
        let counts = Counts::without(configuration.config.controllers, configuration.config.workers, nodes);
        return counts.map_err(|reason| CommandError::usage(reason).hint("nothing was changed"));
    }
    let cluster = block_on(configuration.resolve(cx))?;
    match nodes.iter().find_map(|node| Some((node, cluster.machine_of(node)?))) {
        None => Ok(Counts::default()),
        Some((node, machine)) => Err(CommandError::usage(format!("`{node}` is a configured node of `{}`", machine.name))
            .hint("lower that machine's number of nodes with `kayak config edit`, or remove the machine; nothing was changed")),
    }
}

/// Loads the cluster's configuration, with other numbers of nodes.
fn load(cx: &Context, counts: Counts) -> Result<Configuration, CommandError> {
    let cx = Context::new(cx.output, Some(cx.cluster_name()?));
    block_on(ConfigArgs::with_counts(counts).load(&cx))
}

fn nodes(cx: &Context, cluster: &str) -> Result<Vec<String>, CommandError> {
    let driver = cx.driver();
    block_on(async { Ok(driver.nodes(cluster).await?) })
}

/// Reminds users who keep the configuration in a file.
fn report_counts(counts: Counts) {
    for (field, count) in [("controllers", counts.controllers), ("workers", counts.workers)] {
        if let Some(count) = count {
            output::note(&format!(
                "the configuration now has `{field}: {count}`; change it in your own file, too"
            ));
        }
    }
}
