//! Facts about a running cluster: processes and files of its nodes, and its objects.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::object::{digest, list};
use crate::render::pod_network;

const PROGRAMS: [&str; 6] =
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd", "kubelet", "kube-proxy"];
/// Flags that name configuration files whose content is checked.
pub const SETTINGS: [&str; 5] = [
    "admission-control-config-file",
    "audit-policy-file",
    "authentication-config",
    "config",
    "encryption-provider-config",
];
/// Directories of a node whose files are checked.
pub const DIRECTORIES: [&str; 2] = ["/etc/kubernetes", "/var/lib/kubelet/pki"];

/// Whether the checks need the processes of a program: a component, or the pod network.
pub fn is_inspected(program: &str) -> bool {
    PROGRAMS.contains(&program) || pod_network::ALL.iter().any(|network| network.program == program)
}

#[derive(Debug, Clone, Default)]
pub struct ClusterFacts {
    /// The nodes on this machine.
    pub nodes: Vec<NodeFacts>,
    /// Objects by kind.
    pub objects: BTreeMap<&'static str, Vec<Value>>,
    /// The administrator's kubeconfig files on this machine.
    pub admin_files: Vec<FileFact>,
    pub admin_groups: Vec<String>,
}

/// What `kayak inspect` reports of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    pub name: String,
    /// The processes whose program [`is_inspected`].
    pub processes: Vec<Process>,
    /// The files below [`DIRECTORIES`], and etcd's data directory.
    pub files: Vec<FileFact>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub program: String,
    /// Flags without dashes.
    pub flags: BTreeMap<String, String>,
    /// The files that its flags and configuration files name, with their paths in the process' mount namespace.
    pub files: Vec<FileFact>,
    /// The content of its configuration files by the flag that names them.
    pub settings: BTreeMap<String, Value>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFact {
    pub path: String,
    pub mode: u32,
    /// User and group, such as `root:root` or `1000:1000`.
    pub owner: String,
    /// SHA-256 of a certificate.
    pub digest: Option<String>,
}

impl FileFact {
    pub fn new(path: &str, mode: u32, user: u32, group: u32) -> Self {
        let name = |id: u32| if id == 0 { "root".to_owned() } else { id.to_string() };
        let owner = format!("{}:{}", name(user), name(group));
        Self { path: path.to_owned(), mode: mode & 0o7777, owner, digest: None }
    }

    #[must_use]
    pub fn with_digest(self, content: &[u8]) -> Self {
        Self { digest: Some(digest(content)), ..self }
    }

    pub(super) fn permissions(&self) -> String {
        format!("{:o}", self.mode)
    }
}

/// Parses flags of the form `--name=value`, `--name value` and `--name`. The values of repeated flags are joined by commas.
pub fn flags(arguments: &[String]) -> BTreeMap<String, String> {
    let mut flags: BTreeMap<String, String> = BTreeMap::new();
    let mut arguments = arguments.iter().peekable();
    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else { continue };
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => {
                (flag, arguments.next_if(|next| !next.starts_with('-')).map_or("true".into(), Clone::clone))
            }
        };
        let values = flags.entry(name.to_owned()).or_default();
        *values = if values.is_empty() { value } else { format!("{values},{value}") };
    }
    flags
}

/// Parses a configuration file. Encryption keys are removed: only the names of the providers are left.
pub fn settings(flag: &str, text: &str) -> Option<Value> {
    let settings: Value = serde_saphyr::from_str(text).ok()?;
    if flag != "encryption-provider-config" {
        return Some(settings);
    }
    let names = |resource: &Value| {
        let providers = list(&resource["providers"]).filter_map(Value::as_object);
        json!(providers.flat_map(|provider| provider.keys()).collect::<Vec<_>>())
    };
    Some(json!(settings["resources"].as_array()?.iter().map(names).collect::<Vec<_>>()))
}

/// Returns all absolute paths in a configuration.
pub fn paths(settings: &Value) -> Vec<&str> {
    match settings {
        Value::String(text) if text.starts_with('/') => vec![text],
        Value::Array(items) => items.iter().flat_map(paths).collect(),
        Value::Object(fields) => fields.values().flat_map(paths).collect(),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

impl Process {
    pub(super) fn flag(&self, name: &str) -> Option<String> {
        self.flags.get(name).cloned()
    }

    /// Returns the value of a flag or, without the flag, of a field in the configuration file.
    pub(super) fn setting(&self, flag: &str, field: &str) -> Option<String> {
        let text = |value: &Value| match value {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            Value::Array(items) => Some(items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")),
            other => Some(other.to_string()),
        };
        self.flag(flag).or_else(|| text(self.settings.get("config")?.pointer(field)?))
    }

    /// Returns the file that a flag names.
    pub(super) fn file(&self, flag: &str) -> Option<&FileFact> {
        let path = self.flags.get(flag)?;
        self.files.iter().find(|file| file.path == *path)
    }
}

impl ClusterFacts {
    /// Returns all processes of a program, each with its node.
    pub(super) fn processes<'a>(&'a self, program: &'a str) -> impl Iterator<Item = (&'a str, &'a Process)> {
        let of_node = move |node: &'a NodeFacts| {
            let own = node.processes.iter().filter(move |process| process.program == program);
            own.map(|process| (node.name.as_str(), process))
        };
        self.nodes.iter().flat_map(of_node)
    }

    /// Returns all objects of a kind.
    pub(super) fn of(&self, kind: &str) -> &[Value] {
        self.objects.get(kind).map_or(&[], Vec::as_slice)
    }
}

/// Returns `namespace/name` of an object, or the name of a cluster-scoped one.
pub(super) fn called(object: &Value) -> String {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    match text("namespace") {
        "" => text("name").to_owned(),
        namespace => format!("{namespace}/{}", text("name")),
    }
}
