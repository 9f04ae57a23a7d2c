//! Shows, compares and edits the configuration that is stored in the cluster.

use std::process::{Command, ExitCode, ExitStatus};

use camino::Utf8Path;
use fs_err as fs;
use kayak_core::plan::Named;
use kayak_engine::cluster::stored::Stored;
use serde_json::json;
use similar::TextDiff;

use crate::args::RunArgs;
use crate::context::configuration::{Configuration, read, stored};
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::Session;

/// Edit the cluster's configuration in your editor, review the plan, and apply it
#[derive(clap::Args)]
pub struct EditArgs {
    /// Do not ask before applying
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    run: RunArgs,
}

#[derive(Debug, thiserror::Error)]
enum EditorError {
    #[error("failed to start the editor `{0}`")]
    Start(String, #[source] std::io::Error),
    #[error("the editor `{0}` failed with {1}")]
    Failed(String, ExitStatus),
}

pub fn show(cx: &Context) -> Result<ExitCode, CommandError> {
    let Stored { text, place, .. } = found(cx)?;
    match cx.output {
        Output::Json => output::json(&json!({ "place": place, "text": text }))?,
        Output::Text => output::data(&text),
    }
    Ok(ExitCode::SUCCESS)
}

pub fn diff(cx: &Context, file: &Utf8Path) -> Result<ExitCode, CommandError> {
    let new = read(file).map_err(CommandError::of_usage)?;
    let Stored { text: old, place, .. } = found(cx)?;
    let diff = unified(&old, &new, &place, file.as_str());
    match cx.output {
        Output::Json => output::json(&json!({ "place": place, "file": file, "diff": diff }))?,
        Output::Text if diff.is_empty() => output::note(&format!("{file} is identical to {place}")),
        Output::Text => output::data(&diff),
    }
    Ok(ExitCode::SUCCESS)
}

/// Opens the configuration in the editor, and brings the cluster up with the result. An edit is never lost: if it is invalid
/// or not applied, the file stays, and the next call offers to continue with it.
pub fn edit(cx: &Context, args: &EditArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let Stored { text, .. } = found(cx)?;
    let name = cx.cluster_name()?;
    let path = cx.dirs.cluster(&name).join("edited.yaml");
    if !continues(&path, &text, args.yes)? {
        fs::write(&path, &text)?;
    }
    open_editor(&path)?;
    let edited = read(&path)?;
    if edited == text {
        fs::remove_file(&path)?;
        output::note("the configuration was not edited");
        return Ok(ExitCode::SUCCESS);
    }
    let kept = |error: CommandError| error.hint(format!("your edit is saved in {path}; nothing was changed"));
    let cx = Context::new(cx.output, Some(name));
    let configuration = Configuration::parse_given(&cx, edited.clone(), path.as_str()).map_err(kept)?;
    let configuration = Configuration { given: true, ..configuration };
    if !args.yes {
        output::note(&unified(&text, &edited, "stored", "edited"));
        block_on(crate::session::plan::show(&cx, &configuration, &Named::default(), true))?;
        if !output::confirm("Apply this?") {
            return Err(kept(CommandError::usage("nothing was applied").hint("in scripts, use `--yes`")));
        }
    }
    let session = Session::begin(&cx, &block_on(configuration.resolve(&cx))?, &args.run)?;
    // Checked under the cluster's lock.
    if found(&cx)?.text != text {
        let message = "the stored configuration was changed after you opened the editor";
        return Err(kept(CommandError::usage(message).hint(format!(
            "merge the changes that `kayak config diff {path}` shows, and run `kayak up --config {path}`"
        ))));
    }
    let mut named = Named::default();
    let rendering = block_on(configuration.render_kept(&cx, &mut named))?;
    let done = session
        .bring_up(rendering, &named, None)
        .map_err(|error| error.hint(format!("your edit is saved: `kayak up --config {path}`")))?;
    fs::remove_file(&path)?;
    Ok(done)
}

/// Asks whether to continue with an earlier edit. If not, renames its file.
fn continues(path: &Utf8Path, stored: &str, yes: bool) -> Result<bool, CommandError> {
    if !path.exists() || read(path)? == stored {
        return Ok(false);
    }
    if !yes && output::confirm(&format!("An earlier edit was not applied: {path}. Continue with it?")) {
        return Ok(true);
    }
    let mut names = (1_u32..).map(|number| path.with_extension(format!("{number}.yaml")));
    let free = names.find(|name| !name.exists()).unwrap_or_else(|| path.with_extension("old.yaml"));
    fs::rename(path, &free)?;
    output::note(&format!("moved an earlier edit, which was not applied, to {free}"));
    Ok(false)
}

fn found(cx: &Context) -> Result<Stored, CommandError> {
    block_on(stored(cx))?.ok_or_else(|| {
        CommandError::usage("there is no cluster with a stored configuration")
            .hint("`kayak config init` prints an example")
    })
}

fn unified(old: &str, new: &str, old_name: &str, new_name: &str) -> String {
    TextDiff::from_lines(old, new).unified_diff().header(old_name, new_name).to_string()
}

/// Runs the editor in a shell: `$EDITOR` may contain arguments.
fn open_editor(path: &Utf8Path) -> Result<(), EditorError> {
    let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let editor = variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or_else(|| "vi".into());
    let status = Command::new("sh")
        .args(["-c", &format!("{editor} \"$1\""), "sh", path.as_str()])
        .status()
        .map_err(|source| EditorError::Start(editor.clone(), source))?;
    if status.success() { Ok(()) } else { Err(EditorError::Failed(editor, status)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_edits_are_not_overwritten() {
        let scratch = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(scratch.path()).unwrap().join("edited.yaml");
        assert!(!continues(&path, "stored", true).unwrap());
        for (edit, kept) in [("one", "edited.1.yaml"), ("two", "edited.2.yaml")] {
            fs::write(&path, edit).unwrap();
            assert!(!continues(&path, "stored", true).unwrap());
            assert_eq!(fs::read_to_string(path.with_file_name(kept)).unwrap(), edit);
        }
        fs::write(&path, "stored").unwrap();
        assert!(!continues(&path, "stored", true).unwrap());
        assert!(path.exists(), "nothing of anybody's is in it");
    }
}
