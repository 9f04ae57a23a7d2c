//! Previews of server-side apply: what it would change, and which fields others have edited.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use kayak_core::base::names::{CORDONED, KUBE_APISERVER};
use kayak_core::config::ControllerLabel;
use kayak_core::object::fields::{self, Change};
use kayak_core::object::{APPLIED, FIELDS, MANAGED_BY, Object, ObjectId};
use kayak_core::operations::upgrade::version;
use kayak_core::plan::{ApiSeen, Edit, ObjectSeen, is_control_plane, is_optional};
use kube::api::{Api, DynamicObject, ListParams};
use serde_json::Value;

use super::settle::{Settled, settle};
use super::{ApiError, PARALLEL, get, handle, resource, significant, taints};

/// Previews all desired objects, and lists objects of kayak's that are no longer desired.
pub async fn preview(client: &kube::Client, objects: &[Object]) -> Result<ApiSeen, ApiError> {
    let desired = stream::iter(objects).map(|object| preview_one(client, object)).buffer_unordered(PARALLEL);
    let is_api_server = |id: &ObjectId| is_control_plane(id) && id.name == KUBE_APISERVER;
    let api_server = objects.iter().find(|object| is_api_server(&object.id()));
    let live = async {
        match api_server {
            Some(object) => get(client, &object.id()).await,
            None => Ok(None),
        }
    };
    let (desired, stale_objects, live, nodes) = tokio::try_join!(
        desired.try_collect::<BTreeMap<_, _>>(),
        stale_objects(client, objects),
        live,
        nodes(client)
    )?;
    let version = |object: &Value| {
        let image = object.pointer("/spec/template/spec/containers/0/image")?.as_str()?;
        Some(version(image).to_owned())
    };
    let versions = live.as_ref().zip(api_server);
    let versions = versions.and_then(|(live, new)| Some([version(&live.data)?, version(new.value())?]));
    let controllers = live.as_ref().and_then(controller_label);
    let cordoned = nodes.iter().filter(|node| node["metadata"]["annotations"][CORDONED].is_string());
    let cordoned = cordoned.filter_map(|node| Some(node["metadata"]["name"].as_str()?.to_owned())).collect();
    let joined = versions.as_ref().zip(controllers.as_ref());
    let joined =
        joined.map(|([_, to], label)| crate::api::programs::of_joined(&nodes, to, label)).unwrap_or_default();
    Ok(ApiSeen { objects: desired, stale_objects, controllers, cordoned, joined, versions })
}

/// Returns the label that the running API server selects nodes by.
fn controller_label(api_server: &DynamicObject) -> Option<ControllerLabel> {
    let selector = api_server.data.pointer("/spec/template/spec/nodeSelector")?.as_object()?;
    // If a user has added a second label, it is unknown which of them is kayak's.
    let (name, value) = selector.iter().next().filter(|_| selector.len() == 1)?;
    Some(ControllerLabel { name: name.clone(), value: value.as_str()?.to_owned() })
}

pub(crate) async fn nodes(client: &kube::Client) -> Result<Vec<Value>, ApiError> {
    super::list(client, "v1", "Node").await
}

pub async fn preview_one(
    client: &kube::Client,
    desired: &Object,
) -> Result<(ObjectId, ObjectSeen), ApiError> {
    let id = desired.id();
    let Some(live) = get(client, &id).await? else { return Ok((id, ObjectSeen::Missing)) };
    let live = significant(live);
    if is_optional(&id) && Object::stamp(&live).is_none() {
        return Err(ApiError::Foreign(id));
    }
    let (mut object, taints) = taints::split(desired);
    let settled = settle(&handle(client, &id), &mut object, &live).await;
    let Settled { result, mut edits } = settled.map_err(ApiError::object("preview", &id))?;
    let mut changes = fields::changes(&live, &result, desired.is_secret());
    changes.extend(taints::change(&live, &taints));
    edits.extend(taints::edit(&live, &taints));
    Ok((id, classify(desired, &live, changes, edits)))
}

