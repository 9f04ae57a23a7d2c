//! Reads the node's configuration.

use std::io;
use std::path::{Path, PathBuf};

use fs_err as fs;
use kayak_core::base::format::FormatError;
use kayak_core::node::NodeConfig;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("failed to parse `{}`", path.display())]
    Parse {
        path: PathBuf,
        #[source]
        source: FormatError,
    },
}

/// Returns the controller's configuration while a label promotes the node.
pub(crate) fn read(path: &Path) -> Result<NodeConfig, ConfigError> {
    let config = parse(path)?;
    match &config.candidate {
        Some(candidate) if fs::exists(&candidate.acting_file)? => parse(Path::new(&candidate.config_file)),
        _ => Ok(config),
    }
}

pub(crate) fn parse(path: &Path) -> Result<NodeConfig, ConfigError> {
    let text = fs::read(path)?;
    kayak_core::base::format::read(&text)
        .map_err(|source| ConfigError::Parse { path: path.to_owned(), source })
}
