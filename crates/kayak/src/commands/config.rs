mod stored;

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::config;
use kayak_core::health::preflight::even_controllers;
use serde_json::json;

use crate::context::configuration::{Configuration, read};
use crate::context::{Context, preflight};
use crate::error::CommandError;
use crate::output;

#[derive(clap::Subcommand)]
pub enum ConfigCommand {
    /// Print a configuration with all settings, their defaults and comments
    Init {
        /// Write to this file, which must not exist
        file: Option<Utf8PathBuf>,
    },
    /// Print the JSON schema of the configuration, for editors
    Schema,
    /// List all errors in a configuration
    Validate {
        /// The file; `-` is the standard input
        #[arg(default_value = "cluster.yaml")]
        file: Utf8PathBuf,
    },
    /// Print the cluster's current configuration
    Show,
    Edit(stored::EditArgs),
    /// Compare a file with the cluster's current configuration
    Diff {
        /// The new configuration
        #[arg(default_value = "cluster.yaml")]
        file: Utf8PathBuf,
    },
}

pub fn run(cx: &Context, command: ConfigCommand) -> Result<ExitCode, CommandError> {
    match command {
        ConfigCommand::Init { file: None } => output::data(&config::annotated()),
        ConfigCommand::Init { file: Some(file) } => init(&file)?,
        ConfigCommand::Schema => output::data(&serde_json::to_string_pretty(&config::schema())?),
        ConfigCommand::Validate { file } => validate(cx, &file)?,
        ConfigCommand::Show => return stored::show(cx),
        ConfigCommand::Edit(args) => return stored::edit(cx, &args),
        ConfigCommand::Diff { file } => return stored::diff(cx, &file),
    }
    Ok(ExitCode::SUCCESS)
}

fn init(file: &Utf8Path) -> Result<(), CommandError> {
    match fs_err::File::create_new(file) {
        Ok(mut new) => new.write_all(config::annotated().as_bytes())?,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return Err(CommandError::usage(format!("`{file}` exists already")).hint("name another file"));
        }
        Err(error) => return Err(error.into()),
    }
    output::note(&format!("wrote {file}"));
    output::hint(&format!("edit it, then run `kayak up --config {file}`"));
    Ok(())
}

fn validate(cx: &Context, file: &Utf8Path) -> Result<(), CommandError> {
    let text = match file.as_str() {
        "-" => std::io::read_to_string(std::io::stdin())?,
        _ => read(file).map_err(CommandError::of_usage)?,
    };
    let config = Configuration::parse_given(cx, text, file.as_str())?.config;
    let warning = even_controllers(config.controllers);
    let text = warning.as_ref().map(|warning| format!("\n{}", preflight::text(warning)));
    let text = text.unwrap_or_default();
    let message = format!("{file}: the configuration of cluster `{}` is valid{text}", config.name);
    let value = json!({ "name": config.name, "findings": [], "warnings": Vec::from_iter(warning) });
    Ok(output::result(cx.output, &value, &message)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kayak_core::config;

    #[test]
    fn the_reference_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
        if std::env::var_os("KAYAK_UPDATE_DOCS").is_some() {
            fs::write(path, config::reference()).unwrap();
        }
        let is_same = fs::read_to_string(path).unwrap() == config::reference();
        assert!(is_same, "run KAYAK_UPDATE_DOCS=1 cargo test --release -p kayak --bin kayak reference");
    }
}
