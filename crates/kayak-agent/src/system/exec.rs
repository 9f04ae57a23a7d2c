//! Replaces this process by another program.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    #[error("there is no command to run")]
    NoCommand,
    #[error("failed to run `{program}`")]
    Run {
        program: String,
        #[source]
        source: io::Error,
    },
}

/// Returns only if that fails.
pub(crate) fn exec(command: &[String]) -> ExecError {
    let Some((program, arguments)) = command.split_first() else {
        return ExecError::NoCommand;
    };
    let source = Command::new(program).args(arguments).exec();
    ExecError::Run { program: program.clone(), source }
}
