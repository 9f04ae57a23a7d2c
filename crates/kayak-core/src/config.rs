//! `cluster.yaml`: the desired cluster.
//!
//! The doc comments of the settings are user documentation: `docs/configuration.md`, the JSON schema and
//! `kayak config init` are generated from them.

use std::net::{IpAddr, SocketAddr};

use camino::Utf8PathBuf;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base::ports::API_PORT;

mod add_ons;
mod annotated;
mod authentication;
mod backup;
mod change;
mod check;
mod components;
mod connect;
mod counts;
mod document;
mod explain;
mod finding;
mod form;
pub mod host_paths;
pub mod image_name;
mod k3s;
mod label;
mod load_balancer;
mod machines;
mod network;
mod nodes;
mod numbering;
mod owned;
mod path;
mod problem;
pub(crate) mod profile;
mod quantity;
mod ranges;
mod reference;
mod registries;
mod scalar;
mod schema;
mod spaces;
#[cfg(test)]
mod tests;
mod vip;
pub(crate) use add_ons::{ADD_ONS, AddOn};
pub use add_ons::{IngressSettings, MetricsSettings, StorageSettings, add_on_names};
pub use annotated::annotated;
pub use authentication::{Authentication, Oidc};
pub use backup::BackupSettings;
pub use change::{EFFECTS, Effect, RefusedChange};
pub use components::{
    Amounts, Components, DnsSettings, Environment, ExtraArgs, FlagValue, Kubelet, Overrides, ProxySettings,
    Resources,
};
pub use connect::Connect;
pub use counts::Counts;
use document::Document;
pub use finding::{ConfigError, Finding, Place};
pub use label::{ControllerLabel, is_dns_label, label};
pub use load_balancer::LoadBalancerSettings;
pub use machines::{DriverName, MachineSettings, published_port};
pub use network::{FirewallMode, Network, NetworkBackend, NetworkMode, NetworkProvider};
pub use nodes::{MountSettings, NodeSettings, Taint, TaintEffect};
pub(crate) use numbering::host;
pub use numbering::{MAX_CONTROLLERS, Role};
pub use quantity::Quantity;
pub use ranges::Ranges;
pub use reference::{reference, settings};
pub(crate) use registries::is_authority;
pub use registries::{ProxyServer, RegistrySettings};
pub use scalar::Scalar;
use schema::Subschema;
pub use schema::schema;

pub const S3_SCHEME: &str = "s3://";

/// All settings of a cluster. Every setting has a default: an empty file is a valid configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Config {
    /// Name of the cluster: 1 to 20 lower-case letters, digits and dashes. Directories, network links and control
    /// groups on the machine are named after it.
    #[schemars(regex(pattern = r"^[a-z0-9]([a-z0-9-]{0,18}[a-z0-9])?$"))]
    pub name: String,
    /// How much memory and CPU time the control plane may use.
    pub profile: Profile,
    /// Minor version of Kubernetes, in quotes: `"1.35"`, `"1.36"` or `"1.37"`. The default is 1.36, and rises with newer versions of kayak.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(example = "1.35")]
    pub kubernetes: Option<String>,
    /// Number of control-plane nodes, 1 to 7. Use an odd number: etcd needs a majority of them.
    pub controllers: u32,
    /// Number of worker nodes.
    pub workers: u32,
    /// Whether control-plane nodes run your pods. With `true`, the default, pods prefer workers, and pods that need a
    /// controller, for example for their volume, run there. With `false`, only pods that tolerate the taint
    /// `node-role.kubernetes.io/control-plane` start on controllers.
    #[serde(skip_serializing_if = "Clone::clone")]
    #[schemars(example = true)]
    pub controllers_run_pods: bool,
    /// What runs the nodes of a cluster without `machines`.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(example = &"local")]
    pub driver: DriverName,
    /// The machines that run the nodes, instead of the local machine. Each has its own `controllers` and `workers`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineSettings>,
    /// Lets nodes on other machines join with a token from `kayak token create`. Needs `network.mode: host`.
    pub join: bool,
    /// Label of control-plane nodes, `NAME` or `NAME=VALUE`, such as `master=true`. Nodes that kayak creates also
    /// carry `node-role.kubernetes.io/control-plane`, which other tools look for.
    #[schemars(with = "String")]
    pub controller_label: ControllerLabel,
    /// Network of nodes, pods and Services. Each address range is one CIDR, or a list with an IPv4 and an IPv6
    /// CIDR. `nodes`, `pods` and `services` need the same address families in the same order.
    pub network: Network,
    /// Pod Security Standard for namespaces without the label `pod-security.kubernetes.io/enforce`.
    pub pod_security: PodSecurity,
    /// How clients reach the API server.
    pub api: Api,
    /// Certificate authorities.
    pub pki: Pki,
    /// Backups that the control-plane nodes make by themselves.
    #[serde(skip_serializing_if = "is_default")]
    pub backup: BackupSettings,
    /// Volumes for PersistentVolumeClaims.
    #[serde(skip_serializing_if = "is_default")]
    pub storage: StorageSettings,
    /// Metrics for `kubectl top`, autoscalers and Prometheus.
    #[serde(skip_serializing_if = "is_default")]
    pub metrics: MetricsSettings,
    /// The controller for Ingress objects.
    #[serde(skip_serializing_if = "is_default")]
    pub ingress: IngressSettings,
    /// Flags, environment variables and resources of single components.
    #[serde(skip_serializing_if = "is_default")]
    pub components: Components,
    /// Configuration of the kubelet on every node.
    #[serde(skip_serializing_if = "is_default")]
    pub kubelet: Kubelet,
    /// Image registries that need a CA, a password or another address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub registries: Vec<RegistrySettings>,
    /// Labels, taints, mounts, devices and memory of single nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeSettings>,
}

