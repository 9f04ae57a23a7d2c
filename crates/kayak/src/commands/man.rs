use std::process::ExitCode;

use camino::Utf8PathBuf;
use clap_mangen::Man;

use crate::commands::help;
use crate::error::CommandError;
use crate::output;

/// Print the manual page, or write the pages of all commands to a directory
#[derive(clap::Args)]
#[command(after_help = "Example: kayak man /usr/local/share/man/man1")]
pub struct ManArgs {
    /// An existing directory
    #[arg(value_name = "DIR")]
    directory: Option<Utf8PathBuf>,
}

pub fn run(args: &ManArgs) -> Result<ExitCode, CommandError> {
    if let Some(directory) = &args.directory {
        clap_mangen::generate_to(help::command(), directory)
            .map_err(|error| CommandError::failed(format!("failed to write to `{directory}`: {error}")))?;
    } else {
        let mut page = Vec::new();
        Man::new(help::command()).render(&mut page)?;
        output::data(&String::from_utf8_lossy(&page));
    }
    Ok(ExitCode::SUCCESS)
}
