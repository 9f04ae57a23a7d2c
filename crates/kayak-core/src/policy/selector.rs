//! Kubernetes' label selectors.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::object::list;

pub(super) type Labels = BTreeMap<String, String>;

pub(super) fn labels(map: &Value) -> Labels {
    let entries = map.as_object().into_iter().flatten();
    entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Selects the objects that meet all requirements.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Selector(Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Requirement {
    In(String, Vec<String>),
    NotIn(String, Vec<String>),
    Exists(String),
    DoesNotExist(String),
}

impl Selector {
    pub(super) fn of(selector: &Value) -> Self {
        let equal = labels(&selector["matchLabels"]).into_iter();
        let expressions = list(&selector["matchExpressions"]).map(|expression| {
            let key = expression["key"].as_str().unwrap_or_default().to_owned();
            let values = list(&expression["values"]).filter_map(Value::as_str).map(str::to_owned).collect();
            match expression["operator"].as_str() {
                Some("In") => Requirement::In(key, values),
                Some("NotIn") => Requirement::NotIn(key, values),
                Some("Exists") => Requirement::Exists(key),
                Some("DoesNotExist") => Requirement::DoesNotExist(key),
                // The API refuses other operators.
                _ => Requirement::In(key, Vec::new()),
            }
        });
        Self(equal.map(|(key, value)| Requirement::In(key, vec![value])).chain(expressions).collect())
    }

    pub(super) fn matches(&self, labels: &Labels) -> bool {
        let is_in = |key, values: &[String]| labels.get(key).is_some_and(|value| values.contains(value));
        self.0.iter().all(|requirement| match requirement {
            Requirement::In(key, values) => is_in(key, values),
            Requirement::NotIn(key, values) => !is_in(key, values),
            Requirement::Exists(key) => labels.contains_key(key),
            Requirement::DoesNotExist(key) => !labels.contains_key(key),
        })
    }

    /// Returns a label that all selected objects have.
    pub(super) fn required_label(&self) -> Option<(&str, &str)> {
        self.0.iter().find_map(|requirement| match requirement {
            Requirement::In(key, values) if values.len() == 1 => Some((key.as_str(), values[0].as_str())),
            Requirement::In(..)
            | Requirement::NotIn(..)
            | Requirement::Exists(_)
            | Requirement::DoesNotExist(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn operators_treat_a_missing_label_as_kubernetes_does() {
        let objects = [json!({ "app": "web" }), json!({ "app": "db" }), json!({})].map(|it| labels(&it));
        let selected = |selector: Value| objects.each_ref().map(|it| Selector::of(&selector).matches(it));
        let by = |operator: &str| {
            selected(
                json!({ "matchExpressions": [{ "key": "app", "operator": operator, "values": ["web"] }] }),
            )
        };
        assert_eq!(selected(json!({})), [true, true, true]);
        assert_eq!(selected(json!({ "matchLabels": { "app": "db" } })), [false, true, false]);
        assert_eq!(selected(json!({ "matchLabels": { "app": "db", "tier": "a" } })), [false; 3]);
        assert_eq!(by("In"), [true, false, false]);
        assert_eq!(by("NotIn"), [false, true, true]);
        assert_eq!(by("Exists"), [true, true, false]);
        assert_eq!(by("DoesNotExist"), [false, false, true]);
    }
}
