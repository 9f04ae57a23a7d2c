//! Promotes a node to a controller, and demotes it to a worker. The cluster changes first, and the node's files after
//! it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fs_err as fs;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kayak_core::base::names::{
    CHANGING_ETCD, CONTROLLERS_CONFIG_MAP, ETCD, INPUTS, JOINED_CONFIG_MAP, KUBE_APISERVER, LEADER_ELECTED,
};
use kayak_core::base::paths::ETCD_JOINED_FILE;
use kayak_core::base::ports::{API_PORT, ETCD_CLIENT_PORT};
use kayak_core::join::records;
use kayak_core::node::{Candidate, NodeConfig, Status};
use kayak_cri::CONTAINER_NAME;
use kayak_cri::v1::Container;
use kube::Client;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::credentials::{Credentials, CredentialsError};
use crate::client::cluster::{self, ApiError, ClusterError};
use crate::client::raw::Raw;
use crate::client::runtime;
use crate::control_plane::checkpoint::LEAVING;
use crate::control_plane::etcd::{self, MemberFiles, RemoveError, manifest_path};
use crate::node::config::{self, ConfigError};
use crate::status::StatusStore;
use crate::system::files;

/// The API server finishes its requests, until the kubelet kills it.
const API_SERVER_TIMEOUT: Duration = Duration::from_secs(90);
const CHECKPOINTS_TIMEOUT: Duration = Duration::from_mins(1);
const ETCD_TIMEOUT: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_secs(1);
const READ: &str = "read the list of controllers";
const CHANGE: &str = "change the list of controllers";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RoleChangeError {
    #[error(transparent)]
    Config(ConfigError),
    #[error(transparent)]
    Credentials(CredentialsError),
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to {action}")]
    Api {
        action: &'static str,
        #[source]
        source: ApiError,
    },
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Member(RemoveError),
    #[error(transparent)]
    Image(#[from] runtime::RuntimeError),
    #[error("its {0} still runs")]
    StillRuns(&'static str),
    #[error("the etcd member of `{0}` gets new settings first")]
    OtherChanges(String),
    #[error("its etcd does not run with the cluster's new settings")]
    NotUpdated,
}

pub(super) struct RoleChange<'a> {
    candidate: &'a Candidate,
    node: &'a str,
    status_store: &'a StatusStore,
    /// The digest of the shared secrets on the disk, once checked.
    shared_secrets: Option<String>,
}

impl<'a> RoleChange<'a> {
    pub(super) fn new(candidate: &'a Candidate, node: &'a str, status_store: &'a StatusStore) -> Self {
        Self { candidate, node, status_store, shared_secrets: None }
    }

    /// `client` has the kubelet's certificate. `digest` is that of the current shared secrets.
    pub(super) async fn promote(
        &mut self,
        client: &Client,
        digest: Option<&str>,
    ) -> Result<(), RoleChangeError> {
        let config = self.controller_config()?;
        let credentials = self.credentials(&config);
        credentials.ensure(client, self.node).await.map_err(RoleChangeError::Credentials)?;
        // Clusters of format 1 have no digest: they keep the files in Secrets.
        if let Some(digest) = digest.filter(|digest| self.shared_secrets.as_deref() != Some(digest)) {
            let received = credentials.ensure_shared_secrets(client, self.node, digest).await;
            received.map_err(RoleChangeError::Credentials)?;
            self.shared_secrets = Some(digest.to_owned());
        }
        // The other etcd members must know the new one by name before they accept it.
        let endpoint = SocketAddr::new(config.address, API_PORT).to_string();
        self.publish_endpoint(&config, Some(&endpoint)).await?;
        if config.joined {
            self.record_addresses(&config).await?;
        }
        let acting = Path::new(&self.candidate.acting_file);
        match files::read_if_exists(acting)? {
            // The label came back during the demotion.
            Some(content) if content == LEAVING => files::write(acting, b"")?,
            Some(_) => {}
            None => {
                // Left from an earlier membership, which the other members do not know any more.
                MemberFiles::of_node().clear()?;
                files::write(acting, b"")?;
            }
        }
        let digest = credentials.digest().map_err(RoleChangeError::Credentials)?;
        let manifest = fs::read_to_string(&self.candidate.member_file)?.replace(INPUTS, &digest);
        let present = files::read_if_exists(&manifest_path())?;
        if present.as_deref() != Some(manifest.as_bytes()) {
            // The kubelet would pull after it has stopped the member, and other controllers need an API to serve images.
            runtime::ensure_images(&manifest).await?;
            if present.is_some() {
                self.begin_change(&config).await?;
            }
            tracing::info!("writing the manifest of the node's etcd member");
            files::write_private(&manifest_path(), manifest.as_bytes())?;
        }
        if present.is_some() { self.end_change(&config).await } else { Ok(()) }
    }

    /// Waits for its turn: only one joined node at a time changes its running member, so that a bad setting stops there.
    async fn begin_change(&self, config: &NodeConfig) -> Result<(), RoleChangeError> {
        let (maps, map) = Self::controllers(config).await?;
        match changing(&map) {
            Some(node) if node == self.node => return Ok(()),
            Some(other) => return Err(RoleChangeError::OtherChanges(other.to_owned())),
            None => {}
        }
        if let Some(controller) = &config.controller {
            etcd::check_removal(self.node, &controller.etcd).await.map_err(RoleChangeError::Member)?;
        }
        annotate(&maps, &map, Some(self.node)).await
    }

    /// Lets other nodes change theirs, once this one runs with its new settings.
    async fn end_change(&self, config: &NodeConfig) -> Result<(), RoleChangeError> {
        let (_, map) = Self::controllers(config).await?;
        let Some(controller) = config.controller.as_ref().filter(|_| changing(&map) == Some(self.node))
        else {
            return Ok(());
        };
        let written = fs::metadata(manifest_path())?.modified()?;
        // On the loopback another member answers during the restart.
        let credentials = etcd::LocalMember::new(self.node, &controller.etcd).credentials;
        let client = etcd::Client::new((config.address, ETCD_CLIENT_PORT).into(), self.node, &credentials);
        let updated = async {
            while !(runs_since(written).await && client.members().await.is_ok()) {
                tokio::time::sleep(POLL).await;
            }
        };
        timeout(ETCD_TIMEOUT, updated).await.map_err(|_| RoleChangeError::NotUpdated)?;
        let (maps, map) = Self::controllers(config).await?;
        annotate(&maps, &map, None).await
    }

    async fn controllers(config: &NodeConfig) -> Result<(Api<ConfigMap>, ConfigMap), RoleChangeError> {
        let client = cluster::client(&config.kubeconfig).await.map_err(RoleChangeError::Cluster)?;
        let maps: Api<ConfigMap> = Api::namespaced(client, "kube-system");
        let map = maps.get(CONTROLLERS_CONFIG_MAP).await.map_err(failed(READ))?;
        Ok((maps, map))
    }

    /// Ends the node's control plane, then its etcd member, and removes their files last.
    pub(super) async fn demote(&mut self, client: &Client) -> Result<(), RoleChangeError> {
        self.shared_secrets = None;
        let config = self.controller_config()?;
        let credentials = self.credentials(&config);
        let acting = Path::new(&self.candidate.acting_file);
        if !acting.exists() {
            return credentials.remove().map_err(RoleChangeError::Credentials);
        }
        if let Some(controller) = &config.controller {
            // First, so that a controller that etcd needs stays complete.
            etcd::check_removal(self.node, &controller.etcd).await.map_err(RoleChangeError::Member)?;
            files::write(acting, LEAVING)?;
            self.wait(CHECKPOINTS_TIMEOUT, "checkpoint", |status| status.checkpoints.is_empty()).await?;
            self.delete_elected_pods(client).await?;
            self.wait(API_SERVER_TIMEOUT, KUBE_APISERVER, |status| !runs_here(status, KUBE_APISERVER))
                .await?;
            etcd::leave(self.node, &controller.etcd).await.map_err(RoleChangeError::Member)?;
        }
        files::remove(&manifest_path())?;
        let has_ended = |status: &Status| status.etcd.as_ref().is_none_or(|member| member.id.is_empty());
        self.wait(ETCD_TIMEOUT, ETCD, has_ended).await?;
        MemberFiles::of_node().clear()?;
        files::remove(Path::new(ETCD_JOINED_FILE))?;
        self.publish_endpoint(&config, None).await?;
        files::remove(acting)?;
        tracing::info!("demoted the node to a worker");
        credentials.remove().map_err(RoleChangeError::Credentials)
    }

    fn controller_config(&self) -> Result<NodeConfig, RoleChangeError> {
        config::parse(Path::new(&self.candidate.config_file)).map_err(RoleChangeError::Config)
    }

    fn credentials(&self, config: &NodeConfig) -> Credentials {
        let ca = config.controller.as_ref().map(|controller| Path::new(&controller.etcd.ca_file));
        Credentials {
            etcd: ca.and_then(Path::parent).unwrap_or(Path::new("")).to_owned(),
            agent: self.candidate.agent_file.clone().into(),
        }
    }

    /// Publishes the address of this node's API server to all nodes, or removes it.
    async fn publish_endpoint(
        &self,
        config: &NodeConfig,
        endpoint: Option<&str>,
    ) -> Result<(), RoleChangeError> {
        let (maps, map) = Self::controllers(config).await?;
        let published = map.data.unwrap_or_default();
        if published.get(self.node).map(String::as_str) == endpoint {
            return Ok(());
        }
        let endpoint = endpoint.map_or(Value::Null, Value::from);
        let patch = Patch::Merge(json!({ "data": BTreeMap::from([(self.node, endpoint)]) }));
        let patched = maps.patch(CONTROLLERS_CONFIG_MAP, &PatchParams::default(), &patch).await;
        patched.map(drop).map_err(failed(CHANGE))
    }

    /// Updates the record of a controller whose machine has other addresses: its kubelet's certificate is approved by it.
    async fn record_addresses(&self, config: &NodeConfig) -> Result<(), RoleChangeError> {
        let failed = failed("record its addresses");
        let (maps, _) = Self::controllers(config).await?;
        let data = maps.get(JOINED_CONFIG_MAP).await.map_err(&failed)?.data.unwrap_or_default();
        let moved = records(&data).remove(self.node).filter(|it| !it.addresses().eq(config.addresses()));
        let Some(mut record) = moved else { return Ok(()) };
        (record.address, record.second_address) = (config.address, config.second_address);
        let patch = Patch::Merge(json!({ "data": { self.node: json!(record).to_string() } }));
        maps.patch(JOINED_CONFIG_MAP, &PatchParams::default(), &patch).await.map(drop).map_err(failed)
    }

    /// Deletes the node's controller manager and scheduler: without the label, a DaemonSet's pod ends, but not a
    /// Deployment's. A kubelet may delete the pods of its node.
    async fn delete_elected_pods(&self, client: &Client) -> Result<(), RoleChangeError> {
        let failed = failed("delete its controller manager and scheduler");
        let pods: Api<Raw<Pod>> = Api::namespaced(client.clone(), "kube-system");
        let here = ListParams::default().fields(&format!("spec.nodeName={}", self.node));
        let mut deleted = Ok(());
        for pod in pods.list(&here).await.map_err(&failed)? {
            let component = pod.label("app.kubernetes.io/name");
            if !component.is_some_and(|component| LEADER_ELECTED.contains(&component)) {
                continue;
            }
            match pods.delete(pod.name(), &DeleteParams::default()).await {
                Ok(_) => {}
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) => deleted = Err(failed(error)),
            }
        }
        deleted
    }

    async fn wait(
        &self,
        limit: Duration,
        component: &'static str,
        has_ended: impl Fn(&Status) -> bool,
    ) -> Result<(), RoleChangeError> {
        let ended = timeout(limit, self.status_store.wait(has_ended)).await;
        ended.map(drop).map_err(|_| RoleChangeError::StillRuns(component))
    }
}

