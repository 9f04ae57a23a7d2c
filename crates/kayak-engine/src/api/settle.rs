//! Omits the fields of an object that others have edited or removed since kayak applied it.

use kayak_core::object::Object;
use kayak_core::object::applied::removed_fields;
use kayak_core::object::fields::{self, Change};
use kayak_core::plan::Edit;
use kube::api::{Api, DynamicObject, Patch};
use serde_json::Value;

use super::conflict::{self, Resolution};
use super::{params, significant};

pub(super) struct Settled {
    /// The object as it would be after applying.
    pub(super) result: Value,
    pub(super) edits: Vec<Edit>,
}

/// Removes the fields from an object that others have edited or removed. A dry run of the API server finds them; `live`
/// is the object in the cluster.
pub(super) async fn settle(
    api: &Api<DynamicObject>,
    object: &mut Object,
    live: &Value,
) -> Result<Settled, kube::Error> {
    let (name, mut force) = (object.id().name, false);
    let mut edits = Vec::new();
    loop {
        match api.patch(&name, &params(force, true), &Patch::Apply(object.value())).await {
            Ok(applied) => {
                let result = significant(applied);
                let removed = omit_removed(object, live, &result);
                if removed.is_empty() {
                    return Ok(Settled { result, edits });
                }
                edits.extend(removed);
            }
            Err(error) => {
                let conflict = conflict::of(&error);
                match conflict.and_then(|conflict| conflict::resolve(conflict, object, live)) {
                    Some(Resolution::Omitted(edited)) => edits.extend(edited),
                    Some(Resolution::Force) => force = true,
                    None => return Err(error),
                }
            }
        }
    }
}

/// Omits fields that others removed and that applying would restore. A field that applying does not restore was not
/// removed: the API server drops empty fields.
fn omit_removed(object: &mut Object, live: &Value, result: &Value) -> Vec<Edit> {
    let secret = object.is_secret();
    let restored =
        removed_fields(object.value(), live).into_iter().filter(|field| fields::at(result, field).is_some());
    let edits = restored.filter_map(|field| {
        let desired = fields::at(object.value(), &field)?.to_string();
        let to = Some(if secret { "(secret)".to_owned() } else { desired });
        object.remove(&field).then_some(Edit { change: Change { field, from: None, to }, by: None })
    });
    edits.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn removed_fields_stay_removed_and_empty_fields_are_no_edits() {
        let value = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "x" },
            "spec": { "hostPID": false, "priority": 1, "nodeName": "n" },
        });
        let mut object = Object::new(value).unwrap().stamped_throughout();
        let mut live = object.value().clone();
        let mut result = live.clone();
        for field in ["hostPID", "priority"] {
            live["spec"].as_object_mut().unwrap().remove(field);
        }
        result["spec"].as_object_mut().unwrap().remove("hostPID");
        let edits = omit_removed(&mut object, &live, &result);
        let change = Change { field: ".spec.priority".into(), from: None, to: Some("1".into()) };
        assert_eq!(edits, [Edit { change, by: None }]);
        assert_eq!(object.value()["spec"], json!({ "hostPID": false, "nodeName": "n" }));
    }
}
