//! Parses and dispatches the command line. Each command has a module: its arguments, whose doc comments are the help text, and the
//! function that runs it.

pub mod admin;
pub mod audit;
pub mod backup;
pub mod bundle;
pub mod certs;
pub mod cni;
pub mod completions;
pub mod config;
pub mod dashboard;
pub mod disable;
pub mod down;
pub mod drill;
pub mod enable;
pub mod etcd;
pub mod forward;
mod help;
pub mod image;
pub mod inside;
pub mod join;
pub mod kubeconfig;
pub mod kubectl;
pub mod machine;
pub mod man;
pub mod monitoring;
pub mod network;
pub mod node;
pub mod phases;
pub mod plan;
pub mod preflight;
pub mod recover;
pub mod render;
pub mod restore;
pub mod resume;
pub mod start;
pub mod status;
pub mod stop;
pub mod support;
pub mod token;
pub mod up;
pub mod upgrade;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches as _, Parser, Subcommand};

use crate::context::{Context, disks, lock};
use crate::error::CommandError;
use crate::output::Output;

/// Turns Linux machines into a self-hosted Kubernetes cluster
#[derive(Parser)]
#[command(version, propagate_version = true, disable_help_subcommand = true)]
pub struct Cli {
    /// Print log messages, or with `status` all details; repeat for more
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    verbose: u8,

    /// Choose the output format
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "text",
        value_name = "text|json",
        hide_possible_values = true
    )]
    pub output: Output,

    /// Choose the cluster, if there are several
    #[arg(long, global = true, env = "KAYAK_CLUSTER", value_name = "NAME", value_parser = kayak_core::config::cluster_name)]
    pub cluster: Option<String>,

    #[command(subcommand)]
    command: Command,

    /// The words of the command line.
    #[arg(skip)]
    words: Vec<String>,
}

