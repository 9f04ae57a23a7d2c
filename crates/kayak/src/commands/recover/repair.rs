//! Runs the commands that `kayak status` names, until the cluster is healthy or none is left.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use futures::StreamExt as _;
use kayak_core::health::fix::{self, Cost, Fix};
use kayak_engine::health::diagnose::fixes;
use kayak_engine::health::status::{self, Report};
use kayak_engine::health::webhooks::{self, SuspendError};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::args::RunArgs;
use crate::commands::Cli;
use crate::context::{Context, block_on, kubectl};
use crate::error::CommandError;
use crate::host::atomic_write;
use crate::output::{self, Output};
use crate::session::confirm;

/// How long a repaired cluster may take until its status is healthy: leases and conditions are renewed late.
const SETTLING: Duration = Duration::from_secs(30);

pub fn run(cx: &Context, name: &str, yes: bool, args: &RunArgs) -> Result<ExitCode, CommandError> {
    let (mut tried, mut has_waited) = (BTreeSet::new(), false);
    let mut found = block_on(async { Ok(status::report(&cx.open(name).await?).await?) })?;
    while !found.healthy {
        let is_first = tried.is_empty();
        let (known, failed) = (fixes(&found), tried.clone());
        let chosen = fix::next(&known, &mut tried);
        match cx.output {
            Output::Json => output::json(&found)?,
            Output::Text => output::all(&output::status::problems(&without(found.clone(), &failed))),
        }
        if chosen.is_empty() {
            // Some problems end by themselves: agents free space in a full etcd, and restart what hangs.
            if is_first && !has_waited {
                output::note("\nno command is known for that; waiting, since it may end by itself");
                has_waited = true;
                found = block_on(settled(cx, name))?;
                continue;
            }
            return Err(CommandError::failed(format!("cluster `{name}` is still unhealthy"))
                .hint("kayak knows no other command that would help; `kayak status` shows what is left"));
        }
        output::note(&format!("\nto repair cluster `{name}`, kayak runs:"));
        for fix in &chosen {
            output::note(&format!("  {fix}{}", loss(fix)));
        }
        let refused =
            |error| if is_first { error } else { CommandError::failed("the cluster is still unhealthy") };
        confirm(yes, "Run these commands?").map_err(refused)?;
        for fix in &chosen {
            output::note(&format!("\n{fix}"));
            if let Err(error) = execute(cx, name, fix, yes, args) {
                // Another fix may help, and the next diagnosis shows what is left.
                error.print();
            }
        }
        found = block_on(settled(cx, name))?;
    }
    if cx.output == Output::Text {
        output::note(&format!("cluster `{name}` is healthy"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Removes the fixes that have not helped from a report.
fn without(mut report: Report, failed: &BTreeSet<Fix>) -> Report {
    for problem in &mut report.problems {
        problem.fix.take_if(|fix| failed.contains(fix));
    }
    for check in &mut report.checks {
        check.fixes.retain(|fix| !failed.contains(fix));
    }
    report
}

/// Suspends the webhooks of a configuration, and says what lets them return.
pub fn suspend(cx: &Context, name: &str, configuration: &str) -> Result<ExitCode, CommandError> {
    cx.require_running(name)?;
    let returns = block_on(async {
        webhooks::suspend_named(cx.open(name).await?.client(), configuration).await.map_err(|error| match error {
            SuspendError::Unknown(_) => CommandError::from(error).of_usage().hint(
                "write `validatingwebhookconfiguration/NAME` or `mutatingwebhookconfiguration/NAME`; nothing was changed",
            ),
            SuspendError::Refused { .. } => error.into(),
        })
    })?;
    let until = if returns { "its server runs and you run `kayak up`" } else { "you apply it again" };
    let json = json!({ "suspended": configuration, "returns": returns });
    output::result(cx.output, &json, &format!("`{configuration}` is suspended until {until}"))?;
    Ok(ExitCode::SUCCESS)
}

fn loss(fix: &Fix) -> &'static str {
    match fix.cost() {
        Cost::Webhook => " (its webhooks check nothing meanwhile)",
        Cost::Object => " (deletes an object of yours, and keeps a copy)",
        Cost::Writes => " (loses what only lost members of etcd had)",
        Cost::Nothing | Cost::Rebuild => "",
    }
}

/// Runs a command as if the user had entered it.
fn execute(cx: &Context, name: &str, fix: &Fix, yes: bool, args: &RunArgs) -> Result<(), CommandError> {
    let words = fix.command().trim_start_matches("kayak ");
    if let Some(arguments) = words.strip_prefix("kubectl ") {
        let arguments: Vec<_> = arguments.split(' ').collect();
        if fix.cost() == Cost::Object {
            save(cx, name, &arguments)?;
        }
        output::note(kubectl::output(cx, name, &arguments)?.trim_end());
        return Ok(());
    }
    let answer = if yes && words.starts_with("recover") { " --yes" } else { "" };
    let command = format!("{fix}{}{answer}", args.inherited());
    Cli::suggested(&command, cx, name)?.run().map(drop)
}

/// Saves the objects that a command of kubectl deletes, so that they can be applied again.
fn save(cx: &Context, name: &str, delete: &[&str]) -> Result<(), CommandError> {
    let get = delete.iter().map(|&word| if word == "delete" { "get" } else { word });
    let arguments: Vec<_> = get.chain(["--output=json"]).collect();
    let mut found: Value = serde_json::from_str(&kubectl::output(cx, name, &arguments)?)?;
    match found["items"].as_array_mut() {
        Some(items) => items.iter_mut().for_each(strip),
        None => strip(&mut found),
    }
    let file = format!("{}.json", OffsetDateTime::now_utc().unix_timestamp_nanos());
    let path = cx.dirs.cluster(name).join("deleted").join(file);
    atomic_write::write(&path, &serde_json::to_vec_pretty(&found)?)?;
    output::note(&format!("a copy is kept: `kayak kubectl apply -f {path}` restores it"));
    Ok(())
}

/// Removes what the API refuses in a new object.
fn strip(object: &mut Value) {
    let Some(metadata) = object["metadata"].as_object_mut() else { return };
    metadata.retain(|field, _| ["name", "namespace", "labels", "annotations"].contains(&field.as_str()));
}

/// Returns the status as soon as it is healthy, or after [`SETTLING`].
async fn settled(cx: &Context, name: &str) -> Result<Report, CommandError> {
    let cluster = cx.open(name).await?;
    let healthy = status::watch(&cluster)?.filter(|report| std::future::ready(report.healthy));
    let _late = tokio::time::timeout(SETTLING, std::pin::pin!(healthy).next()).await;
    Ok(status::report(&cluster).await?)
}