/// How much memory and CPU time the control plane may use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// For a machine with memory to spare.
    #[default]
    Default,
    /// For a home server with 2 cores and 4 GiB that also runs other software. Smaller caches and quotas save memory
    /// and cost some CPU time.
    Home,
}

/// What pods may do, by Kubernetes' Pod Security Standards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PodSecurity {
    /// Everything. A pod that violates `baseline` causes a warning and an entry in the audit log.
    #[default]
    Privileged,
    /// No privileged containers, host namespaces, host paths or host ports.
    Baseline,
    /// The rules of `baseline`, and neither a root user nor capabilities.
    Restricted,
}

/// How clients reach the API server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Api {
    /// DNS name for clients. Point it at the control-plane nodes with DNS records or a load balancer.
    #[schemars(example = "api.example.com")]
    pub name: Option<String>,
    /// Virtual IP address that always belongs to a healthy control-plane node. Use a free address of
    /// `network.nodes`, or of the interface's network with `mode: host`.
    #[schemars(example = "10.254.0.250")]
    pub vip: Option<IpAddr>,
    /// Additional DNS names in the certificate of the API server.
    pub extra_names: Vec<String>,
    /// Additional IP addresses in the certificate of the API server.
    pub extra_addresses: Vec<IpAddr>,
    /// Single sign-on with an OpenID Connect provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oidc: Option<Oidc>,
    /// More providers, or rules that `oidc` cannot express.
    #[serde(skip_serializing_if = "is_default")]
    pub authentication: Authentication,
}

/// Certificate authorities.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Pki {
    /// Your CA for the certificates of Kubernetes. Default: kayak creates a CA.
    pub kubernetes_ca: Option<CaFiles>,
    /// Your CA for the certificates of etcd. Default: kayak creates a CA.
    pub etcd_ca: Option<CaFiles>,
    /// Your CA for the certificate of the front proxy (API aggregation). Default: kayak creates a CA.
    pub front_proxy_ca: Option<CaFiles>,
    /// Lets nodes trust the CAs that this machine trusts, such as a company's CA, instead of Debian's list.
    pub trust_machine: bool,
}

