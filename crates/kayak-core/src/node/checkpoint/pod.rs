//! Turns a running pod into a static pod. References to API objects become files and values, since kubelets reject
//! them in static pods (`HasAPIObjectReference` in Kubernetes' `pkg/api/pod/util.go`).

mod environment;
mod volumes;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::uid;
use crate::base::names::CHECKPOINT_PREFIX;

/// Names the pod that a checkpoint is a copy of.
pub const ORIGINAL_ANNOTATION: &str = "kayak/checkpoint-of";
/// The liveness probe's `initialDelaySeconds`, since there is no startup probe.
const FIRST_PROBE: u64 = 60;
/// Seconds between SIGTERM and SIGKILL. A checkpoint stops when its successor is ready.
const GRACE: u64 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Secret,
    ConfigMap,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Secret => "Secret",
            Self::ConfigMap => "ConfigMap",
        }
    }
}

/// The data of an object. It may be secret.
pub type Data = BTreeMap<String, Vec<u8>>;

/// The data of a pod's Secrets and ConfigMaps. It has no `Debug`, as it may be secret.
#[derive(Clone, Default)]
pub struct Sources(BTreeMap<(Kind, String), Data>);

impl Sources {
    /// Adds an object from the API.
    pub fn add(&mut self, kind: Kind, name: &str, object: &Value) -> Result<(), Refusal> {
        let fields = |field: &str| object[field].as_object().into_iter().flatten();
        let invalid =
            |key: &str| Refusal::InvalidData { kind: kind.name(), name: name.into(), key: key.into() };
        let mut data = Data::new();
        let encoded = match kind {
            Kind::Secret => "data",
            Kind::ConfigMap => "binaryData",
        };
        for (key, value) in fields(encoded) {
            let bytes = value.as_str().and_then(|text| BASE64.decode(text).ok());
            data.insert(key.clone(), bytes.ok_or_else(|| invalid(key))?);
        }
        if kind == Kind::ConfigMap {
            for (key, value) in fields("data") {
                let text = value.as_str().ok_or_else(|| invalid(key))?;
                data.insert(key.clone(), text.as_bytes().to_vec());
            }
        }
        self.0.insert((kind, name.to_owned()), data);
        Ok(())
    }

    /// Returns `None` if an optional object is missing.
    fn object(&self, kind: Kind, reference: &Value) -> Result<Option<&Data>, Refusal> {
        let name = text(reference, "name").or_else(|| text(reference, "secretName")).unwrap_or_default();
        match self.0.get(&(kind, name.to_owned())) {
            Some(data) => Ok(Some(data)),
            None if reference["optional"] == true => Ok(None),
            None => Err(Refusal::MissingObject { kind: kind.name(), name: name.into() }),
        }
    }

    /// Returns `None` if an optional object or key is missing.
    fn value(&self, kind: Kind, reference: &Value) -> Result<Option<&Vec<u8>>, Refusal> {
        let Some(data) = self.object(kind, reference)? else { return Ok(None) };
        let key = text(reference, "key").unwrap_or_default();
        match data.get(key) {
            Some(value) => Ok(Some(value)),
            None if reference["optional"] == true => Ok(None),
            None => Err(Refusal::MissingKey {
                kind: kind.name(),
                name: text(reference, "name").unwrap_or_default().into(),
                key: key.into(),
            }),
        }
    }
}

/// Why a pod cannot have a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the volume `{volume}` is a {kind}, which needs the API")]
    Volume { volume: String, kind: String },
    #[error("`{0}` needs the API")]
    Field(&'static str),
    #[error("the resource `{0}` needs the API")]
    Resource(String),
    #[error("its {kind} `{name}` does not exist")]
    MissingObject { kind: &'static str, name: String },
    #[error("its {kind} `{name}` has no `{key}`")]
    MissingKey { kind: &'static str, name: String, key: String },
    #[error("`{key}` of its {kind} `{name}` cannot be used")]
    InvalidData { kind: &'static str, name: String, key: String },
    #[error("`{path}` leads out of the volume `{volume}`")]
    Path { volume: String, path: String },
    #[error("it has no `{0}`")]
    MissingField(&'static str),
    #[error(
        "the volume `{0}` is a service account token, which the API rejects once the pod is deleted; set \
         `automountServiceAccountToken: false`"
    )]
    Token(String),
    #[error(
        "the variable or Secret `{0}` of its environment would be visible to all who may read pods; mount the \
         Secret as a volume"
    )]
    Variable(String),
    #[error("the pod itself could not start while a checkpoint uses its `hostPort` {0}")]
    HostPort(u64),
    #[error("its `restartPolicy` is {0}, and a checkpoint could run it a second time")]
    RunsOnce(String),
}

/// A file of a volume. It has no `Debug`, as it may be secret.
#[derive(Clone, PartialEq, Eq)]
pub struct File {
    pub content: Vec<u8>,
    /// Unix permissions.
    pub mode: u32,
}

/// A checkpoint's static pod and files.
#[derive(Clone, PartialEq)]
pub struct Resolved {
    /// The manifest. Its environment variables may be secret.
    pub pod: Value,
    /// Files by their paths in the generation.
    pub files: BTreeMap<String, File>,
}

