//! The fields that kayak last applied, as digests in an annotation of the object.
//!
//! The API server's records (`managedFields`) forget removed fields. They cannot distinguish a field that a user
//! removed from one that kayak never wrote.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::object::{FIELDS, Object, fields, short_digest};

/// Lists whose items server-side apply identifies by name.
const NAMED: [&str; 4] = ["containers", "initContainers", "env", "volumes"];
/// Lists with several writers. Each item counts as a field.
const SHARED: [&str; 1] = ["taints"];
const IDENTITY: [&str; 2] = ["apiVersion", "kind"];
/// Hexadecimal digits per field.
const DIGITS: usize = 8;

/// Digests of fields and their values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied(BTreeSet<String>);

impl Applied {
    /// The fields of an object without the annotations of [`Object::stamped`].
    pub fn of(desired: &Value) -> Self {
        let mut all = BTreeSet::new();
        each_field("", desired, &mut |path, value| {
            all.insert(digest(path, value));
        });
        Self(all)
    }

    /// Reads the annotation of an object from the API. Without it, the result is empty.
    pub fn read(live: &Value) -> Self {
        let annotations = live.pointer("/metadata/annotations");
        let digests = annotations.and_then(|all| all.get(FIELDS)?.as_str()).unwrap_or_default();
        let digests = digests.as_bytes().chunks(DIGITS);
        Self(digests.map(|digest| String::from_utf8_lossy(digest).into_owned()).collect())
    }

    pub(crate) fn text(&self) -> String {
        self.0.iter().map(String::as_str).collect()
    }

    /// Whether kayak applied a field with this value.
    pub fn has(&self, path: &str, value: &Value) -> bool {
        self.0.contains(&digest(path, value))
    }

    /// Whether kayak applied all fields below a path with these values.
    pub fn has_all(&self, path: &str, value: &Value) -> bool {
        let mut all = true;
        each_field(path, value, &mut |path, value| all &= self.has(path, value));
        all
    }
}

impl Object {
    /// Adds the annotations [`APPLIED`](crate::object::APPLIED) and [`FIELDS`].
    #[must_use]
    pub fn stamped_throughout(self) -> Self {
        let object = self.unstamped();
        let fields = Applied::of(object.value()).text();
        object.stamped().annotated(FIELDS, &fields)
    }
}

/// Returns the desired fields that kayak already applied and that are missing now, outermost ones only. The API
/// server itself drops some, such as empty ones.
pub fn removed_fields(desired: &Value, live: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect_removed("", desired, live, &Applied::read(live), &mut found);
    found
}

fn collect_removed(path: &str, desired: &Value, object: &Value, applied: &Applied, found: &mut Vec<String>) {
    let live = fields::at(object, path);
    if live.is_none() && applied.has_all(path, desired) {
        return found.push(path.to_owned());
    }
    // Values of different types cannot be compared.
    let is_alike =
        |live: &Value| (live.is_object(), live.is_array()) == (desired.is_object(), desired.is_array());
    if live.is_none_or(is_alike) {
        for (path, child) in children(path, desired) {
            collect_removed(&path, child, object, applied, found);
        }
    }
}

/// The children of a value, each with its path. Scalars and lists without names have none.
fn children<'a>(path: &str, value: &'a Value) -> Vec<(String, &'a Value)> {
    match value {
        Value::Object(map) => {
            // `apiVersion` and `kind` identify the object.
            let fields = map.iter().filter(|(key, _)| !path.is_empty() || !IDENTITY.contains(&key.as_str()));
            fields.map(|(key, child)| (format!("{path}.{key}"), child)).collect()
        }
        Value::Array(list) if is_in(path, &NAMED) && list.iter().all(|item| item["name"].is_string()) => {
            list.iter().map(|item| (format!("{path}[name={}]", item["name"]), item)).collect()
        }
        _ => Vec::new(),
    }
}

fn each_field(path: &str, value: &Value, report: &mut impl FnMut(&str, &Value)) {
    if let (true, Value::Array(list)) = (is_in(path, &SHARED), value) {
        return list.iter().for_each(|item| report(path, item));
    }
    let children = children(path, value);
    if children.is_empty() {
        return report(path, value);
    }
    for (path, child) in children {
        each_field(&path, child, report);
    }
}

fn is_in(path: &str, keys: &[&str]) -> bool {
    keys.iter().any(|key| path.strip_suffix(key).is_some_and(|rest| rest.ends_with('.')))
}

fn digest(path: &str, value: &Value) -> String {
    let mut digest = short_digest(format!("{path}={value}").as_bytes());
    digest.truncate(DIGITS);
    digest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn desired(spec: &Value) -> Object {
        let value = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "x" }, "spec": spec,
        });
        Object::new(value).unwrap().stamped_throughout()
    }

    fn spec() -> Value {
        json!({
            "replicas": 1,
            "strategy": { "type": "x", "rolling": { "surge": 1 } },
            "containers": [
                { "name": "a", "args": ["1"], "ports": [{ "name": "p", "port": 1 }] },
                { "name": "b", "image": "i" },
            ],
        })
    }

    #[test]
    fn removed_fields_are_found() {
        let applied = desired(&spec());
        let mut live = applied.value().clone();
        assert_eq!(removed_fields(applied.value(), &live), Vec::<String>::new());
        live["spec"].as_object_mut().unwrap().remove("strategy");
        live["spec"]["containers"][0].as_object_mut().unwrap().remove("args");
        live["spec"]["containers"].as_array_mut().unwrap().remove(1);
        live["spec"]["replicas"] = json!(3);
        let there = [".spec.containers[name=\"a\"].args", ".spec.containers[name=\"b\"]", ".spec.strategy"];
        assert_eq!(removed_fields(applied.value(), &live), there);
        assert!(there.iter().all(|path| fields::at(applied.value(), path).is_some()));
    }

    #[test]
    fn new_fields_are_not_taken_for_removed_ones() {
        let mut live = desired(&spec()).value().clone();
        live["spec"].as_object_mut().unwrap().remove("strategy");
        live["spec"].as_object_mut().unwrap().remove("replicas");
        let mut new = spec();
        new["replicas"] = json!(2);
        new["strategy"]["rolling"]["unavailable"] = json!(0);
        new["paused"] = json!(false);
        assert_eq!(
            removed_fields(desired(&new).value(), &live),
            [".spec.strategy.rolling.surge", ".spec.strategy.type"]
        );
        // Without the annotation nothing is known.
        live["metadata"].as_object_mut().unwrap().remove("annotations");
        assert_eq!(removed_fields(desired(&spec()).value(), &live), Vec::<String>::new());
    }

    #[test]
    fn lists_without_names_are_one_field_except_shared_ones() {
        let of = |items: Value| desired(&json!({ "taints": items, "tolerations": items }));
        let (both, one) = (of(json!([{ "key": "a" }, { "key": "b" }])), of(json!([{ "key": "a" }])));
        let applied = Applied::read(both.value());
        assert!(applied.has(".spec.taints", &json!({ "key": "a" })));
        assert!(!applied.has(".spec.tolerations", &json!({ "key": "a" })));
        assert_eq!(removed_fields(both.value(), one.value()), Vec::<String>::new());
    }
}
