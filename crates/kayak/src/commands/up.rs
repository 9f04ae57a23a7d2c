use std::process::ExitCode;

use camino::Utf8PathBuf;

use crate::args::{ConfigArgs, NamedArgs, RunArgs};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::session::plan::PlanFile;
use crate::session::{apply, confirm};

/// Bring the cluster up; running it again changes nothing
///
/// Edits with kubectl are kept and listed.
#[derive(clap::Args)]
pub struct UpArgs {
    #[command(flatten)]
    config: ConfigArgs,

    #[command(flatten)]
    named: NamedArgs,

    /// Do what `plan -o FILE` planned; refused if anything has changed since
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "controllers", "workers", "revert", "remove"])]
    plan: Option<Utf8PathBuf>,

    /// Do not ask before removing what `--remove` names
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &UpArgs) -> Result<ExitCode, CommandError> {
    let recorded = args.plan.as_deref().map(PlanFile::read).transpose()?;
    let (configuration, named) = match &recorded {
        Some(plan) => (plan.configuration(cx)?, plan.named.clone()),
        None => (block_on(args.config.load(cx))?, args.named.named()),
    };
    cx.choose(&configuration.config.name, Some(&configuration.config))?;
    cx.require_access()?;
    let list = named.remove.iter().cloned().collect::<Vec<_>>().join(", ");
    if !list.is_empty() {
        let is_removed = |node: &String| {
            named.remove.iter().any(|name| name.eq_ignore_ascii_case(&format!("node/{node}")))
        };
        crate::session::volumes::print_deleted(cx, &configuration.config.name, is_removed);
    }
    confirm(args.yes || list.is_empty(), &format!("Delete {list}?"))?;
    apply(cx, &configuration, named, recorded.as_ref().map(|plan| &plan.decision), &args.run)
}
