//! kayak as a CNI plugin, which the runtime starts without arguments.

use std::process::ExitCode;

use kayak_agent::entry::cni;

use crate::context::block_on;
use crate::error::CommandError;
use crate::output;

pub fn is_requested() -> bool {
    std::env::args_os().len() == 1 && std::env::var_os(cni::COMMAND).is_some()
}

pub fn run() -> Result<ExitCode, CommandError> {
    let input = std::io::read_to_string(std::io::stdin())?;
    let result =
        block_on(async { Ok(cni::run(|name| std::env::var(name).unwrap_or_default(), &input).await) })?;
    if let Ok(Some(answer)) | Err(answer) = &result {
        output::json(answer)?;
    }
    Ok(if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
