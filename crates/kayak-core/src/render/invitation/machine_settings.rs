//! The settings that a joining machine may have for itself. All others come from the cluster.

use crate::config::{Config, NodeSettings, ProxyServer, RegistrySettings};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineSettings {
    registries: Vec<RegistrySettings>,
    proxy: ProxyServer,
    trust_machine: bool,
    storage: Option<camino::Utf8PathBuf>,
    node: Option<NodeSettings>,
}

#[derive(Debug, thiserror::Error)]
#[error("it has settings that only the cluster's configuration may have")]
pub struct ForeignSettings;

impl MachineSettings {
    /// Extracts the settings from a configuration, which must have no others.
    pub fn of(mut config: Config) -> Result<Self, ForeignSettings> {
        let own = Self::take(&mut config);
        // Labels and taints are options of `kayak join`.
        let has_labels = |node: &NodeSettings| !node.labels.is_empty() || !node.taints.is_empty();
        if config != Config::default() || own.node.as_ref().is_some_and(has_labels) {
            Err(ForeignSettings)
        } else {
            Ok(own)
        }
    }

    pub(super) fn take(config: &mut Config) -> Self {
        Self {
            registries: std::mem::take(&mut config.registries),
            proxy: std::mem::take(&mut config.network.proxy),
            trust_machine: std::mem::take(&mut config.pki.trust_machine),
            storage: config.storage.path.take(),
            node: std::mem::take(&mut config.nodes).pop(),
        }
    }

    /// Adds the settings to the cluster's.
    pub(super) fn write_into(&self, config: &mut Config) {
        config.registries.clone_from(&self.registries);
        config.network.proxy.clone_from(&self.proxy);
        config.pki.trust_machine = self.trust_machine;
        config.storage.path.clone_from(&self.storage);
        config.nodes = self.node.clone().into_iter().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_the_cluster_are_refused() {
        let read = |text| MachineSettings::of(Config::parse(text).unwrap());
        let own = "pki: { trustMachine: true }\nnetwork: { proxy: { https: 'http://192.0.2.8:3128' } }\n\
                   nodes: [{ name: controller-0, devices: [/dev/dri], memory: 2Gi }]";
        let mut config = Config::default();
        read(own).unwrap().write_into(&mut config);
        assert_eq!(config, Config::parse(own).unwrap());
        assert_eq!(read("").unwrap(), MachineSettings::default());
        for more in
            ["workers: 1", "network: { egress: false }", "nodes: [{ name: controller-0, labels: { a: b } }]"]
        {
            assert!(read(more).is_err(), "{more}");
        }
    }
}