#[derive(Subcommand)]
enum Command {
    Up(up::UpArgs),
    Plan(plan::PlanArgs),
    Upgrade(upgrade::UpgradeArgs),
    /// Stop the cluster's nodes, and release all resources of the machine except their data
    ///
    /// Pods end first, with their preStop hooks and grace periods. `kayak resume` starts everything again.
    Stop(crate::args::StopArgs),
    Resume(resume::ResumeArgs),
    Recover(recover::RecoverArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    /// Inspect and maintain etcd, and import the data of another one
    #[command(subcommand)]
    Etcd(etcd::EtcdCommand),
    Enable(enable::EnableArgs),
    /// Do not start the cluster at boot any more; a running cluster keeps running
    Disable,
    Preflight(preflight::PreflightArgs),
    Down(down::DownArgs),
    Render(render::RenderArgs),
    Start(start::StartArgs),
    /// Create, list and revoke tokens for machines that join
    #[command(subcommand)]
    Token(token::TokenCommand),
    Join(join::JoinArgs),
    /// Explain the phases of `up`, and how to do them by hand
    Phases,
    Status(status::StatusArgs),
    Dashboard(dashboard::DashboardArgs),
    Monitoring(monitoring::MonitoringArgs),
    Certs(certs::CertsArgs),
    Support(support::SupportArgs),
    Drill(drill::DrillArgs),
    Kubectl(kubectl::KubectlArgs),
    Kubeconfig(kubeconfig::KubeconfigArgs),
    Forward(forward::ForwardArgs),
    /// Export and import what is needed to manage a cluster with `machines`
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    /// What runs on one of a cluster's machines
    #[command(subcommand, hide = true)]
    Machine(machine::MachineCommand),
    /// Add, remove, drain, reboot and inspect nodes
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Explain what NetworkPolicies allow
    #[command(subcommand)]
    Network(network::NetworkCommand),
    /// Load images into nodes
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Build, verify, copy, push and pull the images of the control plane
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    Audit(audit::AuditArgs),
    /// Create, check, show and edit configurations
    #[command(subcommand)]
    Config(config::ConfigCommand),
    Completions(completions::CompletionsArgs),
    Man(man::ManArgs),
    #[command(flatten)]
    Inside(inside::InsideCommand),
}

impl Cli {
    /// Parses the arguments of this process. Exits after `--help` and on errors.
    pub fn of_process() -> Self {
        let cli = Self::parse(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
        lock::COMMAND.get_or_init(|| command_without_arguments(std::env::args_os().collect()));
        cli
    }

    /// Parses a command that kayak suggests, such as `kayak up`, for the cluster and output of this process.
    pub fn suggested(command: &str, cx: &Context, cluster: &str) -> Result<Self, clap::Error> {
        let cli = Self::parse(command.split(' ').map(OsString::from).collect())?;
        Ok(Self { output: cx.output, cluster: Some(cluster.into()), ..cli })
    }

    fn parse(arguments: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut command = help::command();
        let all_words = arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        let matches = command.try_get_matches_from_mut(for_kubectl(arguments))?;
        let cli = Self { words: all_words, ..Self::from_arg_matches(&matches)? };
        let words = subcommands(&matches).join(" ");
        match without_json(&words).filter(|_| cli.output == Output::Json) {
            Some(reason) => {
                let message = format!("`kayak {words}` does not support `--output json`: {reason}");
                Err(command.error(ErrorKind::ArgumentConflict, message))
            }
            None => Ok(cli),
        }
    }

    /// Processes inside nodes also log what they do. The first `--verbose` of `status` is for its report.
    pub fn verbosity(&self) -> u8 {
        let is_inside = matches!(self.command, Command::Inside(_));
        let is_status = matches!(self.command, Command::Status(_));
        self.verbose.saturating_sub(u8::from(is_status)).max(u8::from(is_inside))
    }

    pub fn run(self) -> Result<ExitCode, CommandError> {
        let cx = Context::new(self.output, self.cluster.clone());
        let is_inside = matches!(self.command, Command::Inside(_) | Command::Machine(_));
        let words = self.words.clone();
        self.dispatch(&cx).map_err(|error| {
            // Programs report a full disk in many ways, mostly as a timeout.
            let full = if is_inside { Vec::new() } else { disks::full(&cx) };
            full.into_iter().fold(error.after(&words), CommandError::hint)
        })
    }

    fn dispatch(self, cx: &Context) -> Result<ExitCode, CommandError> {
        match self.command {
            Command::Up(args) => up::run(cx, &args),
            Command::Plan(args) => plan::run(cx, &args),
            Command::Upgrade(args) => upgrade::run(cx, &args),
            Command::Stop(args) => stop::run(cx, &args),
            Command::Resume(args) => resume::run(cx, &args),
            Command::Recover(args) => recover::run(cx, &args),
            Command::Backup(args) => backup::run(cx, &args),
            Command::Restore(args) => restore::run(cx, &args),
            Command::Etcd(command) => etcd::run(cx, &command),
            Command::Enable(args) => enable::run(cx, &args),
            Command::Disable => disable::run(cx),
            Command::Preflight(args) => preflight::run(cx, &args),
            Command::Down(args) => down::run(cx, &args),
            Command::Render(args) => render::run(cx, &args),
            Command::Start(args) => start::run(cx, &args),
            Command::Token(command) => token::run(cx, &command),
            Command::Join(args) => join::run(cx, &args),
            Command::Phases => phases::run(cx),
            Command::Status(args) => status::run(cx, &args, self.verbose > 0),
            Command::Dashboard(args) => dashboard::run(cx, &args),
            Command::Monitoring(args) => monitoring::run(cx, &args),
            Command::Certs(args) => certs::run(cx, &args),
            Command::Support(args) => support::run(cx, &args),
            Command::Drill(args) => drill::run(cx, &args),
            Command::Kubectl(args) => kubectl::run(cx, &args),
            Command::Kubeconfig(args) => kubeconfig::run(cx, &args),
            Command::Forward(args) => forward::run(cx, &args),
            Command::Admin(command) => admin::run(cx, &command),
            Command::Machine(command) => machine::run(cx, command),
            Command::Node(command) => node::run(cx, command),
            Command::Network(command) => network::run(cx, &command),
            Command::Image(command) => image::run(cx, command),
            Command::Bundle(command) => bundle::run(cx, command),
            Command::Audit(args) => audit::run(cx, &args),
            Command::Config(command) => config::run(cx, command),
            Command::Completions(args) => Ok(completions::run(&args)),
            Command::Man(args) => man::run(&args),
            Command::Inside(command) => inside::run(cx, command),
        }
    }
}

fn command_without_arguments(arguments: Vec<OsString>) -> String {
    let matches = help::command().try_get_matches_from(for_kubectl(arguments)).ok();
    let words = matches.as_ref().map(subcommands).unwrap_or_default();
    ["kayak"].into_iter().chain(words).collect::<Vec<_>>().join(" ")
}

fn subcommands(matches: &ArgMatches) -> Vec<&str> {
    std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand())
        .map(|(name, _)| name)
        .collect()
}

/// Returns why a command has no JSON output; `None` if it has.
pub fn without_json(words: &str) -> Option<&'static str> {
    Some(match words {
        "kubectl" => "add `-o json` after the kubectl command instead",
        "etcd ctl" | "node logs" | "node shell" => "it prints the output of other programs",
        "config init" => "it prints a YAML file with comments",
        "completions" => "it prints a shell script",
        "man" => "it prints a manual page",
        _ => return None,
    })
}

