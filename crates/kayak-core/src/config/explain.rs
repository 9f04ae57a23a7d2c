//! Turns errors and problems into findings: where the setting is, and what to write instead.

use serde_json::Value as Json;

use super::annotated::flow;
use super::document::{Document, Value};
use super::finding::{Finding, Place};
use super::path::{Path, Step};
use super::problem::Problem;
use super::schema::{Kind, Subschema};
use super::{form, k3s, spaces};

/// Explains a value that serde rejects. Returns nothing if it only lacks fields that were reported and removed before.
pub(super) fn type_error(
    path: &Path,
    error: &serde_json::Error,
    document: &Document<'_>,
    schema: Subschema<'_>,
) -> Option<Finding> {
    let value = document.value(path)?;
    let Some(setting) = schema.find(path) else { return Some(unknown_setting(path, document, schema)) };
    let (message, hint) = match (setting.kind(), value) {
        (Kind::Object, Value::Map(_)) => {
            let is_missing = |name: &str| {
                let field = path.field(name);
                setting.requires(name) && document.value(&field).is_none() && !document.was_removed(&field)
            };
            let (name, field) = setting.fields().into_iter().find(|(name, _)| is_missing(name))?;
            (format!("`{path}` lacks `{name}`"), field.description().to_owned())
        }
        (Kind::Object, _) if path.0.is_empty() => {
            let hint = document.place(path).and_then(|place| spaces::hint(&place.text));
            (
                "expected a map of settings".to_owned(),
                hint.unwrap_or_else(|| "write `name: value`".to_owned()),
            )
        }
        (Kind::Object, _) => {
            (format!("`{path}`: expected a map of settings"), right_form(path, document, setting))
        }
        (Kind::Map, Value::Scalar(_) | Value::List(_)) => {
            (format!("`{path}`: expected a map"), right_form(path, document, setting))
        }
        // Address ranges may also be one string.
        (Kind::List, _) if error.to_string().ends_with("expected a sequence") => {
            (format!("`{path}`: expected a list"), right_form(path, document, setting))
        }
        (Kind::Number, Value::Scalar(Json::String(_))) => {
            (format!("`{path}`: expected a number"), right_form(path, document, setting))
        }
        (_, Value::Scalar(Json::Bool(_) | Json::Number(_)))
            if error.to_string().ends_with("expected a string") =>
        {
            (format!("`{path}`: expected a string"), quoted(path, document.place(path)))
        }
        (Kind::Enum, Value::Scalar(Json::String(word))) => {
            let words: Vec<_> = setting.words().into_iter().map(|(word, _)| word).collect();
            (format!("`{path}` cannot be `{word}`"), suggest(word, &words))
        }
        _ => (format!("`{path}`: {error}"), how_to_write(path, schema)),
    };
    let finding = Finding::new(path.to_string(), message).hint(hint);
    Some(Finding { place: document.place(path), ..finding })
}

/// Explains a problem, with its place if the configuration has a text.
pub(super) fn problem(problem: Problem, document: Option<&Document<'_>>) -> Finding {
    let place = document.and_then(|document| {
        let place =
            |path: &Path| if problem.is_name { document.place_of_name(path) } else { document.place(path) };
        // A setting that is not in the text has its default: show the innermost group around it.
        let group = |path: &Path| {
            (1..path.0.len()).rev().find_map(|length| document.place(&Path(path.0[..length].to_vec())))
        };
        problem.paths.iter().find_map(place).or_else(|| problem.paths.iter().find_map(group))
    });
    let path = problem.paths.first().map(ToString::to_string).unwrap_or_default();
    Finding { place, ..Finding::new(path, problem.message).hint(problem.hint) }
}

