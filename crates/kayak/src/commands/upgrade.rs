mod previous;
mod rehearse;
mod text;
mod undo;

use std::process::ExitCode;

use kayak_bundle::Catalog;
use kayak_core::base::names::CONTAINERD;
use kayak_core::health::preflight::{Finding, Severity};
use kayak_core::operations::upgrade::{Change, UNHEALTHY, Upgrade};
use kayak_core::plan::Named;
use kayak_engine::operations::upgrade::observe;

use self::previous::Previous;
use crate::args::{ConfigArgs, RunArgs};
use crate::context::configuration::Configuration;
use crate::context::{Context, block_on, preflight};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};
use crate::session::{Session, require_own};

/// Upgrade the cluster to the versions of this kayak
///
/// Checks the cluster, saves a snapshot of etcd and what `kayak upgrade undo` needs, then does what `kayak up` does. If it is
/// interrupted, run it again: it continues.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  kayak upgrade plan               # what would change, and what speaks against it
  kayak upgrade
  kayak upgrade undo               # back to the version before")]
pub struct UpgradeArgs {
    #[command(subcommand)]
    command: Option<UpgradeCommand>,

    #[command(flatten)]
    config: ConfigArgs,

    #[command(flatten)]
    run: RunArgs,
}

#[derive(clap::Subcommand)]
enum UpgradeCommand {
    /// Show versions, checks, steps and duration of the upgrade, and change nothing
    ///
    /// Exit codes: 0 if `kayak upgrade` would begin, 1 if it would refuse.
    Plan {
        #[command(flatten)]
        config: ConfigArgs,
    },
    Undo(undo::UndoArgs),
    /// Read all objects with the new API server, on a copy of the data
    ///
    /// Starts the new version of etcd and API server on this machine's loopback address, lists every object, and removes both.
    /// The cluster keeps running as it is.
    ///
    /// Exit codes: 0 if the new version reads everything, 1 if not.
    Rehearse {
        #[command(flatten)]
        config: ConfigArgs,
    },
}

pub fn run(cx: &Context, args: &UpgradeArgs) -> Result<ExitCode, CommandError> {
    match &args.command {
        None => upgrade(cx, args),
        Some(UpgradeCommand::Plan { config }) => plan(cx, config),
        Some(UpgradeCommand::Undo(args)) => undo::run(cx, args),
        Some(UpgradeCommand::Rehearse { config }) => rehearse::run(cx, config),
    }
}

fn plan(cx: &Context, config: &ConfigArgs) -> Result<ExitCode, CommandError> {
    let upgrade = judge(cx, &block_on(config.load(cx))?)?;
    match cx.output {
        Output::Json => output::json(&upgrade)?,
        Output::Text => output::data(&text::of(&upgrade)),
    }
    let refused = upgrade.findings.iter().any(|finding| finding.severity == Severity::Error);
    Ok(if refused { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn upgrade(cx: &Context, args: &UpgradeArgs) -> Result<ExitCode, CommandError> {
    let configuration = block_on(args.config.load(cx))?;
    cx.require_access()?;
    let name = &configuration.config.name;
    let previous = Previous::of(cx, name);
    let continues = previous.is_unfinished();
    // The interruption may have left the only node stopped. Then nothing can be observed.
    let is_needed = if continues && cx.require_running(name).is_err() {
        true
    } else {
        let upgrade = judge(cx, &configuration)?;
        refuse(cx, &upgrade.findings, &args.run.ignore_preflight, continues)?;
        if cx.output == Output::Text {
            output::note(&text::versions(&upgrade));
        }
        upgrade.components.iter().any(Change::is_needed) || !upgrade.plan.is_empty()
    };
    // It may take long, so the cluster should not be half upgraded meanwhile.
    let progress = Progress::new(cx.output);
    cx.bundle_for(&progress, &configuration.config)?;
    progress.finish();
    let cluster = block_on(configuration.resolve(cx))?;
    let session = Session::begin(cx, &cluster, &args.run)?;
    if is_needed {
        previous.keep(cx, &cluster.images.kubernetes_version)?;
    }
    let code = session.apply(&configuration, Named::default(), None)?;
    if args.run.until.is_none() {
        previous.finish()?;
    }
    Ok(code)
}

/// Compares the running cluster with this kayak and a configuration.
fn judge(cx: &Context, configuration: &Configuration) -> Result<Upgrade, CommandError> {
    let name = &configuration.config.name;
    cx.require_access()?;
    require_own(cx, name)?;
    cx.require_running(name)?;
    let catalog = Catalog::embedded()?;
    let containerd = catalog.components().iter().find(|component| component.name == CONTAINERD);
    let containerd = containerd.map(|component| component.version.to_string()).unwrap_or_default();
    block_on(async {
        let running = observe(&cx.open(name).await?).await?;
        let (cluster, decision) = crate::session::plan::make(cx, configuration, &Named::default()).await?;
        Ok(Upgrade::new(&cluster.assets.cluster, &containerd, &running, decision.plan))
    })
}

/// Refuses an upgrade because of errors, and prints the other findings. An upgrade that was interrupted may have left the
/// cluster unhealthy, and has to continue.
fn refuse(cx: &Context, found: &[Finding], ignored: &[String], continues: bool) -> Result<(), CommandError> {
    let is_refused = |finding: &&Finding| {
        finding.severity == Severity::Error
            && !(continues && finding.name == UNHEALTHY)
            && !ignored.iter().any(|name| *name == finding.name)
    };
    let (refused, others): (Vec<_>, Vec<_>) = found.iter().partition(is_refused);
    if cx.output == Output::Text {
        for finding in others {
            output::note(&preflight::text(finding));
        }
    }
    if refused.is_empty() {
        return Ok(());
    }
    let list = refused.into_iter().map(preflight::text).collect::<Vec<_>>().join("\n");
    Err(CommandError::usage(format!("the cluster cannot be upgraded as it is:\n{list}"))
        .hint("nothing was changed; `--ignore-preflight NAME` continues in spite of an error"))
}

#[cfg(test)]
mod tests {
    use kayak_core::base::format::AGENT;

    use super::*;

    /// The tag of the node image only has the version of Kubernetes.
    #[test]
    fn nodes_are_updated_for_a_new_containerd() {
        let catalog = Catalog::embedded().unwrap();
        let parts = catalog
            .components()
            .iter()
            .filter(|it| ["cni-plugins", "containerd", "runc"].contains(&it.name.as_str()));
        let versions: Vec<_> = parts.map(|it| it.version.to_string()).collect();
        assert_eq!(
            (versions.join(" ").as_str(), AGENT),
            ("v1.9.1 v2.2.9 v1.4.3", 4),
            "raise `AGENT`, and state the new versions here"
        );
    }
}
