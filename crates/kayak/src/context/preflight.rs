//! Checks that commands make before they change anything.

use std::collections::BTreeSet;

use camino::Utf8PathBuf;
use kayak_core::cluster::Cluster;
use kayak_core::health::preflight::{DEVICE_MISSING, Finding, PATH_MISSING, Severity};
use kayak_core::plan::ContainerState;
use kayak_core::render::assets::CLUSTER_FILE;
use kayak_engine::driver::NodeId;
use kayak_engine::host::is_root;
use serde_json::json;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};

pub fn require_root() -> Result<(), CommandError> {
    if is_root() {
        return Ok(());
    }
    Err(CommandError::usage("only root can do this: clusters and their keys are root's")
        .hint("run the same command by `sudo`; nothing was changed"))
}

/// Inspects the machine and lists what a cluster would fail on, or its owner should know.
pub fn inspect(cx: &Context, cluster: &Cluster) -> Result<Vec<Finding>, CommandError> {
    let mut found = block_on(async { Ok(cx.driver().preflight(cluster).await?) })?;
    // `up` would refuse the remedy.
    if cx.dirs.assets(cluster.name()).join(CLUSTER_FILE).exists() {
        for finding in &mut found {
            let names = |setting: &&&str| finding.remedy.contains(&format!("`{setting}`"));
            if let Some(setting) = ["network.pods", "network.services"].iter().find(names) {
                finding.remedy =
                    format!("change the other network: `{setting}` of an existing cluster is fixed");
            }
        }
    }
    Ok(found)
}

/// Refuses a cluster that cannot run on this machine, and prints the other findings.
///
/// Existing nodes are started in spite of errors: they have run here before, and a machine whose clock is not yet set
/// must boot with them. Only paths that are new in the configuration must exist in any case, since a node that was
/// stopped to mount them would not start again.
pub fn check(cx: &Context, cluster: &Cluster, ignored: &[String]) -> Result<(), CommandError> {
    let Nodes { states, mounted } = nodes(cx, cluster);
    let running = !states.is_empty() && states.iter().all(|state| *state == ContainerState::Running);
    let has_new_path = cluster.config.machine_paths().any(|(path, _)| !mounted.contains(path));
    if running && !has_new_path {
        return Ok(());
    }
    let creates_node = states.is_empty() || states.contains(&ContainerState::Absent);
    let is_refused = |finding: &Finding| {
        let counts = creates_node || (has_new_path && finding.name == PATH_MISSING);
        counts && finding.severity == Severity::Error && !ignored.iter().any(|name| *name == finding.name)
    };
    let mut found = inspect(cx, cluster)?;
    found.retain(|finding| !running || [PATH_MISSING, DEVICE_MISSING].contains(&finding.name.as_ref()));
    let (refused, mut reported): (Vec<_>, Vec<_>) = found.into_iter().partition(is_refused);
    reported.retain(|finding| finding.severity != Severity::Unknown);
    let place =
        if cluster.machines.is_empty() { "this machine as it is" } else { "its machines as they are" };
    conclude(cx, &refused, &reported, &format!("cluster `{}` cannot run on {place}", cluster.name()))
}

/// Prints the `reported` findings, and fails with `refusal` if there are `refused` ones.
pub fn conclude(
    cx: &Context,
    refused: &[Finding],
    reported: &[Finding],
    refusal: &str,
) -> Result<(), CommandError> {
    let all: Vec<_> = refused.iter().chain(reported).collect();
    if cx.output == Output::Json && !all.is_empty() {
        output::json(&json!({ "event": "preflight", "findings": all }))?;
    } else {
        for finding in reported {
            output::note(&text(finding));
        }
    }
    if refused.is_empty() {
        return Ok(());
    }
    let list = refused.iter().map(text).collect::<Vec<_>>().join("\n");
    Err(CommandError::usage(format!("{refusal}:\n{list}"))
        .hint("nothing was changed; `--ignore-preflight NAME` continues in spite of an error"))
}

#[derive(Default)]
struct Nodes {
    states: Vec<ContainerState>,
    /// The paths of the machine that the nodes were created with.
    mounted: BTreeSet<Utf8PathBuf>,
}

/// Without an answer of the driver, the nodes count as new.
fn nodes(cx: &Context, cluster: &Cluster) -> Nodes {
    let look = async {
        let driver = cx.driver();
        let mut nodes = Nodes::default();
        for node in &cluster.nodes {
            let id = NodeId::new(cluster.name(), &node.name);
            nodes.states.push(driver.state(&id).await?);
            if let Some(spec) = driver.spec(&id).await? {
                nodes.mounted.extend(spec.mounts.into_iter().map(|mount| mount.host).chain(spec.storage));
            }
        }
        Ok(nodes)
    };
    block_on(look).unwrap_or_default()
}

/// Formats a finding in three lines.
pub fn text(finding: &Finding) -> String {
    let Finding { severity, name, found, matters, remedy } = finding;
    let severity = match severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
        Severity::Unknown => "unknown",
    };
    format!("  {severity} {name}: {found}\n    why: {matters}\n    do:  {remedy}")
}