fn unknown_setting(path: &Path, document: &Document<'_>, schema: Subschema<'_>) -> Finding {
    let (name, group) = match path.0.split_last() {
        Some((Step::Field(name), group)) => (name.as_str(), Path(group.to_vec())),
        _ => ("", Path::default()),
    };
    let message = if group.0.is_empty() {
        format!("there is no setting `{name}`")
    } else {
        format!("`{group}` has no setting `{name}`")
    };
    let fields = schema.find(&group).map(Subschema::fields).unwrap_or_default();
    let known: Vec<_> = fields.into_iter().map(|(name, _)| name).collect();
    let (value, is_top_level) = (document.written(path), group.0.is_empty());
    let of_k3s = k3s::instead_of(name, &value, schema).filter(|_| is_top_level);
    let is_misspelled = nearest(name, &known).is_some_and(|near| strsim::osa_distance(name, near) <= 1);
    let hint = match (of_k3s, find_setting(name, schema, &Path::default())) {
        (Some(hint), _) => hint,
        (None, Some(path)) if !is_misspelled => format!("did you mean `{path}`?"),
        // The form in which messages and documents name settings.
        (None, None) if is_top_level && name.contains('.') && schema.find(&Path::to(name)).is_some() => {
            format!("write it like `{}`", form::nested(name, &value))
        }
        (None, _) => suggest(name, &known),
    };
    Finding { place: document.place_of_name(path), ..Finding::new(path.to_string(), message).hint(hint) }
}

/// Finds a setting of this name in any group.
fn find_setting(name: &str, group: Subschema<'_>, path: &Path) -> Option<Path> {
    let fields = group.fields();
    let here = fields.iter().find(|(field, _)| *field == name).map(|(field, _)| path.field(field));
    here.or_else(|| fields.iter().find_map(|(field, inner)| find_setting(name, *inner, &path.field(field))))
}

fn suggest(word: &str, known: &[&str]) -> String {
    match nearest(word, known) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("one of {}", known.iter().map(|k| format!("`{k}`")).collect::<Vec<_>>().join(", ")),
    }
}

/// Finds the known word for a misspelled one: up to a third of its letters may differ, or its end may be missing.
fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let plain = |word: &str| word.to_lowercase().replace(['-', '_'], "");
    let distance = |other: &&str| strsim::osa_distance(&plain(word), &plain(other));
    let near = known.iter().copied().min_by_key(distance)?;
    let begun = known.iter().copied().find(|other| word.len() > 3 && plain(other).starts_with(&plain(word)));
    (distance(&near) <= word.chars().count().div_ceil(3)).then_some(near).or(begun)
}

fn right_form(path: &Path, document: &Document<'_>, setting: Subschema<'_>) -> String {
    match form::corrected(setting, &document.written(path)) {
        Some(value) => format!("write it like `{}`", with_name(path, &flow(&value))),
        None => setting.description().into(),
    }
}

/// Takes the value from the text: as a number, `1.30` would lose its zero.
fn quoted(path: &Path, place: Option<Place>) -> String {
    let Some(Place { text, column, length, .. }) = place else { return "put it in quotes".into() };
    let value: String = text.chars().skip(column - 1).take(length).collect();
    format!("put it in quotes: `{}`", with_name(path, &format!("\"{value}\"")))
}

fn with_name(path: &Path, value: &str) -> String {
    match path.0.as_slice() {
        [.., Step::Field(name)] => format!("{name}: {value}"),
        [.., Step::Field(name), Step::Item(_)] => format!("{name}: [{value}]"),
        _ => value.to_owned(),
    }
}

fn how_to_write(path: &Path, schema: Subschema<'_>) -> String {
    // The description of a list is also that of its items.
    let fields = path.0.iter().rposition(|step| matches!(step, Step::Field(_))).map_or(0, |last| last + 1);
    let Some(setting) = schema.find(&Path(path.0[..fields].to_vec())) else { return String::new() };
    match (path.0.last(), setting.default()) {
        (Some(Step::Field(name)), Some(default @ (Json::String(_) | Json::Bool(_)))) => {
            format!("write it like `{name}: {}`", flow(default))
        }
        _ => setting.description().into(),
    }
}
