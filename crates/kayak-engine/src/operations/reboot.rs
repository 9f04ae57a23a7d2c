//! Reboots nodes one after another, each by its own plan. The remaining nodes are recorded, so that an interrupted series can be
//! continued.

use std::io::{self, ErrorKind};

use camino::Utf8Path;
use kayak_core::cluster::{Node, Role};
use kayak_core::plan::{Named, Plan, Reboot, Step, Violation, lint};
use kayak_system::durable;

use super::OperationError;
use crate::cluster::ClusterHandle;
use crate::reconcile::observe;

pub struct Series<'a> {
    /// The file with the nodes that remain.
    pub file: &'a Utf8Path,
    /// Without any, an interrupted series continues.
    pub nodes: &'a [String],
    /// Whether all nodes reboot if there is nothing to continue.
    pub all: bool,
    pub drains: bool,
}

impl Series<'_> {
    /// `reconcile` runs the control loop with the kept assets. Returns whether all its phases were executed.
    pub async fn run<E: From<OperationError>>(
        &self,
        cluster: &ClusterHandle,
        reconcile: impl AsyncFn(Named) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let nodes = self.choose(&cluster.assets.cluster.nodes)?;
        self.record(&nodes)?;
        if !reconcile(Named::keeping_programs()).await? {
            return Ok(false);
        }
        if let Some(node) = needed_for_majority(cluster, &nodes).await? {
            self.record(&[])?;
            return Err(OperationError::NeededForMajority(node.clone()).into());
        }
        for (at, node) in nodes.iter().enumerate() {
            let reboot = Some(Reboot { node: node.clone(), drains: self.drains });
            if !reconcile(Named { reboot, ..Named::keeping_programs() }).await? {
                return Ok(false);
            }
            self.record(&nodes[at + 1..])?;
        }
        Ok(true)
    }

    /// Chooses the named nodes, those of an interrupted series, or all, workers first.
    fn choose(&self, existing: &[Node]) -> Result<Vec<String>, OperationError> {
        let exists = |name: &String| existing.iter().any(|node| node.name == *name);
        if let Some(unknown) = self.nodes.iter().find(|node| !exists(node)) {
            return Err(OperationError::NoNode(unknown.clone()));
        }
        let of = |role| existing.iter().filter(move |node| node.role == role).map(|node| node.name.clone());
        match self.recorded()? {
            _ if !self.nodes.is_empty() => Ok(self.nodes.to_vec()),
            Some(nodes) => Ok(nodes.into_iter().filter(exists).collect()),
            None if self.all => Ok(of(Role::Worker).chain(of(Role::Controller)).collect()),
            None => Err(OperationError::NoSeries),
        }
    }

    fn recorded(&self) -> io::Result<Option<Vec<String>>> {
        match fs_err::read(self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            json => Ok(Some(serde_json::from_slice(&json?)?)),
        }
    }

    fn record(&self, nodes: &[String]) -> Result<(), OperationError> {
        if !nodes.is_empty() {
            durable::write(self.file.as_ref(), serde_json::json!(nodes).to_string().as_bytes(), 0o644)?;
        } else if self.file.exists() {
            fs_err::remove_file(self.file)?;
        }
        Ok(())
    }
}

/// The lint would refuse the plan of such a node only after the nodes before it have rebooted.
async fn needed_for_majority<'a>(
    cluster: &ClusterHandle,
    nodes: &'a [String],
) -> Result<Option<&'a String>, OperationError> {
    let seen = observe::containers(cluster).await?;
    Ok(nodes.iter().find(|&node| {
        let restart = Plan::disruption([Step::StopNode(node.clone())], std::slice::from_ref(node));
        lint(&restart, &seen).iter().any(|found| matches!(found, Violation::LosesQuorum { .. }))
    }))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn interrupted_series_is_continued_until_no_node_remains() {
        let directory = tempfile::tempdir().unwrap();
        let file = &Utf8Path::from_path(directory.path()).unwrap().join("reboot.json");
        let existing = ["controller-0", "worker-0", "worker-1"].map(|name| Node {
            role: Role::of_node_name(name).unwrap(),
            name: name.into(),
            address: Ipv4Addr::LOCALHOST.into(),
            second_address: None,
        });
        let chosen = |nodes: &[&str], all| {
            let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
            Series { file, nodes: &nodes, all, drains: true }.choose(&existing).map_err(|it| it.to_string())
        };
        let series = Series { file, nodes: &[], all: false, drains: true };
        assert_eq!(chosen(&[], true).unwrap(), ["worker-0", "worker-1", "controller-0"]);
        assert!(chosen(&["worker-7"], false).unwrap_err().contains("`worker-7`"));

        series.record(&["worker-1", "worker-9", "controller-0"].map(str::to_owned)).unwrap();
        assert_eq!(chosen(&[], true).unwrap(), ["worker-1", "controller-0"]);
        assert_eq!(chosen(&[], false).unwrap(), ["worker-1", "controller-0"]);
        assert_eq!(chosen(&["worker-0"], false).unwrap(), ["worker-0"]);
        for _ in 0..2 {
            series.record(&[]).unwrap();
            assert!(chosen(&[], false).unwrap_err().starts_with("which nodes?"));
        }
        std::fs::write(file, "{").unwrap();
        assert!(chosen(&[], true).is_err());
    }
}
