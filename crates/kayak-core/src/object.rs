//! Kubernetes objects as kayak renders them.

pub mod applied;
pub mod fields;

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The label of objects that only kayak creates.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The annotation with the digest of the object as kayak last applied it. If the desired object has the same digest,
/// others made all differences in the cluster.
pub const APPLIED: &str = "kayak/applied";
/// The annotation with the digests of all fields, see [`Applied`](crate::object::applied::Applied). Rendered manifests do not
/// have it, to keep them readable.
pub const FIELDS: &str = "kayak/applied-fields";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    pub api_version: String,
    pub kind: String,
    /// `None` for cluster-scoped objects.
    pub namespace: Option<String>,
    pub name: String,
}

impl ObjectId {
    pub fn new(api_version: &str, kind: &str, namespace: Option<&str>, name: impl Into<String>) -> Self {
        let namespace = namespace.map(str::to_owned);
        Self { api_version: api_version.into(), kind: kind.into(), namespace, name: name.into() }
    }

    /// An object in `kube-system`.
    pub fn in_system(api_version: &str, kind: &str, name: impl Into<String>) -> Self {
        Self::new(api_version, kind, Some("kube-system"), name)
    }

    /// Whether a name such as `deployment/coredns` or `deployment/kube-system/coredns` means this object.
    pub fn is_called(&self, name: &str) -> bool {
        let short = format!("{}/{}", self.kind, self.name);
        name.eq_ignore_ascii_case(&short) || name.eq_ignore_ascii_case(&self.to_string())
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.kind.to_lowercase())?;
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("the object has no `{0}`")]
    Lacks(&'static str),
    #[error("the manifest is not YAML:\n{0}")]
    Syntax(String),
}

/// An object to apply.
#[derive(Clone, PartialEq)]
pub struct Object(Value);

impl Object {
    /// Fails without `apiVersion`, `kind` or `metadata.name`.
    pub fn new(value: Value) -> Result<Self, ObjectError> {
        for (pointer, name) in
            [("/apiVersion", "apiVersion"), ("/kind", "kind"), ("/metadata/name", "metadata.name")]
        {
            value.pointer(pointer).and_then(Value::as_str).ok_or(ObjectError::Lacks(name))?;
        }
        Ok(Self(value))
    }

    /// Parses all documents of a manifest file.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, ObjectError> {
        // A cluster of 1000 nodes has as many Node objects in one file.
        let options = serde_saphyr::options! { budget: serde_saphyr::budget! { max_documents: 16_384 } };
        let documents: Vec<Value> = serde_saphyr::from_multiple_with_options(text, options)
            .map_err(|e| ObjectError::Syntax(e.to_string()))?;
        documents.into_iter().filter(|d| !d.is_null()).map(Self::new).collect()
    }

    pub fn value(&self) -> &Value {
        &self.0
    }

    /// Removes a field by its path (see [`crate::object::fields`]). Returns whether it existed.
    pub fn remove(&mut self, field: &str) -> bool {
        crate::object::fields::remove(&mut self.0, field)
    }

    /// Adds the label [`MANAGED_BY`], except to Nodes and Namespaces, which others create too.
    #[must_use]
    pub fn labelled(mut self) -> Self {
        if !matches!(self.id().kind.as_str(), "Node" | "Namespace") {
            self.0["metadata"]["labels"][MANAGED_BY] = json!("kayak");
        }
        self
    }

    /// Removes the annotations [`APPLIED`] and [`FIELDS`].
    #[must_use]
    pub fn unstamped(mut self) -> Self {
        if let Some(metadata) = self.0["metadata"].as_object_mut()
            && let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        {
            annotations.remove(APPLIED);
            annotations.remove(FIELDS);
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
        self
    }

    /// Adds the annotation [`APPLIED`].
    #[must_use]
    pub fn stamped(self) -> Self {
        let object = self.unstamped();
        let digest = short_digest(object.0.to_string().as_bytes());
        object.annotated(APPLIED, &digest)
    }

    #[must_use]
    pub(crate) fn annotated(mut self, name: &str, value: &str) -> Self {
        self.0["metadata"]["annotations"][name] = json!(value);
        self
    }

    /// The digest in the annotation [`APPLIED`] of an object, also of one from the API.
    pub fn stamp(value: &Value) -> Option<&str> {
        value.pointer("/metadata/annotations")?.get(APPLIED)?.as_str()
    }

    pub fn is_secret(&self) -> bool {
        self.0["kind"] == "Secret"
    }

    pub fn id(&self) -> ObjectId {
        let text = |pointer: &str| self.0.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
        ObjectId {
            api_version: text("/apiVersion").unwrap_or_default(),
            kind: text("/kind").unwrap_or_default(),
            namespace: text("/metadata/namespace"),
            name: text("/metadata/name").unwrap_or_default(),
        }
    }
}

/// The SHA-256 of `bytes` in hexadecimal digits.
pub fn digest(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes))
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