fn failed(action: &'static str) -> impl Fn(kube::Error) -> RoleChangeError {
    move |source| RoleChangeError::Api { action, source: source.into() }
}

/// Returns the joined controller whose etcd member is changing. One that was removed does not count.
fn changing(map: &ConfigMap) -> Option<&str> {
    let node = map.metadata.annotations.as_ref()?.get(CHANGING_ETCD)?;
    map.data.as_ref()?.contains_key(node).then_some(node)
}

/// Fails if another client has changed the ConfigMap meanwhile.
async fn annotate(maps: &Api<ConfigMap>, map: &ConfigMap, node: Option<&str>) -> Result<(), RoleChangeError> {
    let annotations = BTreeMap::from([(CHANGING_ETCD, node)]);
    let metadata = json!({ "resourceVersion": map.metadata.resource_version, "annotations": annotations });
    let patch = Patch::Merge(json!({ "metadata": metadata }));
    let patched = maps.patch(CONTROLLERS_CONFIG_MAP, &PatchParams::default(), &patch).await;
    patched.map(drop).map_err(failed(CHANGE))
}

/// Whether the node's etcd was started after its manifest was written.
async fn runs_since(written: SystemTime) -> bool {
    let written = written.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let is_new = |container: &Container| {
        let is_etcd = container.labels.get(CONTAINER_NAME).is_some_and(|name| name == ETCD);
        is_etcd && u128::try_from(container.created_at).is_ok_and(|created| created > written)
    };
    runtime::running_system_containers().await.is_ok_and(|containers| containers.iter().any(is_new))
}

fn runs_here(status: &Status, component: &str) -> bool {
    status.frontends.get(component).into_iter().flatten().any(|instance| instance.node.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_controller_does_not_keep_others_from_changing() {
        let map = |node: &str| -> ConfigMap {
            let metadata = json!({ "annotations": { CHANGING_ETCD: node } });
            let data = json!({ "attic": "192.0.2.7:6443" });
            serde_json::from_value(json!({ "metadata": metadata, "data": data })).unwrap()
        };
        assert_eq!(changing(&map("attic")), Some("attic"));
        assert_eq!(changing(&map("cellar")), None);
        assert_eq!(changing(&ConfigMap::default()), None);
    }
}
