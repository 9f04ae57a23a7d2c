//! Reports what the cluster provides for applications.

use std::collections::BTreeMap;

use kayak_core::cluster::Cluster;
use kayak_core::node::services::{Assignment, Summary};
use kayak_core::object::Object;
use kayak_core::plan::Fact;
use kayak_core::plan::look::Storage;
use serde::Serialize;

use super::ask::Answers;
use super::problems::names;

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ApplicationsReport {
    /// By node of this machine.
    pub storage: BTreeMap<String, Storage>,
    /// Those of the type `LoadBalancer`.
    pub services: Vec<Summary>,
    /// What does not work as users may think, although the cluster is healthy.
    pub warnings: Vec<String>,
}

impl ApplicationsReport {
    pub(super) fn settled(&self) -> Self {
        let mut settled = self.clone();
        for storage in settled.storage.values_mut() {
            for bytes in [&mut storage.used, &mut storage.available] {
                *bytes -= *bytes % 1_000_000_000;
            }
        }
        settled
    }
}

pub(super) fn report(cluster: &Cluster, objects: &[Object], answers: &Answers) -> ApplicationsReport {
    let (mut storage, mut warnings) = (BTreeMap::new(), Vec::new());
    for node in answers.nodes.keys().filter(|_| cluster.config.storage.enabled) {
        match answers.look(node).ok().and_then(|look| look.storage.as_ref()) {
            Some(Fact::Known(known)) => drop(storage.insert(node.clone(), *known)),
            Some(Fact::Unknown(reason)) => warnings.push(format!("node `{node}`: {reason}")),
            None => {}
        }
    }
    warnings.extend(answers.api().iter().flat_map(|api| super::problems::warnings(&api.evidence, api)));
    warnings.extend(super::room::low_disks(&answers.disks));
    let agent = answers.nodes.keys().find_map(|node| answers.agent(node).ok());
    let services = agent.map(|status| status.services.clone()).unwrap_or_default();
    for Summary { name, assignment, .. } in &services {
        if let Assignment::Pending(reason) = assignment {
            warnings.push(format!("the Service `{name}` has no address: {reason}"));
        }
    }
    let policies = &answers.api.evidence.network_policies;
    if let Some(reason) = cluster.ignored_policies_of(objects).filter(|_| !policies.is_empty()) {
        warnings.push(format!("NetworkPolicies are not enforced ({}): {reason}", names(policies.clone())));
    }
    ApplicationsReport { storage, services, warnings }
}