/// Returns the Secrets and ConfigMaps that a pod uses.
pub fn references(pod: &Value) -> BTreeSet<(Kind, String)> {
    let mut found = BTreeSet::new();
    let mut add = |kind, reference: &Value, field: &str| {
        found.extend(text(reference, field).map(|name| (kind, name.to_owned())));
    };
    for container in containers(pod) {
        for source in list(container, "envFrom") {
            add(Kind::Secret, &source["secretRef"], "name");
            add(Kind::ConfigMap, &source["configMapRef"], "name");
        }
        for variable in list(container, "env") {
            add(Kind::Secret, &variable["valueFrom"]["secretKeyRef"], "name");
            add(Kind::ConfigMap, &variable["valueFrom"]["configMapKeyRef"], "name");
        }
    }
    for volume in list(&pod["spec"], "volumes") {
        add(Kind::Secret, &volume["secret"], "secretName");
        add(Kind::ConfigMap, &volume["configMap"], "name");
        for source in list(&volume["projected"], "sources") {
            add(Kind::Secret, &source["secret"], "name");
            add(Kind::ConfigMap, &source["configMap"], "name");
        }
    }
    found
}

/// Makes a checkpoint of a component's pod on `node`. The volumes' files will be in `directory`.
pub fn resolve(
    pod: &Value,
    component: &str,
    node: &str,
    directory: &str,
    sources: &Sources,
) -> Result<Resolved, Refusal> {
    let spec = pod["spec"].as_object().ok_or(Refusal::MissingField("spec"))?;
    let namespace =
        pod["metadata"]["namespace"].as_str().ok_or(Refusal::MissingField("metadata.namespace"))?;
    for field in ["resourceClaims", "runtimeClassName"] {
        if spec.get(field).is_some_and(|value| !value.is_null() && *value != json!([])) {
            return Err(Refusal::Field(field));
        }
    }
    let name = format!("{CHECKPOINT_PREFIX}{component}");
    let (volumes, files) =
        volumes::resolve(&list(&pod["spec"], "volumes").collect::<Vec<_>>(), directory, sources)?;
    let mut spec: serde_json::Map<_, _> = spec
        .iter()
        .filter(|(field, _)| KEPT.contains(&field.as_str()))
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect();
    for field in ["initContainers", "containers"] {
        if let Some(Value::Array(containers)) = spec.get_mut(field) {
            for one in containers {
                container(one, &volumes, sources)?;
            }
        }
    }
    spec.insert("volumes".into(), volumes.into_iter().map(|volume| volume.value).collect());
    // Checkpoints run on nodes that are not ready. Without requests they preempt no other pod.
    spec.insert("priorityClassName".into(), json!("system-node-critical"));
    spec.insert("tolerations".into(), json!([{ "operator": "Exists" }]));
    spec.insert("enableServiceLinks".into(), json!(false));
    spec.insert("terminationGracePeriodSeconds".into(), json!(GRACE));
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "uid": uid(component, node),
            // No workload, Service or disruption budget may select the checkpoint.
            "labels": { "app.kubernetes.io/name": name, "app.kubernetes.io/managed-by": "kayak" },
            "annotations": { ORIGINAL_ANNOTATION: pod["metadata"]["name"] },
        },
        "spec": spec,
    });
    Ok(Resolved { pod, files })
}

/// The fields of a pod's specification that a checkpoint keeps: how it runs, but not its scheduling, identity and
/// priority.
const KEPT: [&str; 17] = [
    "activeDeadlineSeconds",
    "containers",
    "dnsConfig",
    "dnsPolicy",
    "hostAliases",
    "hostIPC",
    "hostNetwork",
    "hostPID",
    "hostUsers",
    "hostname",
    "initContainers",
    "os",
    "restartPolicy",
    "securityContext",
    "setHostnameAsFQDN",
    "shareProcessNamespace",
    "subdomain",
];

fn container(container: &mut Value, volumes: &[volumes::Volume], sources: &Sources) -> Result<(), Refusal> {
    let env = environment::resolve(container, sources)?;
    let Some(fields) = container.as_object_mut() else { return Err(Refusal::MissingField("container")) };
    // Startup and readiness probes would delay the start. The agent checks the health.
    for field in ["envFrom", "resources", "resizePolicy", "startupProbe", "readinessProbe"] {
        fields.remove(field);
    }
    fields.insert("env".into(), Value::Array(env));
    if fields.get("imagePullPolicy").is_some_and(|policy| policy == "Always") {
        // The registry may be unreachable.
        fields.insert("imagePullPolicy".into(), json!("IfNotPresent"));
    }
    if let Some(Value::Object(probe)) = fields.get_mut("livenessProbe") {
        let own = probe.get("initialDelaySeconds").and_then(Value::as_u64).unwrap_or(0);
        probe.insert("initialDelaySeconds".into(), json!(own.max(FIRST_PROBE)));
    }
    if let Some(Value::Array(mounts)) = fields.get_mut("volumeMounts") {
        for mount in mounts {
            let of_files = volumes.iter().any(|volume| volume.is_files && mount["name"] == *volume.name);
            if of_files {
                mount["readOnly"] = json!(true);
            }
        }
    }
    Ok(())
}

pub(super) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers"].into_iter().flat_map(|field| list(&pod["spec"], field))
}

pub(super) fn list<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    value[field].as_array().into_iter().flatten()
}

pub(super) fn text<'a>(value: &'a Value, field: &str) -> Option<&'a str> {
    value[field].as_str()
}
