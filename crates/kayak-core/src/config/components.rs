//! Overrides for single components.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::is_default;
use super::quantity::Quantity;
use super::scalar::Scalar;
use crate::base::names::{
    COREDNS, ETCD, FLANNEL, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER,
};

/// Flags of one program, by their names without dashes.
pub type ExtraArgs = BTreeMap<String, FlagValue>;
/// Environment variables of one program.
pub type Environment = BTreeMap<String, Scalar>;

/// Overrides for single components, named as in `kubectl -n kube-system get pods`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Components {
    /// The API server.
    #[serde(skip_serializing_if = "is_default")]
    pub kube_apiserver: Overrides,
    /// The controller manager.
    #[serde(skip_serializing_if = "is_default")]
    pub kube_controller_manager: Overrides,
    /// The scheduler.
    #[serde(skip_serializing_if = "is_default")]
    pub kube_scheduler: Overrides,
    /// The database of the cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub etcd: Overrides,
    /// The proxy that implements Services on every node.
    #[serde(skip_serializing_if = "is_default")]
    pub kube_proxy: ProxySettings,
    /// The pod network.
    #[serde(skip_serializing_if = "is_default")]
    pub flannel: Overrides,
    /// The DNS server of the cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub coredns: DnsSettings,
}

/// Overrides for one component.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Overrides {
    /// Flags by name, without dashes. They replace kayak's flags of the same name. A list repeats the flag for each
    /// item.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "flag": "value" }))]
    pub extra_args: ExtraArgs,
    /// Environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "GOGC": 50 }))]
    pub env: Environment,
    /// Requests and limits for CPU and memory.
    #[serde(skip_serializing_if = "is_default")]
    pub resources: Resources,
}

/// Overrides for kube-proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxySettings {
    /// Flags by name, without dashes. Only flags about logging: kube-proxy ignores all others because it has a
    /// configuration file. Use `config` instead.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "v": 2 }))]
    pub extra_args: ExtraArgs,
    /// Environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "GOGC": 50 }))]
    pub env: Environment,
    /// Requests and limits for CPU and memory.
    #[serde(skip_serializing_if = "is_default")]
    pub resources: Resources,
    /// Fields of KubeProxyConfiguration, merged into kayak's. `null` removes a field.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(example = json!({ "nodePortAddresses": ["192.0.2.0/24"] }))]
    pub config: Map<String, Value>,
}

/// Overrides for CoreDNS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct DnsSettings {
    /// Flags by name, without dashes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "quiet": true }))]
    pub extra_args: ExtraArgs,
    /// Environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "GOGC": 50 }))]
    pub env: Environment,
    /// Requests and limits for CPU and memory.
    #[serde(skip_serializing_if = "is_default")]
    pub resources: Resources,
    /// A complete Corefile that replaces kayak's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = ".:53 { whoami }")]
    pub corefile: Option<String>,
}

/// Configuration of the kubelet on every node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Kubelet {
    /// Fields of KubeletConfiguration, merged into kayak's. `null` removes a field.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(example = json!({ "maxPods": 50 }))]
    pub config: Map<String, Value>,
    /// Flags by name, without dashes. Prefer `config`: it has most settings of the kubelet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "v": 2 }))]
    pub extra_args: ExtraArgs,
    /// Environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(example = json!({ "GOGC": 50 }))]
    pub env: Environment,
}

/// Requests and limits of a component's pods. The temporary control plane runs without them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Resources {
    /// CPU and memory to reserve. Default: kayak's values.
    #[serde(skip_serializing_if = "is_default")]
    pub requests: Amounts,
    /// Maximum of CPU and memory. A container that exceeds its memory limit is killed. Default: no limits.
    #[serde(skip_serializing_if = "is_default")]
    pub limits: Amounts,
}

/// Amounts of CPU and memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Amounts {
    /// Number of CPUs, such as `2` or `500m`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = "500m")]
    pub cpu: Option<Quantity>,
    /// Bytes of memory, such as `256Mi` or `1Gi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = "512Mi")]
    pub memory: Option<Quantity>,
}

/// The value of a flag, or a list of values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a string, a number, a boolean, or a list of these")]
pub enum FlagValue {
    One(Scalar),
    /// The flag is repeated for each value.
    Many(Vec<Scalar>),
}

impl FlagValue {
    pub fn values(&self) -> &[Scalar] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

impl Components {
    /// Returns the overrides of each component by its name.
    pub fn all(&self) -> BTreeMap<&'static str, Overrides> {
        let proxy = self.kube_proxy.clone();
        let dns = self.coredns.clone();
        [
            (KUBE_APISERVER, self.kube_apiserver.clone()),
            (KUBE_CONTROLLER_MANAGER, self.kube_controller_manager.clone()),
            (KUBE_SCHEDULER, self.kube_scheduler.clone()),
            (ETCD, self.etcd.clone()),
            (
                KUBE_PROXY,
                Overrides { extra_args: proxy.extra_args, env: proxy.env, resources: proxy.resources },
            ),
            (FLANNEL, self.flannel.clone()),
            (COREDNS, Overrides { extra_args: dns.extra_args, env: dns.env, resources: dns.resources }),
        ]
        .into()
    }

    /// Returns the overrides of one component.
    pub fn of(&self, name: &str) -> Overrides {
        self.all().remove(name).unwrap_or_default()
    }
}
