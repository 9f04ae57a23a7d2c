//! The add-ons, and their settings.

use camino::Utf8PathBuf;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::path::Path;
use super::problem::Problem;
use super::{Config, is_dns_label};
use crate::base::names::{LOCAL_PATH, METRICS_SERVER, SKIPPER};

/// Volumes for PersistentVolumeClaims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct StorageSettings {
    /// Provides the default StorageClass `local-path`. Each volume is a directory of one node.
    pub enabled: bool,
    /// Directory of this machine for the volumes, for example on another disk. Default: the cluster's directory.
    #[schemars(with = "Option<String>", example = "/mnt/data/volumes")]
    pub path: Option<Utf8PathBuf>,
}

/// Metrics for `kubectl top`, autoscalers and Prometheus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MetricsSettings {
    /// Runs metrics-server, which `kubectl top` and HorizontalPodAutoscalers need.
    pub server: bool,
    /// Namespace of your Prometheus. kayak creates the service account `kayak-monitoring` there, and nodes serve the
    /// metrics of all components to it. `kayak monitoring` prints the configuration.
    #[schemars(example = &"monitoring")]
    pub prometheus_namespace: Option<String>,
}

/// The controller for Ingress objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IngressSettings {
    /// Runs Skipper as the default IngressClass, behind a LoadBalancer Service with the ports 80 and 443.
    pub enabled: bool,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self { enabled: true, path: None }
    }
}

impl Default for MetricsSettings {
    fn default() -> Self {
        Self { server: true, prometheus_namespace: None }
    }
}

/// A component that a setting enables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddOn {
    LocalPath,
    MetricsServer,
    Skipper,
}

/// An add-on, the name of its workload, image and directory in `components/`, and whether a configuration enables it.
type Row = (AddOn, &'static str, fn(&Config) -> bool);

pub(crate) const ADD_ONS: [Row; 3] = [
    (AddOn::LocalPath, LOCAL_PATH, |config| config.storage.enabled),
    (AddOn::MetricsServer, METRICS_SERVER, |config| config.metrics.server),
    (AddOn::Skipper, SKIPPER, |config| config.ingress.enabled),
];

pub fn add_on_names() -> [&'static str; ADD_ONS.len()] {
    ADD_ONS.map(|(_, name, _)| name)
}

impl Config {
    /// Returns the names of the add-ons that are enabled.
    pub fn add_ons(&self) -> Vec<&'static str> {
        ADD_ONS.into_iter().filter_map(|(_, name, is_enabled)| is_enabled(self).then_some(name)).collect()
    }
}

pub(super) fn problems(config: &Config, problems: &mut Vec<Problem>) {
    if let Some(path) = config.storage.path.as_ref().filter(|path| !path.is_absolute()) {
        problems.push(Problem::new(
            Path::to("storage.path"),
            format!("`{path}` is not an absolute path"),
            "start with `/`",
        ));
    }
    let namespace = config.metrics.prometheus_namespace.as_ref();
    if let Some(name) = namespace.filter(|name| !is_dns_label(name) || name.starts_with("kube-")) {
        let message = format!("`{name}` is not a namespace for applications");
        problems.push(Problem::new(Path::to("metrics.prometheusNamespace"), message, "such as `monitoring`"));
    }
}
