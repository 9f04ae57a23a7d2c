//! Checkpoints of user pods with the annotation [`CHECKPOINT_ANNOTATION`].
//!
//! A checkpoint belongs to one pod, or to a DaemonSet's pod on the node, whose name changes.

pub mod state;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::pod::{self, Refusal, Resolved, Sources, containers, list, text};
use super::uid;
use crate::base::names::CHECKPOINT_PREFIX;
use crate::object::digest;

/// With the value `true`, nodes keep a checkpoint of the pod.
pub const CHECKPOINT_ANNOTATION: &str = "kayak/checkpoint";
/// The generations, one directory per pod.
pub const DIRECTORY: &str = "/var/lib/kayak/checkpoints/pods";
/// The encrypted file of a generation.
pub const SEALED: &str = "sealed";
/// The key for [`SEALED`]. It never leaves the node.
pub const KEY: &str = "/var/lib/kayak/node-key/checkpoints";

/// The longest part of a pod's name in its checkpoint's name. A digest and the node's name follow, and the whole must
/// be a valid name.
const NAME_LENGTH: usize = 100;
const HOST_NAME_LENGTH: usize = 63;
/// Resources without a device plugin.
const ORDINARY: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// The pod or DaemonSet that a checkpoint belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    pub namespace: String,
    /// The name of the pod or of its DaemonSet.
    pub name: String,
    pub of_daemon_set: bool,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.of_daemon_set { "daemonset/" } else { "" };
        write!(f, "{}/{kind}{}", self.namespace, self.name)
    }
}

impl Identity {
    /// Returns `None` for invalid pods.
    pub fn of(pod: &Value) -> Option<Self> {
        let metadata = &pod["metadata"];
        let owner = list(metadata, "ownerReferences")
            .find(|owner| owner["controller"] == true && owner["kind"] == "DaemonSet")
            .and_then(|owner| text(owner, "name"));
        Some(Self {
            namespace: text(metadata, "namespace")?.to_owned(),
            name: owner.or_else(|| text(metadata, "name"))?.to_owned(),
            of_daemon_set: owner.is_some(),
        })
    }

    /// Whether a pod belongs to this identity, by its name alone: the container runtime knows no more.
    pub fn is_of(&self, namespace: &str, pod: &str) -> bool {
        let is_named = if self.of_daemon_set {
            let suffix = pod.strip_prefix(&self.name).and_then(|rest| rest.strip_prefix('-'));
            suffix.is_some_and(|suffix| !suffix.is_empty() && !suffix.contains('-'))
        } else {
            pod == self.name
        };
        namespace == self.namespace && is_named
    }

    /// A unique name for files and pods.
    pub fn key(&self) -> String {
        let digest = digest(self.to_string().as_bytes());
        let name: String = self.name.chars().take(NAME_LENGTH).collect();
        format!("{}-{}", name.trim_end_matches(['-', '.']), &digest[..12])
    }

    /// The UID of the checkpoint on a node.
    pub fn uid(&self, node: &str) -> String {
        uid(&self.to_string(), node)
    }
}

/// Whether a pod has the annotation, and is neither a checkpoint nor another static pod.
pub fn is_checkpointed(pod: &Value) -> bool {
    let annotations = &pod["metadata"]["annotations"];
    let is_static = !annotations["kubernetes.io/config.source"].is_null()
        || !annotations["kubernetes.io/config.mirror"].is_null();
    annotations[CHECKPOINT_ANNOTATION] == "true" && !is_static
}

