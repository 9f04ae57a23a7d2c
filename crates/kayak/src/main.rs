//! kayak: a self-hosted Kubernetes cluster with one command.

#![expect(unreachable_pub, reason = "a binary: `pub` here means what other modules use")]

mod args;
mod bundle;
mod commands;
mod context;
mod dashboard;
mod error;
mod host;
mod output;
mod session;

use std::process::ExitCode;

fn main() -> ExitCode {
    // rustls panics on the first TLS connection if the dependencies enable two providers and none is installed.
    let provider = rustls::crypto::aws_lc_rs::default_provider().install_default();
    debug_assert!(provider.is_ok(), "nothing else installs a provider");
    if commands::cni::is_requested() {
        return commands::cni::run().unwrap_or_else(|error| error.print());
    }
    let cli = commands::Cli::of_process();
    output::init_logging(cli.verbosity());
    match cli.run() {
        Ok(code) => code,
        Err(error) => error.print(),
    }
}
