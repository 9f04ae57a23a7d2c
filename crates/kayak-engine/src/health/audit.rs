//! Collects the listening sockets of every node.

use kayak_core::base::paths::BINARY;
use kayak_core::cluster::{Cluster, Node};
use kayak_core::health::audit::{Finding, audit};
use kayak_core::node::Status;
use kayak_core::node::services::Summary;
use serde::de::DeserializeOwned;

use crate::driver::{Driver, DriverError, NodeId};

#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("`kayak {command}` failed on node `{node}`: {stderr}")]
    Failed { node: String, command: &'static str, stderr: String },
    #[error("failed to parse the output of `kayak {command}` on node `{node}`")]
    Parse { node: String, command: &'static str, source: serde_json::Error },
}

#[derive(Debug)]
pub struct Audit {
    /// One per listener.
    pub findings: Vec<Finding>,
    /// Whether the firewall rules that protect the cluster's network exist.
    pub guarded: bool,
    /// The LoadBalancer Services that have an address. The kernel forwards their ports without a socket.
    pub services: Vec<Summary>,
}

pub async fn look(cluster: &Cluster, driver: &dyn Driver) -> Result<Audit, AuditError> {
    let mut findings = Vec::new();
    for node in &cluster.nodes {
        let sockets: Vec<_> = run(cluster, node, driver, "sockets").await?;
        findings.extend(audit(cluster, node, &sockets));
    }
    let mut services = match cluster.nodes.first() {
        Some(node) => run::<Status>(cluster, node, driver, "agent-status").await?.services,
        None => Vec::new(),
    };
    services.retain(|service| !service.assignment.addresses().is_empty());
    Ok(Audit { findings, services, guarded: driver.network(cluster.name()).await?.is_isolated })
}

/// Runs `kayak COMMAND --output=json` in a node, and parses the output.
pub(crate) async fn run<T: DeserializeOwned>(
    cluster: &Cluster,
    node: &Node,
    driver: &dyn Driver,
    command: &'static str,
) -> Result<T, AuditError> {
    let id = NodeId::new(cluster.name(), &node.name);
    let output = driver.output(&id, &[BINARY, command, "--output=json"].map(str::to_owned)).await?;
    if output.code != 0 {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(AuditError::Failed { node: node.name.clone(), command, stderr });
    }
    serde_json::from_slice(&output.stdout).map_err(|source| AuditError::Parse {
        node: node.name.clone(),
        command,
        source,
    })
}