/// Whether a pod will not run again.
pub fn has_ended(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

pub fn is_ready(pod: &Value) -> bool {
    list(&pod["status"], "conditions").any(|one| one["type"] == "Ready" && one["status"] == "True")
}

/// The names of a pod's containers, without init containers.
pub fn containers_of(pod: &Value) -> Vec<&str> {
    list(&pod["spec"], "containers").filter_map(|container| text(container, "name")).collect()
}

/// Checks whether a pod can have a checkpoint, without its Secrets and ConfigMaps.
pub fn refuse(pod: &Value) -> Result<(), Refusal> {
    let spec = &pod["spec"];
    if let Some(policy) = text(spec, "restartPolicy").filter(|policy| *policy != "Always") {
        return Err(Refusal::RunsOnce(policy.into()));
    }
    if list(spec, "imagePullSecrets").next().is_some() {
        return Err(Refusal::Field("imagePullSecrets"));
    }
    for volume in list(spec, "volumes") {
        if list(&volume["projected"], "sources").any(|source| !source["serviceAccountToken"].is_null()) {
            return Err(Refusal::Token(text(volume, "name").unwrap_or_default().into()));
        }
    }
    for container in containers(pod) {
        let mut variables = list(container, "env").filter(|one| !one["valueFrom"]["secretKeyRef"].is_null());
        let mut whole = list(container, "envFrom").filter(|one| !one["secretRef"].is_null());
        let name = variables.find_map(|one| text(one, "name"));
        if let Some(name) = name.or_else(|| whole.find_map(|one| text(&one["secretRef"], "name"))) {
            return Err(Refusal::Variable(name.into()));
        }
        let host_port = list(container, "ports").find_map(|port| port["hostPort"].as_u64());
        if let Some(port) = host_port.filter(|_| spec["hostNetwork"] != true) {
            return Err(Refusal::HostPort(port));
        }
        let limits = container["resources"]["limits"].as_object().into_iter().flatten();
        if let Some((resource, _)) = limits.into_iter().find(|(name, _)| !ORDINARY.contains(&name.as_str())) {
            return Err(Refusal::Resource(resource.clone()));
        }
    }
    Ok(())
}

/// Makes a checkpoint of a user pod on `node`. The volumes' files will be in `directory`.
pub fn resolve(pod: &Value, node: &str, directory: &str, sources: &Sources) -> Result<Resolved, Refusal> {
    refuse(pod)?;
    let identity = Identity::of(pod).ok_or(Refusal::MissingField("metadata.name"))?;
    let mut original = pod.clone();
    for field in ["initContainers", "containers"] {
        for container in array(original.pointer_mut(&format!("/spec/{field}"))) {
            number_ports(container);
        }
    }
    let mut made = pod::resolve(&original, &identity.key(), node, directory, sources)?;
    made.pod["metadata"]["uid"] = json!(identity.uid(node));
    let spec = &pod["spec"];
    let copy = &mut made.pod["spec"];
    // Unlike the control plane, user pods keep their grace period and get no system priority.
    if let Some(fields) = copy.as_object_mut() {
        fields.remove("priorityClassName");
    }
    copy["terminationGracePeriodSeconds"] = spec["terminationGracePeriodSeconds"].clone();
    let name = text(&pod["metadata"], "name").unwrap_or_default();
    let is_host_name = name.len() <= HOST_NAME_LENGTH && !name.contains('.');
    if spec["hostNetwork"] != true && spec["hostname"].is_null() && is_host_name {
        copy["hostname"] = json!(name);
    }
    for field in ["initContainers", "containers"] {
        let originals: BTreeMap<_, _> =
            list(spec, field).filter_map(|one| Some((text(one, "name")?, one))).collect();
        for container in array(copy.get_mut(field)) {
            let original = text(container, "name").and_then(|name| originals.get(name));
            let limits = original.map(|one| &one["resources"]["limits"]).and_then(Value::as_object);
            if let Some(limits) = limits.filter(|limits| !limits.is_empty()) {
                // Without explicit requests the kubelet requests the limits, and the checkpoint would preempt other
                // pods.
                let requests: BTreeMap<_, _> = limits.keys().map(|name| (name, "0")).collect();
                container["resources"] = json!({ "limits": limits, "requests": requests });
            }
        }
    }
    Ok(made)
}

fn array(value: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    value.and_then(Value::as_array_mut).into_iter().flatten()
}

/// Removes a container's ports, and replaces port names in probes and hooks by numbers. On the node's network the
/// kubelet would reject the pod itself while the checkpoint lists the same ports.
fn number_ports(container: &mut Value) {
    let ports: BTreeMap<String, Value> = list(container, "ports")
        .filter_map(|port| Some((text(port, "name")?.to_owned(), port["containerPort"].clone())))
        .collect();
    let number = |place: Option<&mut Value>| {
        if let Some(place) = place {
            let port = place.as_str().and_then(|name| ports.get(name)).cloned();
            if let Some(port) = port {
                *place = port;
            }
        }
    };
    for way in ["httpGet", "tcpSocket"] {
        for hook in ["/livenessProbe", "/lifecycle/postStart", "/lifecycle/preStop"] {
            number(container.pointer_mut(&format!("{hook}/{way}/port")));
        }
    }
    if let Some(fields) = container.as_object_mut() {
        fields.remove("ports");
    }
}

/// The name of a checkpoint's manifest.
pub fn manifest(identity: &Identity) -> String {
    format!("{CHECKPOINT_PREFIX}{}.json", identity.key())
}