/// Certificate and key of a CA, as PEM files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CaFiles {
    /// Path of the certificate.
    #[schemars(with = "String", example = "ca.crt")]
    pub certificate: Utf8PathBuf,
    /// Path of the private key.
    #[schemars(with = "String", example = "ca.key")]
    pub key: Utf8PathBuf,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "kayak".into(),
            profile: Profile::default(),
            kubernetes: None,
            controllers: 1,
            workers: 0,
            controllers_run_pods: true,
            driver: DriverName::default(),
            machines: Vec::new(),
            join: false,
            controller_label: ControllerLabel::default(),
            network: Network::default(),
            pod_security: PodSecurity::default(),
            api: Api::default(),
            pki: Pki::default(),
            backup: BackupSettings::default(),
            storage: StorageSettings::default(),
            metrics: MetricsSettings::default(),
            ingress: IngressSettings::default(),
            components: Components::default(),
            kubelet: Kubelet::default(),
            registries: Vec::new(),
            nodes: Vec::new(),
        }
    }
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Config {
    /// The paths of this machine that the configuration names, each with its setting.
    pub fn machine_paths(&self) -> impl Iterator<Item = (&Utf8PathBuf, String)> {
        let nodes = self.nodes.iter().enumerate();
        let of_nodes = nodes.flat_map(|(at, node)| {
            node.machine_paths().map(move |(path, field)| (path, format!("nodes[{at}].{field}")))
        });
        // On this machine, nodes start without the directory for backups.
        let backups = self.backup.directory.iter().filter(|_| !self.machines.is_empty());
        let backups = backups.map(|path| (path, "backup.directory".into()));
        of_nodes.chain(self.storage.path.iter().map(|path| (path, "storage.path".into()))).chain(backups)
    }

    /// Parses and validates the text of a `cluster.yaml`. The error lists all findings.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::parse_for(text, None)
    }

    /// As [`Self::parse`]. With `minors`, also refuses other versions of Kubernetes than these.
    pub fn parse_for(text: &str, minors: Option<&[&str]>) -> Result<Self, ConfigError> {
        Self::parse_exactly(text, minors).map_err(|error| {
            let (replaced, mut findings) = spaces::replace_unusual(text);
            if findings.is_empty() {
                return error;
            }
            // The errors that such spaces cause are misleading.
            findings
                .extend(Self::parse_exactly(&replaced, minors).err().into_iter().flat_map(|it| it.findings));
            findings.sort_by_key(Finding::position);
            ConfigError { file: None, findings }
        })
    }

    fn parse_exactly(text: &str, minors: Option<&[&str]>) -> Result<Self, ConfigError> {
        let refused = |findings| ConfigError { file: None, findings };
        let schema = schema();
        let schema = Subschema::root(&schema);
        let mut document = Document::parse(text).map_err(|finding| refused(vec![finding]))?;
        let mut findings = Vec::new();
        // serde stops at the first error: remove that value and deserialize the rest, until nothing is left to report.
        let mut config = loop {
            match serde_path_to_error::deserialize(document.to_json(schema)) {
                Ok(config) => break config,
                Err(error) => {
                    let path = error.path().into();
                    findings.extend(explain::type_error(&path, &error.into_inner(), &document, schema));
                    document.remove(path);
                }
            }
        };
        // The defaults in place of removed values are not the user's: do not report problems with them.
        let all_read = findings.is_empty();
        let problems = machines::expand(&mut config, &document).into_iter().chain(check::problems(&config));
        let problems = problems
            .chain(minors.and_then(|minors| check::kubernetes(&config, minors)))
            .filter(|problem| all_read || problem.paths.iter().all(|path| document.value(path).is_some()));
        findings.extend(problems.map(|problem| explain::problem(problem, Some(&document))));
        findings.sort_by_key(Finding::position);
        if findings.is_empty() { Ok(config) } else { Err(refused(findings)) }
    }

    /// Validates a configuration that has no text.
    pub fn validated(self) -> Result<Self, ConfigError> {
        let problems = check::problems(&self).into_iter();
        let findings: Vec<_> = problems.map(|problem| explain::problem(problem, None)).collect();
        if findings.is_empty() { Ok(self) } else { Err(ConfigError { file: None, findings }) }
    }
}

impl Api {
    /// Returns the URL that is not that of one controller, if there is one.
    pub fn shared_url(&self) -> Option<String> {
        let of_name = self.name.as_ref().map(|name| format!("https://{name}:{API_PORT}"));
        of_name.or_else(|| Some(format!("https://{}", SocketAddr::new(self.vip?, API_PORT))))
    }
}

/// Validates the name of a cluster.
pub fn cluster_name(name: &str) -> Result<String, String> {
    if is_dns_label(name) && name.len() <= 20 {
        Ok(name.to_owned())
    } else {
        Err(format!(
            "`{name}` is not a valid cluster name: use 1 to 20 lower-case letters, digits and inner dashes"
        ))
    }
}
