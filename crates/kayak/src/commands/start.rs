use std::process::ExitCode;

use camino::Utf8PathBuf;
use kayak_core::plan::Named;

use crate::args::RunArgs;
use crate::context::Context;
use crate::error::CommandError;
use crate::session::bring_up_kept;

/// Bring a cluster up from an asset directory, hand edits included
#[derive(clap::Args)]
pub struct StartArgs {
    /// The directory that `kayak render` wrote
    #[arg(long, value_name = "DIR")]
    assets: Utf8PathBuf,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &StartArgs) -> Result<ExitCode, CommandError> {
    bring_up_kept(cx, &args.assets, &Named::default(), &args.run)
}
