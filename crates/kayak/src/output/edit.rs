//! Describes edits of objects.

use kayak_core::object::ObjectId;
use kayak_core::object::fields::Change;
use kayak_core::plan::Edit;

/// Describes an edit of an object.
pub fn edited(id: &ObjectId, edit: &Edit) -> String {
    let Change { field, from, to } = &edit.change;
    let by = edit.by.as_ref().map(|by| format!(", by `{by}`")).unwrap_or_default();
    format!("{id} {field} is {} instead of {}{by}", or_nothing(from.as_ref()), or_nothing(to.as_ref()))
}

pub fn or_nothing(value: Option<&String>) -> &str {
    value.map_or("nothing", String::as_str)
}
