//! What `kayak plan` prints.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use camino::Utf8Path;
use kayak_core::node::released;
use kayak_core::object::ObjectId;
use kayak_core::object::fields::Change;
use kayak_core::plan::{Edit, Fact, ObjectSeen, Plan, Skipped, Step};
use kayak_core::render::assets::{Content, is_secret};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::reconcile::Decision;
use serde::Serialize;
use similar::TextDiff;

use crate::context::Context;
use crate::error::CommandError;
use crate::output::edit::{edited, or_nothing};
use crate::output::{self, Output};

#[derive(Serialize)]
struct View<'a> {
    plan: PlanView<'a>,
    /// The keys and certificates that will be issued, with the reason.
    issue: &'a BTreeMap<String, String>,
    objects: Vec<(&'a ObjectId, &'a [Change])>,
    files: Vec<FileDiff>,
    /// Edits of other field managers, which are kept.
    left_alone: Vec<(&'a ObjectId, &'a [Edit])>,
    /// Assets that were edited by hand, and are kept.
    edited_assets: &'a [String],
    #[serde(flatten, serialize_with = "released::no_longer_configured")]
    no_longer_configured: BTreeSet<ObjectId>,
}

#[derive(Serialize)]
struct PlanView<'a> {
    #[serde(flatten)]
    plan: &'a Plan,
    /// The name of `skipped` in the first release.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    aside: &'a [Skipped],
}

impl<'a> From<&'a Plan> for PlanView<'a> {
    fn from(plan: &'a Plan) -> Self {
        Self { plan, aside: &plan.skipped }
    }
}

#[derive(Serialize)]
struct FileDiff {
    node: String,
    path: String,
    diff: String,
}

/// Prints a plan, with `diff` also the changes of each object and file.
pub async fn print(
    cx: &Context,
    cluster: &ClusterHandle,
    decision: &Decision,
    diff: bool,
) -> Result<(), CommandError> {
    match cx.output {
        Output::Json => output::json(&view(cluster, decision, diff).await?)?,
        Output::Text => output::data(&text(cluster, decision, diff).await?),
    }
    Ok(())
}

async fn view<'a>(
    cluster: &ClusterHandle,
    Decision { plan, observed }: &'a Decision,
    diff: bool,
) -> Result<View<'a>, CommandError> {
    let (mut objects, mut left_alone) = (Vec::new(), Vec::new());
    if let Fact::Known(api) = &observed.api {
        left_alone.extend(api.edits());
        objects.extend(api.objects.iter().filter_map(|(id, object)| match object {
            ObjectSeen::Present { changes, .. } if !changes.is_empty() => Some((id, changes.as_slice())),
            ObjectSeen::Present { .. } | ObjectSeen::Missing => None,
        }));
    }
    Ok(View {
        plan: plan.into(),
        issue: &observed.assets.issue,
        objects,
        files: if diff { file_diffs(cluster, plan).await? } else { Vec::new() },
        left_alone,
        edited_assets: &observed.assets.edited,
        no_longer_configured: observed.stale_objects(),
    })
}

async fn file_diffs(cluster: &ClusterHandle, plan: &Plan) -> Result<Vec<FileDiff>, CommandError> {
    let mut diffs = Vec::new();
    for step in plan.phases.iter().flat_map(|phase| &phase.steps) {
        let Step::WriteFiles { node, paths } = step else { continue };
        let desired = cluster.assets.node_files(node);
        for path in paths {
            let Some(Content::File(new)) = desired.get(path) else { continue };
            let diff = if is_secret(path) {
                "(secret)\n".to_owned()
            } else {
                let old = cluster.driver.get(&cluster.node_id(node), Utf8Path::new(path)).await?;
                let old = old.unwrap_or_default();
                let (old, new) = (String::from_utf8_lossy(&old), String::from_utf8_lossy(new));
                TextDiff::from_lines(&old, &new).unified_diff().context_radius(2).to_string()
            };
            diffs.push(FileDiff { node: node.clone(), path: path.clone(), diff });
        }
    }
    Ok(diffs)
}

pub(super) async fn text(
    cluster: &ClusterHandle,
    decision: &Decision,
    diff: bool,
) -> Result<String, CommandError> {
    let view = view(cluster, decision, diff).await?;
    let mut text = decision.plan.to_string();
    let mut section = |title: &str, lines: Vec<String>| {
        if !lines.is_empty() {
            let _ = write!(text, "\n{title}\n");
            for line in lines {
                let _ = writeln!(text, "  {line}");
            }
        }
    };
    section("to be issued:", view.issue.iter().map(|(id, reason)| format!("{id}: {reason}")).collect());
    if diff {
        let change = |id: &ObjectId, Change { field, from, to }: &Change| {
            format!("{id} {field}: {} → {}", or_nothing(from.as_ref()), or_nothing(to.as_ref()))
        };
        let objects = view.objects.iter();
        section(
            "changes of objects:",
            objects.flat_map(|(id, changes)| changes.iter().map(|c| change(id, c))).collect(),
        );
        let lines = |file: &FileDiff| {
            let head = format!("{}:{}", file.node, file.path);
            std::iter::once(head).chain(file.diff.lines().map(|line| format!("  {line}"))).collect::<Vec<_>>()
        };
        section("changes of files:", view.files.iter().flat_map(lines).collect());
    }
    section(
        "edited by others and kept (`--revert NAME` undoes an edit):",
        view.left_alone.iter().flat_map(|(id, edits)| edits.iter().map(|edit| edited(id, edit))).collect(),
    );
    section(
        "assets edited by hand and kept (`--revert FILE` renders it again):",
        view.edited_assets.to_vec(),
    );
    section(
        "no longer in the configuration (`--remove NAME` deletes it):",
        view.no_longer_configured.iter().map(ToString::to_string).collect(),
    );
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn skipped_work_has_the_names_of_all_releases() {
        let plan = Plan { phases: Vec::new(), skipped: vec![Skipped::OwnPodNetwork] };
        let expected = json!({ "phases": [], "skipped": ["own-pod-network"], "aside": ["own-pod-network"] });
        assert_eq!(json!(PlanView::from(&plan)), expected);
    }
}