/// Distinguishes changes by kayak from edits by others. If kayak would apply the same object as last time, every difference is
/// an edit: a removed field has no owner, so it causes no conflict.
fn classify(desired: &Object, live: &Value, mut changes: Vec<Change>, mut edits: Vec<Edit>) -> ObjectSeen {
    // This annotation follows from the other fields. Objects that were applied by hand lack it.
    let fields = format!(".metadata.annotations.{FIELDS}");
    changes.retain(|change| change.field != fields);
    if Object::stamp(live) == Object::stamp(desired.value()) {
        edits.extend(changes.into_iter().map(|change| Edit { change, by: None }));
        return ObjectSeen::Present { changes: Vec::new(), edits };
    }
    let stamp = format!(".metadata.annotations.{APPLIED}");
    let (stamps, mut changes): (Vec<_>, Vec<_>) = changes.into_iter().partition(|c| c.field == stamp);
    if changes.is_empty() {
        changes = stamps;
    }
    ObjectSeen::Present { changes, edits }
}

/// Lists objects with kayak's label that are not desired, of the kinds that kayak creates.
async fn stale_objects(client: &kube::Client, objects: &[Object]) -> Result<Vec<ObjectId>, ApiError> {
    let desired: BTreeSet<_> = objects.iter().map(Object::id).collect();
    let managed = |object: &&Object| {
        object.value().pointer("/metadata/labels").is_some_and(|l| !l[MANAGED_BY].is_null())
    };
    let mut kinds: BTreeSet<_> =
        objects.iter().filter(managed).map(Object::id).map(|id| (id.api_version, id.kind)).collect();
    // Clusters of format 1 have private keys in Secrets.
    kinds.insert(("v1".to_owned(), "Secret".to_owned()));
    // Only add-ons have these, which may be disabled now.
    let of_add_ons =
        [("apiregistration", "APIService"), ("networking", "IngressClass"), ("storage", "StorageClass")];
    kinds.extend(of_add_ons.map(|(group, kind)| (format!("{group}.k8s.io/v1"), kind.to_owned())));
    // The API creates Endpoints for Services, and copies the labels.
    kinds.remove(&("v1".to_owned(), "Endpoints".to_owned()));
    let found: Vec<Vec<ObjectId>> = stream::iter(kinds)
        .map(|(api_version, kind)| list(client, api_version, kind))
        .buffer_unordered(PARALLEL)
        .try_collect()
        .await?;
    let mut stale_objects: Vec<_> = found.into_iter().flatten().filter(|id| !desired.contains(id)).collect();
    stale_objects.sort();
    Ok(stale_objects)
}

async fn list(client: &kube::Client, api_version: String, kind: String) -> Result<Vec<ObjectId>, ApiError> {
    let api: Api<DynamicObject> = Api::all_with(client.clone(), &resource(&api_version, &kind));
    let labelled = ListParams::default().labels(&format!("{MANAGED_BY}=kayak"));
    let listed = api.list_metadata(&labelled).await;
    let listed = listed.map_err(|source| ApiError::List { kind: kind.clone(), source: Box::new(source) })?;
    let id = |metadata: kube::core::ObjectMeta| ObjectId {
        api_version: api_version.clone(),
        kind: kind.clone(),
        namespace: metadata.namespace,
        name: metadata.name.unwrap_or_default(),
    };
    // Dependents, such as the ReplicaSets of a Deployment, are deleted with their owner.
    let own = listed.items.into_iter().filter(|item| item.metadata.owner_references.is_none());
    Ok(own.map(|item| id(item.metadata)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(data: &str) -> Object {
        let value = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "x" }, "data": { "a": data } });
        Object::new(value).unwrap().stamped()
    }

    #[test]
    fn differences_are_edits_unless_kayak_would_apply_something_new() {
        let change = Change { field: ".data.a".into(), from: None, to: Some("1".into()) };
        let seen = classify(&object("1"), object("1").value(), vec![change.clone()], Vec::new());
        let edit = Edit { change: change.clone(), by: None };
        assert_eq!(seen, ObjectSeen::Present { changes: vec![], edits: vec![edit] });
        let seen = classify(&object("1"), object("0").value(), vec![change.clone()], Vec::new());
        assert_eq!(seen, ObjectSeen::Present { changes: vec![change], edits: vec![] });
    }

    #[test]
    fn a_new_digest_is_reported_only_without_other_changes() {
        let stamp = Change { field: ".metadata.annotations.kayak/applied".into(), from: None, to: None };
        let other = Change { field: ".data.a".into(), from: None, to: None };
        let both = classify(&object("1"), object("0").value(), vec![stamp.clone(), other.clone()], vec![]);
        assert_eq!(both, ObjectSeen::Present { changes: vec![other], edits: vec![] });
        let alone = classify(&object("1"), object("0").value(), vec![stamp.clone()], vec![]);
        assert_eq!(alone, ObjectSeen::Present { changes: vec![stamp], edits: vec![] });
    }
}
