//! Prepares the container as the runtime and the kubelet expect a machine to be.
//!
//! Each agent prepares the node when it starts, so that all steps may be repeated.

mod cgroups;
mod files;
mod memory;
mod mounts;
mod sysctls;

use std::fmt::Display;
use std::io;

use kayak_core::node::NodeConfig;

pub(crate) use files::write_hosts;

pub(crate) fn run(config: &NodeConfig) -> io::Result<()> {
    mounts::prepare()?;
    cgroups::prepare()?;
    files::prepare(config)?;
    memory::prepare()?;
    sysctls::prepare(&config.sysctls)
}

/// Adds the failed action to an error that does not name it.
fn failed_to<E: Into<io::Error>>(action: impl Display) -> impl FnOnce(E) -> io::Error {
    move |error| {
        let error = error.into();
        io::Error::new(error.kind(), format!("failed to {action}: {error}"))
    }
}
