//! Taints of nodes. For server-side apply, all taints of a node are one field, and the node controller changes it all
//! the time. So kayak does not own the field, but merges its taints into it.

use kayak_core::object::Object;
use kayak_core::object::applied::Applied;
use kayak_core::object::fields::Change;
use kayak_core::plan::Edit;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

use super::{FIELD_MANAGER, params, significant};

const FIELD: &str = ".spec.taints";

/// Splits an object into the part that is applied, and the taints that are merged.
pub(super) fn split(object: &Object) -> (Object, Vec<Value>) {
    let taints = if object.id().kind == "Node" { there(object.value()) } else { Vec::new() };
    let mut applied = object.clone();
    if !taints.is_empty() {
        applied.remove(FIELD);
    }
    (applied, taints)
}

/// Previews the change that merging the desired taints would make.
pub(super) fn change(live: &Value, desired: &[Value]) -> Option<Change> {
    differ(&there(live), &merge(live, desired, false))
}

/// Returns desired taints that others have removed or changed.
pub(super) fn edit(live: &Value, desired: &[Value]) -> Option<Edit> {
    let change = differ(&merge(live, desired, false), &merge(live, desired, true))?;
    Some(Edit { change, by: None })
}

fn differ(from: &[Value], to: &[Value]) -> Option<Change> {
    let text = |taints: &[Value]| Some(Value::from(taints).to_string());
    (from != to).then(|| Change { field: FIELD.into(), from: text(from), to: text(to) })
}

/// Merges the desired taints into a node, which is created if necessary. Fails if others change the node meanwhile.
pub(super) async fn ensure(
    api: &Api<DynamicObject>,
    node: &Object,
    desired: &[Value],
    force: bool,
) -> Result<(), kube::Error> {
    let name = node.id().name;
    let merged = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
    let live = match api.get_opt(&name).await? {
        Some(live) => live,
        None if desired.is_empty() => return Ok(()),
        None => {
            let node = node.clone().unstamped();
            api.patch(&name, &params(false, false), &Patch::Apply(node.value())).await?
        }
    };
    let version = live.metadata.resource_version.clone();
    let live = significant(live);
    let taints = merge(&live, desired, force);
    if taints == there(&live) {
        return Ok(());
    }
    let patch = json!({ "metadata": { "resourceVersion": version }, "spec": { "taints": taints } });
    api.patch(&name, &merged, &Patch::Merge(patch)).await.map(drop)
}

/// Adds the desired taints to those of others, and removes taints of kayak's that are no longer desired. A taint that
/// others have removed or changed since kayak set it stays so, unless `force` is set.
fn merge(live: &Value, desired: &[Value], force: bool) -> Vec<Value> {
    let (applied, there) = (Applied::read(live), there(live));
    let is_edited = |taint: &Value| !force && applied.has(FIELD, taint) && !there.contains(taint);
    let due: Vec<_> = desired.iter().filter(|taint| !is_edited(taint)).collect();
    let is_replaced = |taint: &Value| {
        due.iter().any(|due| *due != taint && due["key"] == taint["key"] && due["effect"] == taint["effect"])
    };
    let is_stale = |taint: &Value| applied.has(FIELD, taint) && !desired.contains(taint);
    let stay = there.iter().filter(|taint| !is_stale(taint) && !is_replaced(taint));
    stay.chain(due.iter().copied().filter(|due| !there.contains(due))).cloned().collect()
}

fn there(live: &Value) -> Vec<Value> {
    live.pointer("/spec/taints").and_then(Value::as_array).cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taint(key: &str, value: &str) -> Value {
        json!({ "key": key, "value": value, "effect": "NoSchedule" })
    }

    /// A node with the taints `there`; kayak has applied `applied` before.
    fn node(there: &[Value], applied: &[Value]) -> Value {
        let node = |taints: &[Value]| json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "n" }, "spec": { "taints": taints } });
        let stamped = Object::new(node(applied)).unwrap().stamped_throughout();
        let mut live = node(there);
        live["metadata"] = stamped.value()["metadata"].clone();
        live
    }

    #[test]
    fn desired_taints_are_added_to_those_of_others() {
        let others = taint("node.kubernetes.io/not-ready", "");
        let live = node(&[others.clone(), taint("mine", "old")], &[]);
        let desired = [taint("mine", "new")];
        let all = [others.clone(), taint("mine", "new")];
        assert_eq!(merge(&live, &desired, false), all);
        assert_eq!(change(&node(&all, &desired), &desired), None);
        assert_eq!(edit(&node(&all, &desired), &desired), None);
        assert_eq!(merge(&json!({}), &[], false), Vec::<Value>::new());
    }

    #[test]
    fn stale_taints_are_removed_and_those_of_others_stay() {
        let (old, others) = (taint("old", ""), taint("others", ""));
        let live = node(&[old.clone(), others.clone()], &[old]);
        assert_eq!(merge(&live, &[], false), [others]);
        assert!(change(&live, &[]).is_some());
    }

    #[test]
    fn edited_taints_stay_as_they_are_unless_forced() {
        let desired = [taint("gone", ""), taint("changed", "kayaks"), taint("new", "")];
        let there = [taint("changed", "owners")];
        let live = node(&there, &desired[..2]);
        assert_eq!(merge(&live, &desired, false), [taint("changed", "owners"), taint("new", "")]);
        assert_eq!(merge(&live, &desired, true), desired);
        assert!(edit(&live, &desired).is_some());
        assert_eq!(change(&node(&there, &desired[1..2]), &desired[1..2]), None);
    }

    #[test]
    fn applied_nodes_have_no_taints() {
        let value = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "n" }, "spec": { "taints": [taint("a", "")] } });
        let (applied, taints) = split(&Object::new(value).unwrap());
        assert_eq!(applied.value().pointer("/spec/taints"), None);
        assert_eq!(taints, [taint("a", "")]);
    }
}
