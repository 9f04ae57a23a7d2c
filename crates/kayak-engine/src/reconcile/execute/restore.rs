//! The steps of a restore that concern volumes, and the cleanup after one that could not copy its data into the nodes.

use futures::StreamExt as _;
use kayak_core::backup::NOT_RESTORED;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{ETCD_ORDER_FILE, ETCD_SNAPSHOT_FILE};
use kayak_core::plan::{Phase, Step};

use super::{ExecuteError, Executor, given_volumes};
use crate::cluster::volumes::{self, Claimed};
use crate::driver::FileContent;
use crate::event::Event;

impl Executor<'_> {
    pub(super) async fn check_volumes(&self, node: &str) -> Result<(), ExecuteError> {
        let trouble = match Box::pin(self.cluster.agent(node)).next().await {
            Some(Ok(status)) => status.troubles.iter().find(|it| it.starts_with(NOT_RESTORED)).cloned(),
            Some(Err(reason)) => Some(reason),
            None => Some("its agent does not answer".into()),
        };
        trouble.map_or(Ok(()), |trouble| Err(ExecuteError::NoVolumes { node: node.into(), trouble }))
    }

    pub(super) async fn create_volumes(&self) -> Result<(), ExecuteError> {
        for volume in volumes::list(self.cluster.client()).await?.iter().filter_map(Claimed::of) {
            let (claim, node) = (volume.claim.clone(), volume.node.clone());
            if self.node(&node).is_err() {
                (self.report)(Event::RemoteVolume { claim, node });
            } else if volume.create_if_missing(self.cluster).await? {
                (self.report)(Event::EmptyVolume { claim, node });
            }
        }
        Ok(())
    }

    /// Empties the files that a restore has copied, and starts the nodes that it has stopped. No member has an order yet,
    /// so all continue with their data.
    pub(super) async fn abandon_restore(&self, phase: &Phase) {
        let (mut given, mut stopped) = (Vec::new(), Vec::new());
        for step in &phase.steps {
            if let Step::GiveEtcdData { node, .. } = step {
                given.push((node, ETCD_SNAPSHOT_FILE.to_owned()));
            } else if let Step::GiveVolumes { node, file } = step {
                given.push((node, given_volumes(file)));
            } else if let Step::StopNode(node) = step {
                stopped.push(self.cluster.node_id(node));
            }
        }
        for (node, path) in given {
            let id = self.cluster.node_id(node);
            // An interrupted restore may have left an order, which needs its snapshot.
            let order = self.cluster.driver.get(&id, ETCD_ORDER_FILE.into()).await;
            if (path != ETCD_SNAPSHOT_FILE || matches!(order, Ok(None)))
                && let Err(error) = self.put(node, &path, FileContent::private("")).await
            {
                tracing::warn!("{}", chain(&error));
            }
        }
        for node in stopped {
            if let Err(error) = self.cluster.driver.start(&node).await {
                tracing::warn!("{}", chain(&error));
            }
        }
    }
}
