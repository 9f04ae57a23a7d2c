//! The text of a `cluster.yaml` as a tree in which every value knows its location.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value as Json};
use serde_saphyr::{Location, MessageFormatter as _, Spanned};

use super::finding::{Finding, Place};
use super::path::{Path, Step};
use super::schema::{Kind, Subschema};
use super::spaces;

/// A parsed text, from which values can be removed.
pub(super) struct Document<'a> {
    text: &'a str,
    root: Node,
    removed: Vec<Path>,
}

pub(super) struct Node {
    at: Location,
    value: Value,
}

pub(super) enum Value {
    Scalar(Json),
    List(Vec<Node>),
    Map(Vec<(Spanned<String>, Node)>),
}

impl<'a> Document<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, Finding> {
        let mut root: Node =
            serde_saphyr::from_str::<Spanned<Value>>(text).map(Node::from).map_err(|error| {
                let error = error.without_snippet();
                let place = error.location().and_then(|at| place(text, at));
                // `Display` would repeat the place.
                let message = serde_saphyr::UserMessageFormatter.format_message(error).into_owned();
                let hint = place.as_ref().and_then(|place| {
                    // A line without `: ` continues in the next one, where the parser fails.
                    let before = place.line.checked_sub(2).and_then(|index| text.lines().nth(index));
                    spaces::hint(&place.text).or_else(|| spaces::hint(before?))
                });
                Finding { place, hint, ..Finding::new("", message) }
            })?;
        if root.is_null() {
            root.value = Value::Map(Vec::new());
        }
        Ok(Self { text, root, removed: Vec::new() })
    }

    /// Returns the values for serde.
    pub(super) fn to_json(&self, schema: Subschema<'_>) -> Json {
        self.root.to_json(Some(schema))
    }

    pub(super) fn value(&self, path: &Path) -> Option<&Value> {
        self.root.find(path).map(|(_, node)| &node.value)
    }

    /// Returns a value as it is written, whatever its setting needs.
    pub(super) fn written(&self, path: &Path) -> Json {
        self.root.find(path).map_or(Json::Null, |(_, node)| node.to_json(None))
    }

    /// Returns the place of a scalar, or of the field name in front of a list or map.
    pub(super) fn place(&self, path: &Path) -> Option<Place> {
        let (name, node) = self.root.find(path)?;
        place(self.text, if matches!(node.value, Value::Scalar(_)) { node.at } else { name })
    }

    /// Returns the place of a field's name.
    pub(super) fn place_of_name(&self, path: &Path) -> Option<Place> {
        place(self.text, self.root.find(path)?.0)
    }

    pub(super) fn remove(&mut self, path: Path) {
        self.root.remove(&path.0);
        self.removed.push(path);
    }

    pub(super) fn was_removed(&self, path: &Path) -> bool {
        self.removed.contains(path)
    }
}

fn place(text: &str, at: Location) -> Option<Place> {
    let (line, column) = (usize::try_from(at.line()).ok()?, usize::try_from(at.column()).ok()?);
    let text = text.lines().nth(line.checked_sub(1)?)?;
    let rest = text.chars().count().saturating_sub(column.checked_sub(1)?);
    // Of a value with several lines, only the first is marked.
    let length = usize::try_from(at.span().len()).unwrap_or(1).clamp(1, rest.max(1));
    Some(Place { line, column, length, text: text.to_owned() })
}

impl Node {
    fn is_null(&self) -> bool {
        matches!(self.value, Value::Scalar(Json::Null))
    }

    /// Finds a value, and the location of its name or, in a list, of itself.
    fn find(&self, path: &Path) -> Option<(Location, &Self)> {
        path.0.iter().try_fold((self.at, self), |(_, node), step| match (step, &node.value) {
            (Step::Field(name), Value::Map(fields)) => {
                let (key, node) = fields.iter().find(|(key, _)| key.value == *name)?;
                Some((key.referenced, node))
            }
            (Step::Item(index), Value::List(items)) => items.get(*index).map(|item| (item.at, item)),
            _ => None,
        })
    }

    fn remove(&mut self, path: &[Step]) {
        match (path, &mut self.value) {
            ([Step::Field(name)], Value::Map(fields)) => fields.retain(|(key, _)| key.value != *name),
            ([Step::Field(name), rest @ ..], Value::Map(fields)) => {
                let inner = fields.iter_mut().filter(|(key, _)| key.value == *name);
                inner.for_each(|(_, node)| node.remove(rest));
            }
            ([Step::Item(index)], Value::List(items)) => drop(items.remove(*index)),
            ([Step::Item(index), rest @ ..], Value::List(items)) => items[*index].remove(rest),
            _ => self.value = Value::Map(Vec::new()),
        }
    }

    fn to_json(&self, schema: Option<Subschema<'_>>) -> Json {
        match &self.value {
            Value::Scalar(value) => value.clone(),
            // serde would fill a struct from a list, in the order of the struct's fields.
            Value::List(_) if schema.is_some_and(|schema| schema.kind() == Kind::Object) => Json::Null,
            Value::List(items) => {
                let schema = schema.and_then(Subschema::item);
                items.iter().map(|item| item.to_json(schema)).collect()
            }
            Value::Map(fields) => {
                let field = |(name, node): &(Spanned<String>, Self)| {
                    let schema = schema.and_then(|schema| schema.field(&name.value));
                    // `name:` without a value means the default.
                    let is_default = node.is_null() && schema.is_some_and(Subschema::accepts_null);
                    (!is_default).then(|| (name.value.clone(), node.to_json(schema)))
                };
                fields.iter().filter_map(field).collect()
            }
        }
    }
}

impl From<Spanned<Value>> for Node {
    fn from(spanned: Spanned<Value>) -> Self {
        Self { at: spanned.referenced, value: spanned.value }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// Like serde_json's, but with the locations of list items and fields.
struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        Ok(Value::Scalar(Json::Null))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Scalar(value.into()))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Scalar(value.into()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Scalar(value.into()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        let number = Number::from_f64(value).ok_or_else(|| E::custom("numbers must be finite"))?;
        Ok(Value::Scalar(number.into()))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element::<Spanned<Value>>()? {
            list.push(item.into());
        }
        Ok(Value::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut fields = Vec::new();
        while let Some((key, value)) = entries.next_entry::<Spanned<String>, Spanned<Value>>()? {
            fields.push((key, value.into()));
        }
        Ok(Value::Map(fields))
    }
}
