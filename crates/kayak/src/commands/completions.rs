use std::process::ExitCode;

use clap_complete::Shell;

use crate::commands::help;
use crate::output;

/// Print a completion script for a shell
#[derive(clap::Args)]
#[command(after_help = "Example: kayak completions bash > /etc/bash_completion.d/kayak")]
pub struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

pub fn run(args: &CompletionsArgs) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut help::command(), "kayak", &mut script);
    output::data(&String::from_utf8_lossy(&script));
    ExitCode::SUCCESS
}
