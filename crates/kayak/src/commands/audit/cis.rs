//! `kayak audit --cis`.

use std::process::ExitCode;

use kayak_core::health::cis::{ClusterFacts, Row, VERSION, evaluate};
use kayak_engine::health::cis;
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};

pub fn run(cx: &Context) -> Result<ExitCode, CommandError> {
    let name = cx.cluster_name()?;
    let assets = cx.dirs.assets(&name);
    let cluster = asset_dir::read(&assets)?.cluster;
    if cluster.joined.is_some() {
        return Err(CommandError::usage(format!(
            "this machine joined the cluster `{name}`, and may not read its objects"
        ))
        .hint("run the command on the cluster's first machine"));
    }
    cx.require_running(&name)?;
    let facts = block_on(async { Ok(cis::collect(&cluster, &assets, cx.driver().as_ref()).await?) })?;
    let rows = evaluate(&facts);
    let remote = remote_nodes(&facts);
    match cx.output {
        Output::Json => {
            output::json(&json!({ "benchmark": VERSION, "checks": rows, "nodesNotInspected": remote }))?;
        }
        Output::Text => {
            output::data(&format!("CIS Kubernetes Benchmark {VERSION}\n"));
            output::table(["CHECK", "TITLE", "RESULT", "FOUND"], rows.iter().map(cells));
            if !remote.is_empty() {
                output::note(&format!("nodes of other machines were not inspected: {}", remote.join(", ")));
            }
        }
    }
    verdict(&rows)
}

/// Returns the nodes of other machines, whose files and processes kayak cannot inspect.
fn remote_nodes(facts: &ClusterFacts) -> Vec<String> {
    let nodes = facts.objects.get("Node").into_iter().flatten();
    let names = nodes.filter_map(|node| node["metadata"]["name"].as_str());
    names.filter(|name| facts.nodes.iter().all(|node| node.name != **name)).map(str::to_owned).collect()
}

fn cells(row: &Row) -> [String; 4] {
    let result = if row.is_unexplained() { "FAIL".into() } else { row.result.to_string() };
    let found = shortened(&row.found);
    let found = row.reason.map_or_else(|| found.clone(), |reason| format!("{found}: {reason}"));
    [row.id.to_owned(), row.title.to_owned(), result, found]
}

/// Some values, such as lists of ciphers, fill a screen. The JSON output has the full text.
fn shortened(text: &str) -> String {
    const WIDTH: usize = 80;
    if text.chars().count() <= WIDTH {
        return text.to_owned();
    }
    text.chars().take(WIDTH).chain(['…']).collect()
}

fn verdict(rows: &[Row]) -> Result<ExitCode, CommandError> {
    let failed: Vec<_> = rows.iter().filter(|row| row.is_unexplained()).map(|row| row.id).collect();
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    Err(CommandError::failed(format!("these checks failed: {}", failed.join(", ")))
        .hint("check the settings `components` and `kubelet` in the configuration, which `kayak config show` prints")
        .hint("for 5.2, also check the label `pod-security.kubernetes.io/enforce` of namespaces")
        .hint("if an earlier version of kayak created the cluster, run `kayak up`"))
}
