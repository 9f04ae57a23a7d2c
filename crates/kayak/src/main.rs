//! kayak: a self-hosted Kubernetes cluster with one command.

#![expect(unreachable_pub, reason = "a binary: `pub` here means what other modules use")]

mod args;
mod atomic_write;
mod backup;
mod boot;
mod bundle;
mod cli;
mod commands;
mod configuration;
mod context;
mod dashboard;
mod disks;
mod error;
mod etcd;
mod help;
mod invoking_user;
mod joined;
mod kubectl;
mod lock;
mod machines;
mod passphrase;
mod plan;
mod preflight;
mod report;
mod session;
mod status_text;
mod volumes;

use std::process::ExitCode;

fn main() -> ExitCode {
    // rustls panics on the first TLS connection if the dependencies enable two providers and none is installed.
    let provider = rustls::crypto::aws_lc_rs::default_provider().install_default();
    debug_assert!(provider.is_ok(), "nothing else installs a provider");
    let cli = cli::Cli::of_process();
    report::init_logging(cli.verbosity());
    match cli.run() {
        Ok(code) => code,
        Err(error) => error.print(),
    }
}
