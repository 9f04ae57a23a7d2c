//! Conflicts of server-side apply: fields that another field manager owns and has set otherwise.

use kayak_core::object::Object;
use kayak_core::object::applied::Applied;
use kayak_core::object::fields::{self, Change};
use kayak_core::plan::Edit;
use kube::core::Status;
use serde_json::Value;

pub(super) fn of(error: &kube::Error) -> Option<&Status> {
    match error {
        kube::Error::Api(status) if status.code == 409 && status.reason == "Conflict" => Some(status),
        _ => None,
    }
}

/// How the object can be applied in spite of a conflict.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Resolution {
    /// The edited fields were removed from the object.
    Omitted(Vec<Edit>),
    /// By force: all fields hold what kayak applied last. `kubectl rollout undo` restores and takes over fields so.
    Force,
}

/// Resolves a conflict, if possible; `live` is the object in the cluster. Omitting an edited field does not delete it:
/// kayak lost its ownership with the edit.
pub(super) fn resolve(conflict: &Status, object: &mut Object, live: &Value) -> Option<Resolution> {
    let secret = object.is_secret();
    let text = |value: Option<&Value>| value.map(|v| if secret { "(secret)".into() } else { v.to_string() });
    let causes = conflict.details.iter().flat_map(|details| &details.causes);
    let applied = Applied::read(live);
    let is_restored =
        |field: &str| fields::at(live, field).is_some_and(|value| applied.has_all(field, value));
    let (restored, edited): (Vec<_>, Vec<_>) = causes.partition(|cause| is_restored(&cause.field));
    let mut edits = Vec::new();
    for cause in edited {
        let change = Change {
            field: cause.field.clone(),
            from: text(fields::at(live, &cause.field)),
            to: text(fields::at(object.value(), &cause.field)),
        };
        if object.remove(&cause.field) {
            edits.push(Edit { change, by: manager(&cause.message) });
        }
    }
    match (edits.is_empty(), restored.is_empty()) {
        (false, _) => Some(Resolution::Omitted(edits)),
        (true, false) => Some(Resolution::Force),
        (true, true) => None,
    }
}

/// Parses the field manager's name from `conflict with "kubectl-edit" using apps/v1`.
fn manager(message: &str) -> Option<String> {
    message.split('"').nth(1).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A live object, which kayak applied with one replica, and the object that it would apply now, with two.
    fn deployments(replicas: u8) -> (Value, Object) {
        let object = |replicas: u8| {
            let value = json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "x" },
                "spec": { "replicas": replicas, "paused": false },
            });
            Object::new(value).unwrap().stamped_throughout()
        };
        let mut live = object(1).value().clone();
        live["spec"]["replicas"] = json!(replicas);
        (live, object(2))
    }

    fn conflict(fields: &[&str]) -> Status {
        let message = "conflict with \"kubectl\" using apps/v1";
        let cause = |field| json!({ "reason": "FieldManagerConflict", "message": message, "field": field });
        let causes: Vec<_> = fields.iter().map(cause).collect();
        let status = json!({ "status": "Failure", "code": 409, "reason": "Conflict", "message": "", "details": { "causes": causes } });
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn edited_fields_are_omitted_and_reported() {
        let (live, mut object) = deployments(3);
        let resolution = resolve(&conflict(&[".spec.replicas", ".spec.unknown"]), &mut object, &live);
        let change = Change { field: ".spec.replicas".into(), from: Some("3".into()), to: Some("2".into()) };
        assert_eq!(resolution, Some(Resolution::Omitted(vec![Edit { change, by: Some("kubectl".into()) }])));
        assert_eq!(object.value()["spec"], json!({ "paused": false }));
        assert_eq!(resolve(&conflict(&[".spec.unknown"]), &mut object, &live), None);
    }

    #[test]
    fn restored_fields_are_no_edits() {
        let (live, mut object) = deployments(1);
        let resolution = resolve(&conflict(&[".spec.replicas"]), &mut object, &live);
        assert_eq!(resolution, Some(Resolution::Force));
        assert_eq!(object.value()["spec"]["replicas"], json!(2));
    }
}
