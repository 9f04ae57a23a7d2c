use std::process::ExitCode;

use crate::context::kubectl::{self, KubectlError};
use crate::context::{Context, disks};
use crate::error::CommandError;
use crate::output;

/// Run the bundle's kubectl as the cluster's administrator
#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct KubectlArgs {
    /// The arguments of kubectl
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENT")]
    arguments: Vec<String>,
}

pub fn run(cx: &Context, args: &KubectlArgs) -> Result<ExitCode, CommandError> {
    if let Ok(name) = cx.cluster_name() {
        cx.choose_with(&name, None, true)?;
    }
    cx.require_access()?;
    let name = cx.cluster_name()?;
    // Asking all machines would take as long as the slowest one.
    if cx.machines().is_none_or(|machines| !machines.has_open_connection()) {
        cx.require_running(&name)?;
    }
    // kubectl replaces this process, and only says that the API does not answer. Other machines would be too slow to ask.
    if cx.machines().is_none() {
        for full in disks::full(cx) {
            output::note(&format!("warning: {full}"));
        }
    }
    Ok(cx.hand_over(kubectl::command(cx, &name, &args.arguments)?).map_err(KubectlError::Run)?)
}