/// The first 64 bits of the SHA-256 in hexadecimal digits.
pub fn short_digest(bytes: &[u8]) -> String {
    let mut digest = digest(bytes);
    digest.truncate(16);
    digest
}

/// Applies a JSON merge patch (RFC 7386).
pub fn merge(value: &mut Value, patch: &serde_json::Map<String, Value>) {
    if !value.is_object() {
        *value = Value::Object(serde_json::Map::new());
    }
    let Value::Object(fields) = value else { return };
    for (name, change) in patch {
        match change {
            Value::Null => {
                fields.remove(name);
            }
            Value::Object(patch) => merge(fields.entry(name).or_insert(Value::Null), patch),
            other => {
                fields.insert(name.clone(), other.clone());
            }
        }
    }
}

/// Writes a value as one YAML document.
pub fn to_yaml(value: &Value) -> String {
    // Serialising a JSON value cannot fail: every key is a string.
    serde_saphyr::to_string(value).unwrap_or_else(|e| format!("# cannot be written: {e}\n"))
}

/// Returns the items of a JSON array, and nothing for other values.
pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Builds an object from a literal of this crate, which always has the mandatory fields.
#[expect(clippy::expect_used, reason = "the snapshot tests cover all literals")]
pub(crate) fn object(value: Value) -> Object {
    Object::new(value).expect("literal objects have apiVersion, kind and name")
}

/// A user as the subject of a binding.
pub(crate) fn user(name: &str) -> Value {
    json!({ "kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": name })
}

/// A group as the subject of a binding.
pub(crate) fn group(name: &str) -> Value {
    json!({ "kind": "Group", "apiGroup": "rbac.authorization.k8s.io", "name": name })
}

/// A service account in `kube-system` as the subject of a binding.
pub(crate) fn account(name: &str) -> Value {
    json!({ "kind": "ServiceAccount", "name": name, "namespace": "kube-system" })
}

pub(crate) fn cluster_role(name: &str, rules: &Value) -> Object {
    object(json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRole",
        "metadata": { "name": name },
        "rules": rules,
    }))
}

pub(crate) fn cluster_role_binding(name: &str, role: &str, subject: &Value) -> Object {
    object(json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": { "name": name },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
        "subjects": [subject],
    }))
}

/// A role in a namespace, and its binding to one subject.
pub(crate) fn role_with_binding(namespace: &str, name: &str, subject: &Value, rules: &Value) -> [Object; 2] {
    let metadata = json!({ "name": name, "namespace": namespace });
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "Role",
        "metadata": metadata,
        "rules": rules,
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "RoleBinding",
        "metadata": metadata,
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name },
        "subjects": [subject],
    });
    [role, binding].map(object)
}

/// The service account of a component, with rights in all namespaces.
pub(crate) fn account_with_rights(component: &str, rules: &Value) -> Vec<Object> {
    let role = format!("kayak:{component}");
    vec![
        service_account(component),
        cluster_role(&role, rules),
        cluster_role_binding(&role, &role, &account(component)),
    ]
}

/// The Service of a component's pods.
pub(crate) fn service(component: &str, mut spec: Value) -> Object {
    spec["selector"] = json!({ "app.kubernetes.io/name": component });
    let metadata = json!({ "name": component, "namespace": "kube-system" });
    object(json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }))
}

/// A ConfigMap in `kube-system`.
pub(crate) fn config_map(name: &str, data: &Value) -> Object {
    object(json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name, "namespace": "kube-system" },
        "data": data,
    }))
}

/// A service account in `kube-system` whose token is mounted only on request.
pub(crate) fn service_account(name: &str) -> Object {
    service_account_in("kube-system", name)
}

pub(crate) fn service_account_in(namespace: &str, name: &str) -> Object {
    object(json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": { "name": name, "namespace": namespace },
        "automountServiceAccountToken": false,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_changes_only_with_the_object() {
        let object = |data: &str| {
            let value =
                json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "x" }, "data": data });
            Object::new(value).unwrap().labelled().stamped()
        };
        let once = object("a");
        assert_eq!(Object::stamp(once.value()).unwrap().len(), 16);
        assert_eq!(once.clone().stamped().value(), once.value());
        assert_ne!(Object::stamp(object("b").value()), Object::stamp(once.value()));
    }

    #[test]
    fn merge_changes_only_the_fields_of_the_patch() {
        let mut value = json!({ "kept": 1, "gone": 2, "deep": { "kept": 3, "new": 4 }, "list": [5, 6] });
        let patch = json!({ "gone": null, "deep": { "new": 7 }, "list": [8], "added": { "a": { "b": 9 } } });
        merge(&mut value, patch.as_object().unwrap());
        let merged =
            json!({ "kept": 1, "deep": { "kept": 3, "new": 7 }, "list": [8], "added": { "a": { "b": 9 } } });
        assert_eq!(value, merged);
    }
}
