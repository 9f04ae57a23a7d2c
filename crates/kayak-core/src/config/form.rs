//! Rewrites a value of the wrong type in the form that its setting needs.

use serde_json::{Map, Value, json};

use super::annotated::flow;
use super::schema::{Kind, Subschema};

/// Returns what the user probably means, or else an example.
pub(super) fn corrected(setting: Subschema<'_>, value: &Value) -> Option<Value> {
    converted(setting, value).or_else(|| example(setting))
}

/// Returns `a: { b: VALUE }` for the path `a.b`.
pub(super) fn nested(path: &str, value: &Value) -> String {
    match path.rsplit_once('.') {
        Some((group, name)) => nested(group, &json!({ name: value })),
        None => format!("{path}: {}", flow(value)),
    }
}

fn converted(setting: Subschema<'_>, value: &Value) -> Option<Value> {
    match (setting.kind(), value) {
        (Kind::List, Value::String(text)) => {
            let item = setting.item()?;
            text.split(',').map(|part| converted(item, &part.trim().into())).collect()
        }
        (Kind::List, _) => Some(json!([converted(setting.item()?, value)?])),
        (Kind::Object | Kind::Map, Value::Object(_)) | (Kind::String, Value::String(_)) => {
            Some(value.clone())
        }
        (Kind::Object, Value::Bool(_)) => {
            let (name, _) =
                only(setting, Kind::Bool).filter(|(name, _)| matches!(*name, "enabled" | "server"))?;
            Some(json!({ name: value }))
        }
        (Kind::Object, Value::String(text)) => group(setting, text),
        (Kind::Object, Value::Array(items)) if items.len() == 1 => converted(setting, &items[0]),
        (Kind::Map, Value::Array(items)) => pairs(items.iter().map(Value::as_str)),
        (Kind::Map, Value::String(text)) => pairs(text.split(',').map(Some)),
        (Kind::Number, Value::String(text)) => text.trim().parse::<u32>().ok().map(Value::from),
        _ => None,
    }
}

/// Reads the short forms of Docker and kubectl, and a text that stands for the main setting of a group.
fn group(setting: Subschema<'_>, text: &str) -> Option<Value> {
    match setting.type_name() {
        Some("MountSettings") if text.contains(':') => {
            let mut parts = text.split(':');
            let mut mount = json!({ "host": parts.next(), "node": parts.next() });
            // Docker's mounts are writable by default.
            if parts.next().is_none_or(|options| !options.split(',').any(|option| option == "ro")) {
                mount["writable"] = true.into();
            }
            Some(mount)
        }
        Some("Taint") => {
            let (label, effect) = text.rsplit_once(':')?;
            Some(match label.split_once('=') {
                Some((key, value)) => json!({ "key": key, "value": value, "effect": effect }),
                None => json!({ "key": label, "effect": effect }),
            })
        }
        Some("BackupSettings") if text.starts_with('/') => Some(json!({ "directory": text })),
        Some("BackupSettings") if text.starts_with("s3://") => Some(json!({ "s3": text })),
        _ => {
            let required: Vec<_> =
                setting.fields().into_iter().filter(|(name, _)| setting.requires(name)).collect();
            let (name, _) = match required.as_slice() {
                [] => only(setting, Kind::String)?,
                [field] => *field,
                _ => return None,
            };
            Some(json!({ name: text }))
        }
    }
}

/// Returns the field of a kind if the group has exactly one.
fn only(group: Subschema<'_>, kind: Kind) -> Option<(&str, Subschema<'_>)> {
    let mut fields = group.fields().into_iter().filter(|(_, field)| field.kind() == kind);
    fields.next().filter(|_| fields.next().is_none())
}

/// Reads `NAME=VALUE` and `--flag`.
fn pairs<'a>(items: impl Iterator<Item = Option<&'a str>>) -> Option<Value> {
    let pair = |item: Option<&str>| {
        let item = item?.trim();
        let (name, value) = match item.split_once('=') {
            Some((name, value)) => (name, value.into()),
            None => (item.strip_prefix("--")?, true.into()),
        };
        Some((name.trim_start_matches('-').to_owned(), value))
    };
    items.map(pair).collect::<Option<Map<_, _>>>().map(Value::Object)
}

fn example(setting: Subschema<'_>) -> Option<Value> {
    if let Some(example) = setting.example() {
        return Some(example.clone());
    }
    match setting.kind() {
        Kind::Object => {
            let field = |(name, field): (&str, Subschema<'_>)| Some((name.to_owned(), example(field)?));
            let required = setting.fields().into_iter().filter(|(name, _)| setting.requires(name));
            let mut fields = required.map(field).collect::<Option<Map<_, _>>>()?;
            if fields.is_empty() {
                fields.extend([setting.fields().into_iter().find_map(field)?]);
            }
            Some(fields.into())
        }
        Kind::List => Some(json!([example(setting.item()?)?])),
        Kind::Map => Some(json!({ "NAME": "VALUE" })),
        Kind::Enum => setting.words().first().map(|(word, _)| (*word).into()),
        Kind::Bool | Kind::Number | Kind::String => setting.default().filter(|it| !it.is_null()).cloned(),
    }
}
