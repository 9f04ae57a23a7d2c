//! Restarts the node's etcd member when its manifest has changed, so that clients of the API do not notice.
//!
//! A kubelet takes half a minute to replace a static pod whose mirror pod it cannot reach. So the manifest keeps its UID, for
//! which the kubelet restarts nothing, and the agent stops the container. Meanwhile it connects the node's API server to another
//! member.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kayak_core::base::chain::chain;
use kayak_core::base::names::{ETCD, KUBELET};
use kayak_core::base::paths::{KUBELET_KUBECONFIG, MANIFEST_DIR};
use kayak_core::base::ports::ETCD_CLIENT_PORT;
use kayak_core::node::MemberStatus;
use kayak_core::render::component::etcd::is_mirror_of;
use kayak_cri::v1::{Container, RemoveContainerRequest, StopContainerRequest};
use kayak_cri::{CONTAINER_NAME, POD_NAME};
use kube::api::{Api, DeleteParams};
use tokio::time::{Instant, sleep, timeout};

use super::{Client, LocalMember, proxy};
use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::raw::Raw;
use crate::client::runtime::{self, RuntimeError};
use crate::status::StatusStore;
use crate::system::{content, files};

/// A copy of the manifest that the member runs with.
const APPLIED_FILE: &str = "/run/kayak/etcd.yaml";
/// Exists while the API may show the pod with a former manifest.
const STALE_MIRROR_FILE: &str = "/run/kayak/etcd.stale-mirror";
/// The kubelet watches the manifest, but nothing shows when it has read it.
const KUBELET_READS: Duration = Duration::from_secs(2);
/// etcd refuses requests at once, but waits 7 s for watches before it passes leadership on and ends.
const STOP_SECONDS: i64 = 30;
/// The only member just finishes its requests, whose data are on the disk when it answers.
const STOP_SECONDS_ALONE: i64 = 1;
const START_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(200);
const SUBJECT: &str = "restart of etcd";

#[derive(Debug, thiserror::Error)]
enum RestartError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

pub(crate) fn manifest_path() -> PathBuf {
    Path::new(MANIFEST_DIR).join(format!("{ETCD}.yaml"))
}

/// Records that the member runs with this manifest, which may also have changed while the node was stopped.
fn record(manifest: &[u8]) -> io::Result<()> {
    files::write(Path::new(STALE_MIRROR_FILE), &[])?;
    files::write_private(Path::new(APPLIED_FILE), manifest)
}

impl LocalMember {
    /// Monitors the member, and restarts it for each new manifest. `address` is the node's own.
    pub(crate) async fn run(self, address: SocketAddr, status_store: StatusStore) {
        loop {
            // Not during a restart, when another member answers in this one's place.
            let changed = tokio::select! {
                never = self.monitor(&status_store) => match never {},
                never = self.maintain(&status_store) => match never {},
                changed = self.changed_manifest(&status_store) => changed,
            };
            match async { self.restart(&changed?, address, &status_store).await }.await {
                Ok(()) => status_store.resolved(SUBJECT),
                Err(error) => {
                    status_store
                        .trouble(SUBJECT, &format!("etcd may keep its former settings: {}.", chain(&error)));
                    let _elapsed = timeout(REQUEST_TIMEOUT, self.monitor(&status_store)).await;
                }
            }
        }
    }

    /// Waits for another manifest, and for a kubelet that would start it.
    async fn changed_manifest(&self, status_store: &StatusStore) -> Result<Vec<u8>, RestartError> {
        let (path, applied) = (manifest_path(), Path::new(APPLIED_FILE));
        let watch = content::Watch::new([&path])?;
        loop {
            match (files::read_if_exists(&path)?, files::read_if_exists(applied)?) {
                (None, _) => files::remove(applied)?,
                (Some(manifest), None) => record(&manifest)?,
                (Some(manifest), Some(before)) if manifest == before => status_store.resolved(SUBJECT),
                (Some(manifest), Some(_)) => {
                    status_store
                        .wait(|status| status.units.get(KUBELET).is_some_and(|unit| unit.ready))
                        .await;
                    return Ok(manifest);
                }
            }
            tokio::select! {
                event = watch.event() => event?,
                deleted = self.delete_mirror(), if Path::new(STALE_MIRROR_FILE).exists() => deleted?,
            }
        }
    }

