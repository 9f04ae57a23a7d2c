use std::process::ExitCode;

use camino::Utf8PathBuf;

use crate::args::{ConfigArgs, NamedArgs};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::session::plan::{self, PlanFile};

/// Show what `up` would do, and change nothing
///
/// The plan follows from the cluster as it is: if nothing has to be done, it is empty.
#[derive(clap::Args)]
pub struct PlanArgs {
    #[command(flatten)]
    config: ConfigArgs,

    #[command(flatten)]
    named: NamedArgs,

    /// Show how objects and files would change
    #[arg(short, long)]
    diff: bool,

    /// Exit with 3 instead of 0 if there is something to do
    #[arg(long)]
    detailed_exitcode: bool,

    /// Write the plan to a file for `up --plan FILE`
    #[arg(short = 'o', long, value_name = "FILE")]
    out: Option<Utf8PathBuf>,
}

pub fn run(cx: &Context, args: &PlanArgs) -> Result<ExitCode, CommandError> {
    let named = args.named.named();
    block_on(async {
        let configuration = args.config.load(cx).await?;
        let decision = plan::show(cx, &configuration, &named, args.diff).await?;
        let code = if args.detailed_exitcode && !decision.plan.is_empty() { 3 } else { 0 };
        if let Some(path) = &args.out {
            PlanFile::new(configuration, named, decision).write(path)?;
        }
        Ok(code.into())
    })
}
