//! Describes edits of objects.

use crate::context::Context;
use crate::error::CommandError;
use crate::report::{self, Output};
use camino::Utf8Path;
use kayak_core::assets::{Content, is_secret};
use kayak_core::fields::Change;
use kayak_core::object::ObjectId;
use kayak_core::plan::{Edit, Fact, ObjectSeen, Plan, Skipped, Step};
use kayak_core::released;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::reconcile::Decision;
use serde::Serialize;
use similar::TextDiff;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// Describes an edit of an object.
pub fn edited(id: &ObjectId, edit: &Edit) -> String {
    let Change { field, from, to } = &edit.change;
    let by = edit.by.as_ref().map(|by| format!(", by `{by}`")).unwrap_or_default();
    format!("{id} {field} is {} instead of {}{by}", or_nothing(from.as_ref()), or_nothing(to.as_ref()))
}

pub fn or_nothing(value: Option<&String>) -> &str {
    value.map_or("nothing", String::as_str)
}
