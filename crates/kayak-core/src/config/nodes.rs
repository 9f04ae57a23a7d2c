//! Settings of single nodes.

use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::quantity::Quantity;

/// Settings of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeSettings {
    /// Name of the node: `controller-0`, `controller-1`, …, `worker-0`, `worker-1`, … With `join: true`, also the name
    /// of a node that joined, for its labels and taints.
    #[schemars(example = "controller-0")]
    pub name: String,
    /// Labels of the Node object.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = serde_json::json!({ "example.com/disk": "ssd" }))]
    pub labels: BTreeMap<String, String>,
    /// Taints of the Node object: they keep pods without a matching toleration off the node. A taint
    /// that you remove here is removed from the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<Taint>,
    /// Directories and files of this machine to mount into the node. Pods use them as `hostPath` volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<MountSettings>,
    /// Devices of this machine to show in the node at the same path. Pods use them as `hostPath` volumes. The node
    /// starts without a device that is unplugged, and gets it later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>", example = serde_json::json!(["/dev/dri"]))]
    pub devices: Vec<Utf8PathBuf>,
    /// Debian packages to add to the node, such as helpers for mounting. The node downloads them. Their scripts and services do not
    /// run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(example = serde_json::json!(["cifs-utils"]))]
    pub packages: Vec<String>,
    /// Where `packages` come from, as lines of apt's `sources.list`. Default: deb.debian.org.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(example = serde_json::json!(["deb http://mirror.example.com/debian bookworm main"]))]
    pub package_sources: Vec<String>,
    /// Memory limit for the node with all its pods. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = "4Gi")]
    pub memory: Option<Quantity>,
    /// Only for workers: the label of controllers promotes this node to a controller, which has all keys of the cluster.
    /// Removing the label demotes it. With `network.publish`, a change restarts the node.
    #[serde(default, skip_serializing_if = "super::is_default")]
    #[schemars(example = false)]
    pub may_control: bool,
}

/// A taint, as in `kubectl taint`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Taint {
    /// Name of the taint.
    #[schemars(example = "example.com/quiet")]
    pub key: String,
    /// Value of the taint.
    #[schemars(example = &"night")]
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub value: String,
    /// What happens to pods that do not tolerate the taint.
    #[schemars(example = &"NoSchedule")]
    pub effect: TaintEffect,
}

/// What happens to pods that do not tolerate a taint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TaintEffect {
    /// They are not scheduled on the node.
    NoSchedule,
    /// They are scheduled on the node only if no other node has room.
    PreferNoSchedule,
    /// They are not scheduled on the node, and evicted if they run there.
    NoExecute,
}

/// A directory or file of this machine to mount into a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MountSettings {
    /// Path on the machine.
    #[schemars(with = "String", regex(pattern = "^/"), example = "/srv/media")]
    pub host: Utf8PathBuf,
    /// Path in the node. Default: the path on the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", regex(pattern = "^/"), example = "/media")]
    pub node: Option<Utf8PathBuf>,
    /// Lets the node write to the mount. This does not protect the files from pods: the container runtime remounts
    /// them writable unless the pod sets `readOnly: true`.
    #[serde(default)]
    pub writable: bool,
}

impl NodeSettings {
    /// Whether the name is not one that the configuration gives to its own nodes.
    pub(crate) fn is_of_joined(&self) -> bool {
        super::Role::of_node_name(&self.name).is_none()
    }

    /// The paths of this machine that the node uses, each with its setting.
    pub(super) fn machine_paths(&self) -> impl Iterator<Item = (&Utf8PathBuf, String)> {
        let mounts = self.mounts.iter().enumerate();
        let mounts = mounts.map(|(at, mount)| (&mount.host, format!("mounts[{at}].host")));
        let devices = self.devices.iter().enumerate();
        mounts.chain(devices.map(|(at, device)| (device, format!("devices[{at}]"))))
    }
}

impl MountSettings {
    /// The path in the node.
    pub fn node(&self) -> &Utf8PathBuf {
        self.node.as_ref().unwrap_or(&self.host)
    }
}
