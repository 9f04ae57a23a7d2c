//! What `kayak upgrade plan` prints.

use std::fmt::Write as _;

use kayak_core::operations::upgrade::{Change, Upgrade, joined};

use crate::context::preflight;
use crate::output::table_lines;

pub(super) fn of(upgrade: &Upgrade) -> String {
    let mut text = versions(upgrade);
    let mut section = |title: &str, lines: &str| {
        // Writing to a string does not fail.
        let _ = write!(text, "\n\n{title}\n{}", lines.trim_end());
    };
    if upgrade.findings.is_empty() {
        section("Checks", "  fine: health, APIs in use, stored versions, version skew, free disk space");
    } else {
        section("Checks", &upgrade.findings.iter().map(preflight::text).collect::<Vec<_>>().join("\n"));
    }
    section("Steps", &indented(&upgrade.plan.to_string()));
    if !upgrade.plan.is_empty() {
        section("Effects", &effects(upgrade));
    }
    text
}

/// Returns a table of the components.
pub(super) fn versions(upgrade: &Upgrade) -> String {
    if !upgrade.components.iter().any(Change::is_needed) {
        return "the cluster already has the versions of this kayak".into();
    }
    let rows = upgrade.components.iter().map(|change| {
        let to = if change.is_needed() { change.to.clone() } else { "stays".into() };
        [change.component.to_owned(), joined(&change.from), to]
    });
    table_lines(["COMPONENT", "FROM", "TO"], rows).join("\n")
}

fn effects(upgrade: &Upgrade) -> String {
    let pods = match upgrade.restarting_pods.as_deref() {
        None => "which of your pods restart is unknown: the API does not list them".into(),
        Some([]) => "none of your pods restarts".into(),
        Some(pods) => format!("these pods of yours restart: {}", pods.join(", ")),
    };
    let undo = match &upgrade.point_of_no_return {
        None => "every step can be undone with `kayak upgrade undo`".into(),
        Some(end) => {
            let last = end.before.as_ref().map_or_else(|| "no step".into(), |step| format!("`{step}`"));
            format!("the last step that can be undone: {last}; after `{}`, {}", end.step, end.reason)
        }
    };
    let minutes = upgrade.seconds.div_ceil(60);
    format!(
        "  it takes about {minutes} min, and the images have to be built or imported before\n  {pods}\n  {undo}"
    )
}

fn indented(text: &str) -> String {
    text.lines().map(|line| ["  ", line].concat()).collect::<Vec<_>>().join("\n")
}
