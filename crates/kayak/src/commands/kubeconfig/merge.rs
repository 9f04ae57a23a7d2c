//! Adds a cluster to the invoking user's kubeconfig files, and removes it.
//!
//! Does not use `kubectl config`: it does not write atomically, drops unknown fields, rewrites relative paths of other
//! entries, and is missing once the cluster is removed.

use std::io::ErrorKind;
use std::process::ExitCode;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::render::kubeconfig::entry::{Entry, EntryError, summarize, with_context, without};
use kayak_core::render::kubeconfig::files::{Summary, current_context, place};
use serde_json::json;

use super::KubeconfigError;
use crate::context::Context;
use crate::error::CommandError;
use crate::host::atomic_write::{self, FileError};
use crate::host::invoking_user::{InvokingUser, Kubeconfigs};
use crate::output::{self, Output};

pub fn add(cx: &Context, name: &str, entry: &Entry, switch: bool) -> Result<ExitCode, CommandError> {
    let user = InvokingUser::of_process()?;
    let Kubeconfigs { paths, are_known } = user.kubeconfigs()?;
    let placement = user.run(|| {
        let placement = place(name, &summaries(name, &paths)?, switch, are_known);
        let path = &paths[placement.entry];
        if path.exists() && !path.is_file() {
            return Err(CommandError::usage(format!("`{path}` is not a regular file"))
                .hint("nothing was changed; name a file in `KUBECONFIG`"));
        }
        atomic_write::change(path, |text| {
            let merged = entry.merged_into(text, placement.switch == Some(placement.entry));
            merged.map(Some).map_err(|error| refused(path, error))
        })?;
        if let Some(path) = placement.switch.filter(|at| *at != placement.entry).map(|at| &paths[at]) {
            atomic_write::change(path, |text| {
                with_context(name, text).map(Some).map_err(|e| refused(path, e))
            })?;
        }
        Ok(placement)
    })??;
    let (path, current) = (&paths[placement.entry], placement.is_current);
    let next = match (current, are_known) {
        (true, true) => "it is the current context of `kubectl`".into(),
        (true, false) => "it is the current context of that file".into(),
        (false, _) => {
            format!("use it with `kubectl --context {name}`, or switch with `kayak kubeconfig --use`")
        }
    };
    let json = json!({ "file": path, "context": name, "current": current });
    output::result(cx.output, &json, &format!("added `{name}` to `{path}`; {next}"))?;
    hint_at_hidden_files(are_known);
    Ok(ExitCode::SUCCESS)
}

pub fn remove(cx: &Context, name: &str) -> Result<ExitCode, CommandError> {
    let user = InvokingUser::of_process()?;
    let Kubeconfigs { paths, are_known } = user.kubeconfigs()?;
    let (before, changed, after) = user.run(|| {
        let (before, mut changed) = (summaries(name, &paths)?, Vec::new());
        let names_it = |file: &Summary| file.has_entry || file.current_context.as_deref() == Some(name);
        for (path, _) in paths.iter().zip(&before).filter(|(_, file)| file.as_ref().is_some_and(names_it)) {
            if atomic_write::change(path, |text| without(name, text).map_err(|error| refused(path, error)))? {
                changed.push(path.clone());
            }
        }
        Ok::<_, CommandError>((before, changed, summaries(name, &paths)?))
    })??;
    let list =
        |paths: &[Utf8PathBuf]| paths.iter().map(|path| format!("`{path}`")).collect::<Vec<_>>().join(", ");
    let message = if changed.is_empty() {
        format!("`{name}` is not in {}", list(&paths))
    } else {
        format!("removed `{name}` from {}", list(&changed))
    };
    let json =
        json!({ "file": changed.first().or(paths.first()), "context": name, "removed": !changed.is_empty() });
    output::result(cx.output, &json, &message)?;
    let now = current_context(&after).filter(|now| Some(*now) != current_context(&before));
    if let (Some((at, context)), Output::Text) = (now, cx.output) {
        output::note(&format!("the current context is now `{context}`, which `{}` sets", paths[at]));
    }
    hint_at_hidden_files(are_known);
    Ok(ExitCode::SUCCESS)
}

/// Returns `None` for files that do not exist, and for devices such as `/dev/null`.
fn summaries(name: &str, paths: &[Utf8PathBuf]) -> Result<Vec<Option<Summary>>, CommandError> {
    let summary = |path: &Utf8PathBuf| {
        let read = path
            .metadata()
            .and_then(|found| found.is_file().then(|| std::fs::read_to_string(path)).transpose());
        match read {
            Ok(text) => {
                text.map(|text| summarize(name, &text).map_err(|error| refused(path, error))).transpose()
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(FileError::Read { path: path.clone(), source }.into()),
        }
    };
    paths.iter().map(summary).collect()
}

fn hint_at_hidden_files(are_known: bool) {
    if !are_known {
        output::hint(
            "sudo and doas hide `KUBECONFIG`. If you have set it, your kubectl reads other files: \
             put `env KUBECONFIG=\"$KUBECONFIG\"` before `kayak`, and run the command again",
        );
    }
}

fn refused(path: &Utf8Path, source: EntryError) -> CommandError {
    CommandError::from(KubeconfigError { path: path.to_owned(), source })
        .of_usage()
        .hint("nothing was changed; fix the file, or use `kayak kubeconfig --print`")
}