    async fn restart(
        &self,
        manifest: &[u8],
        address: SocketAddr,
        status_store: &StatusStore,
    ) -> Result<(), RestartError> {
        let reason = Some("it restarts with a new manifest".to_owned());
        status_store.etcd(Some(MemberStatus {
            healthy: false,
            reason,
            ..status_store.status().etcd.unwrap_or_default()
        }));
        let mut others = self.files.controllers()?;
        others.remove(&self.node);
        let others: Vec<_> = others.into_values().map(|it| SocketAddr::new(it, ETCD_CLIENT_PORT)).collect();
        let restarted = async {
            self.replace_container(if others.is_empty() { STOP_SECONDS_ALONE } else { STOP_SECONDS }).await?;
            record(manifest)?;
            // The monitor reports a member that does not start.
            let (client, start) = (Client::new(address, &self.node, &self.credentials), Instant::now());
            while client.read("health").await.is_err() && start.elapsed() < START_TIMEOUT {
                sleep(POLL).await;
            }
            Ok(())
        };
        // With a manifest of format 1, the member needs its port alone.
        let shares_port = String::from_utf8_lossy(manifest).contains("--socket-reuse-port=true");
        tokio::select! {
            biased;
            never = self.forward_clients(&others), if shares_port && !others.is_empty() => match never {},
            restarted = restarted => restarted,
        }
    }

    /// Ends the running container. With a new image the kubelet does that itself.
    async fn replace_container(&self, seconds: i64) -> Result<(), RuntimeError> {
        let is_member = |container: &Container| {
            let label = |name| container.labels.get(name).map(String::as_str);
            label(CONTAINER_NAME) == Some(ETCD) && label(POD_NAME) == Some(&self.pod())
        };
        let mut running = runtime::running_system_containers().await?.into_iter().find(is_member);
        sleep(KUBELET_READS).await;
        if running.is_none() {
            // The kubelet may have been starting one from the former manifest.
            running = runtime::running_system_containers().await?.into_iter().find(is_member);
        }
        let Some(Container { id, .. }) = running else { return Ok(()) };
        let mut runtime = runtime::connect().await?;
        let stop = StopContainerRequest { container_id: id.clone(), timeout: seconds };
        runtime.stop_container(stop).await.map_err(RuntimeError::failed_to("stop etcd"))?;
        // The kubelet would take it for a crash, and pause before the next start.
        if let Err(error) = runtime.remove_container(RemoveContainerRequest { container_id: id }).await {
            tracing::info!("etcd's former container stays: {error}");
        }
        Ok(())
    }

    fn pod(&self) -> String {
        format!("{ETCD}-{}", self.node)
    }

    /// Tries once to delete a stale mirror pod, which the kubelet then creates from the new manifest. Without a grace period
    /// it would do so a minute later.
    async fn delete_mirror(&self) -> Result<(), RestartError> {
        let pods = Api::<Raw<Pod>>::namespaced(cluster::client(KUBELET_KUBECONFIG).await?, "kube-system");
        let manifest = fs_err::read(APPLIED_FILE)?;
        let deleted = async {
            if !is_mirror_of(&pods.get(&self.pod()).await?.into_value(), &manifest) {
                pods.delete(&self.pod(), &DeleteParams::default()).await?;
            }
            Ok(())
        };
        match deleted.await {
            Ok(()) | Err(ApiError::Refused { code: 404, .. }) => files::remove(Path::new(STALE_MIRROR_FILE))?,
            Err(error) => {
                tracing::debug!("failed to check etcd's mirror pod: {}", chain(&error));
                sleep(REQUEST_TIMEOUT).await;
            }
        }
        Ok(())
    }

    async fn forward_clients(&self, others: &[SocketAddr]) -> Infallible {
        let Err(error) =
            async { proxy::serve(proxy::bind(self.address)?, others, &self.credentials).await }.await;
        tracing::warn!("the API server has to wait for its own etcd member: {error}");
        std::future::pending().await
    }
}
