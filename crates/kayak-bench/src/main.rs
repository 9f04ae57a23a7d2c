//! Measures kayak beside kubeadm, and tests it for hours. It is not shipped.
//!
//! `make bench` runs `compare`, `make bench-fleets` runs `fleets`, `make soak` runs `soak` and `drills`. `ask-dns` runs in a pod.

#![expect(unreachable_pub, reason = "a binary: `pub` here means what other modules use")]

mod command;
mod compare;
mod dns;
mod drills;
mod environment;
mod error;
mod fleets;
mod installer;
mod kayak;
mod kubeadm;
mod measure;
mod print;
mod record;
mod report;
mod resources;
mod results;
mod series;
mod soak;
mod tools;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Measures kayak
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Compare(compare::CompareArgs),
    Fleets(fleets::FleetsArgs),
    Soak(soak::SoakArgs),
    Drills(drills::DrillsArgs),
    AskDns(dns::AskArgs),
}

fn main() -> ExitCode {
    let provider = rustls::crypto::aws_lc_rs::default_provider().install_default();
    debug_assert!(provider.is_ok(), "nothing else installs a provider");
    let result = match Cli::parse().command {
        Command::Compare(args) => block_on(compare::run(&args)),
        Command::Fleets(args) => block_on(fleets::run(&args)),
        Command::Soak(args) => block_on(soak::run(&args)),
        Command::Drills(args) => block_on(drills::run(&args)),
        Command::AskDns(args) => dns::ask(&args),
    };
    result.unwrap_or_else(|error| {
        print::error(&error);
        ExitCode::FAILURE
    })
}

fn block_on<T>(work: impl Future<Output = Result<T, error::BenchError>>) -> Result<T, error::BenchError> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(work)
}
