use std::process::ExitCode;

use kayak_core::health::preflight::Severity;

use crate::args::ConfigArgs;
use crate::context::preflight::{inspect, text};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};

/// Check whether a cluster can run on this machine; changes nothing
///
/// Lists errors, which `kayak up` refuses, warnings, and facts that could not be determined.
///
/// Exit codes: 0 without errors, 1 with errors, 2 if the command line or the configuration is invalid.
#[derive(clap::Args)]
pub struct PreflightArgs {
    #[command(flatten)]
    config: ConfigArgs,
}

pub fn run(cx: &Context, args: &PreflightArgs) -> Result<ExitCode, CommandError> {
    let found = inspect(cx, &block_on(async { args.config.load(cx).await?.resolve(cx).await })?)?;
    match cx.output {
        Output::Json => output::json(&found)?,
        Output::Text if found.is_empty() => output::note("no problems found"),
        Output::Text => found.iter().for_each(|finding| output::data(&text(finding))),
    }
    let bad = found.iter().any(|finding| finding.severity == Severity::Error);
    Ok(if bad { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