/// Inserts `--` after `kubectl`, so that all further arguments go to kubectl, even `-v`, which kayak has too.
fn for_kubectl(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let command = help::command();
    let takes_value = |word: &str| {
        let mut own = command.get_arguments().filter(|own| own.get_action().takes_values());
        own.any(|own| own.get_long().is_some_and(|long| word.strip_prefix("--") == Some(long)))
    };
    let mut at = 1;
    while let Some(word) = arguments.get(at).map(|word| word.to_string_lossy().into_owned()) {
        if word == "kubectl" && arguments.get(at + 1).is_none_or(|next| next != "--") {
            arguments.insert(at + 1, "--".into());
        }
        if !word.starts_with('-') {
            break;
        }
        at += if takes_value(&word) { 2 } else { 1 };
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_refused_if_a_command_has_none() {
        let parse = |line: &str| Cli::parse(line.split(' ').map(OsString::from).collect());
        let refused = parse("kayak node shell n --output json").err().unwrap().to_string();
        assert!(refused.contains("`kayak node shell` does not support"), "{refused}");
        assert!(parse("kayak node ps n --output json").is_ok());
        assert!(parse("kayak kubectl get nodes --output json").is_ok(), "a flag of kubectl");
    }

    #[test]
    fn commands_are_named_without_their_arguments() {
        let named = |line: &str| command_without_arguments(line.split(' ').map(OsString::from).collect());
        let hash = format!("sha256:{}", "0".repeat(64));
        let join = format!("kayak join 192.0.2.1 --token abcdef.0123456789abcdef --ca-hash {hash}");
        assert_eq!(named(&join), "kayak join");
        assert_eq!(named("kayak --cluster up node reboot --all"), "kayak node reboot");
        assert_eq!(named("kayak no-such-command"), "kayak");
    }

    #[test]
    fn arguments_after_kubectl_are_passed_on() {
        let split = |line: &str| {
            let words = for_kubectl(line.split(' ').map(OsString::from).collect());
            words.join(std::ffi::OsStr::new(" ")).into_string().unwrap()
        };
        assert_eq!(split("kayak kubectl -v 6 get pods"), "kayak kubectl -- -v 6 get pods");
        assert_eq!(
            split("kayak -v --cluster kubectl --output=json kubectl exec p -- ls"),
            "kayak -v --cluster kubectl --output=json kubectl -- exec p -- ls"
        );
        assert_eq!(split("kayak kubectl -- get pods"), "kayak kubectl -- get pods");
        assert_eq!(split("kayak node shell n kubectl -v"), "kayak node shell n kubectl -v");
    }

    #[test]
    fn the_command_line_is_consistent() {
        help::command().debug_assert();
    }
}
