//! Untyped objects, for kinds that users may create.
//!
//! A list or watch of typed objects fails as a whole if one object cannot be parsed. An example is a time in the last
//! days of the year 9999, which Go accepts and `jiff` does not. So a user could stop all work on the other objects.
//! [`Raw`] objects are parsed one by one.

use std::borrow::Cow;
use std::marker::PhantomData;

use kube::Resource;
use kube::api::ObjectMeta;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// An object of the kind `K`, which may be malformed.
#[derive(Debug, Clone)]
pub(crate) struct Raw<K> {
    /// Names, UID and version only.
    metadata: ObjectMeta,
    value: Value,
    kind: PhantomData<K>,
}

impl<K> Raw<K> {
    /// Returns the object without `managedFields`.
    pub(crate) fn into_value(self) -> Value {
        self.value
    }

    pub(crate) fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.value["metadata"]["labels"][name].as_str()
    }
}

impl<'de, K: Resource<DynamicType = ()>> Deserialize<'de> for Raw<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut object = serde_json::Map::deserialize(deserializer)?;
        // Items of a list do not have them.
        object.insert("apiVersion".into(), K::api_version(&()).into());
        object.insert("kind".into(), K::kind(&()).into());
        // They are not needed, and a user may write malformed ones.
        if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
            metadata.remove("managedFields");
        }
        let value = Value::Object(object);
        let text = |field: &str| value["metadata"][field].as_str().map(str::to_owned);
        let metadata = ObjectMeta {
            name: text("name"),
            namespace: text("namespace"),
            uid: text("uid"),
            resource_version: text("resourceVersion"),
            ..ObjectMeta::default()
        };
        Ok(Self { metadata, value, kind: PhantomData })
    }
}

impl<K: Resource<DynamicType = ()>> Resource for Raw<K> {
    type DynamicType = ();
    type Scope = K::Scope;

    fn kind((): &()) -> Cow<'_, str> {
        K::kind(&())
    }

    fn group((): &()) -> Cow<'_, str> {
        K::group(&())
    }

    fn version((): &()) -> Cow<'_, str> {
        K::version(&())
    }

    fn plural((): &()) -> Cow<'_, str> {
        K::plural(&())
    }

    fn metadata_api() -> bool {
        K::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Escapes a name for a path of the API. kube does not escape names, and some kinds allow almost any.
pub(crate) fn path_segment(name: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => char::from(byte).to_string(),
        other => format!("%{other:02X}"),
    };
    name.bytes().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use kube::core::{ObjectList, WatchEvent};

    use super::*;

    /// A time that Go accepts, and `jiff` does not.
    const LAST_SECOND: &str = "9999-12-31T23:59:59Z";

    #[test]
    fn malformed_object_does_not_hide_others_in_a_list() {
        let list = format!(
            r#"{{ "apiVersion": "v1", "kind": "PodList", "metadata": {{ "resourceVersion": "7" }}, "items": [
                {{ "metadata": {{ "name": "broken", "creationTimestamp": "{LAST_SECOND}" }} }},
                {{ "metadata": {{ "name": "odd", "managedFields": [{{ "time": "{LAST_SECOND}" }}] }} }},
                {{ "metadata": {{ "name": "good", "annotations": {{ "a": "b" }} }} }} ] }}"#
        );
        assert!(serde_json::from_str::<ObjectList<Pod>>(&list).is_err());
        let list: ObjectList<Raw<Pod>> = serde_json::from_str(&list).unwrap();
        let parsed: Vec<_> =
            list.items.iter().map(|pod| (pod.name(), Pod::deserialize(&pod.value).is_ok())).collect();
        assert_eq!(parsed, [("broken", false), ("odd", true), ("good", true)]);
        assert_eq!(list.items[2].clone().into_value()["kind"], "Pod");
    }

    #[test]
    fn watch_continues_after_a_malformed_object() {
        let event = format!(
            r#"{{ "type": "ADDED", "object": {{ "kind": "Pod", "apiVersion": "v1",
                 "metadata": {{ "name": "broken", "resourceVersion": "8", "creationTimestamp": "{LAST_SECOND}" }} }} }}"#
        );
        let WatchEvent::Added(pod) = serde_json::from_str::<WatchEvent<Raw<Pod>>>(&event).unwrap() else {
            panic!("{event}")
        };
        assert_eq!((pod.name(), pod.meta().resource_version.as_deref()), ("broken", Some("8")));
    }

    #[test]
    fn names_are_escaped_for_paths() {
        assert_eq!(path_segment("csr-2x7.a_b~c"), "csr-2x7.a_b~c");
        assert_eq!(path_segment("! a b"), "%21%20a%20b");
        assert_eq!(path_segment("other?é#"), "other%3F%C3%A9%23");
    }
}
