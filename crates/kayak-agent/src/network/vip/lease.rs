//! The Lease whose holder has the virtual address.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease as Object, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kayak_core::base::names::VIP_LEASE;
use kube::api::{Api, ObjectMeta, PostParams};
use tokio::time::timeout;

use super::election::LEASE_DURATION;
use crate::client::cluster::{self, ApiError, ClusterError};

const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum LeaseError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to get the lease `{VIP_LEASE}`")]
    Get(#[source] ApiError),
    #[error("failed to write the lease `{VIP_LEASE}`")]
    Write(#[source] ApiError),
    #[error("the API does not answer a request for the lease `{VIP_LEASE}` within {} s", TIMEOUT.as_secs())]
    Timeout,
}

#[derive(Debug, Clone)]
pub(super) struct Record {
    /// Empty if the lease was released.
    pub(super) holder: String,
    pub(super) version: String,
    object: Object,
}

impl Record {
    fn of(object: Object) -> Self {
        let holder = object.spec.as_ref().and_then(|spec| spec.holder_identity.clone());
        let version = object.metadata.resource_version.clone();
        Self { holder: holder.unwrap_or_default(), version: version.unwrap_or_default(), object }
    }
}

pub(super) struct Lease {
    kubeconfig: String,
    node: String,
    /// Created again after each failure, since the server at the end of the old connection may hang.
    api: Option<Api<Object>>,
}

impl Lease {
    pub(super) fn new(kubeconfig: String, node: String) -> Self {
        Self { kubeconfig, node, api: None }
    }

    pub(super) fn node(&self) -> &str {
        &self.node
    }

    pub(super) fn is_mine(&self, record: &Record) -> bool {
        record.holder == self.node
    }

    pub(super) async fn get(&mut self) -> Result<Option<Record>, LeaseError> {
        let object = self.send(async |api| api.get_opt(VIP_LEASE).await, LeaseError::Get).await?;
        Ok(object.map(Record::of))
    }

    /// Acquires or renews the lease. Fails if it is not the one that was `seen` any more.
    pub(super) async fn write(&mut self, seen: Option<&Record>) -> Result<Record, LeaseError> {
        let node = self.node.clone();
        self.put(seen, &node).await
    }

    /// Releases the lease if this node holds it.
    pub(super) async fn release(&mut self) -> Result<(), LeaseError> {
        match self.get().await? {
            Some(record) if self.is_mine(&record) => self.put(Some(&record), "").await.map(drop),
            Some(_) | None => Ok(()),
        }
    }

    async fn put(&mut self, seen: Option<&Record>, holder: &str) -> Result<Record, LeaseError> {
        let object = desired(seen.map(|record| &record.object), holder, Timestamp::now());
        let write = async |api: &Api<Object>| match seen {
            Some(_) => api.replace(VIP_LEASE, &PostParams::default(), &object).await,
            None => api.create(&PostParams::default(), &object).await,
        };
        self.send(write, LeaseError::Write).await.map(Record::of)
    }

    async fn send<T>(
        &mut self,
        request: impl AsyncFnOnce(&Api<Object>) -> Result<T, kube::Error>,
        failed: impl FnOnce(ApiError) -> LeaseError,
    ) -> Result<T, LeaseError> {
        let kept = self.api.take();
        let send = async {
            let api = if let Some(api) = kept {
                api
            } else {
                let client =
                    cluster::client_of_own_server(&self.kubeconfig).await.map_err(LeaseError::Cluster)?;
                Api::namespaced(client, "kube-system")
            };
            let answer = request(&api).await.map_err(|error| failed(error.into()))?;
            Ok((api, answer))
        };
        let (api, answer) = timeout(TIMEOUT, send).await.map_err(|_| LeaseError::Timeout)??;
        self.api = Some(api);
        Ok(answer)
    }
}

/// Returns the object with which `holder` replaces the one that was seen.
fn desired(seen: Option<&Object>, holder: &str, now: Timestamp) -> Object {
    let mut object = seen.cloned().unwrap_or_else(|| Object {
        metadata: ObjectMeta { name: Some(VIP_LEASE.into()), ..ObjectMeta::default() },
        spec: None,
    });
    let before = object.spec.take().unwrap_or_default();
    let is_transition = !holder.is_empty() && before.holder_identity.as_deref() != Some(holder);
    object.spec = Some(LeaseSpec {
        holder_identity: Some(holder.to_owned()),
        lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
        renew_time: Some(MicroTime(now)),
        acquire_time: if is_transition { Some(MicroTime(now)) } else { before.acquire_time },
        lease_transitions: Some(before.lease_transitions.unwrap_or(0) + i32::from(is_transition)),
        ..before
    });
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transitions_are_counted() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let spec = |object: &Object| object.spec.clone().unwrap();
        let taken = desired(None, "a", at(1));
        assert_eq!(spec(&taken).lease_transitions, Some(1));
        let renewed = desired(Some(&taken), "a", at(2));
        assert_eq!(spec(&renewed).acquire_time, Some(MicroTime(at(1))));
        assert_eq!(spec(&renewed).renew_time, Some(MicroTime(at(2))));
        let released = desired(Some(&renewed), "", at(3));
        assert_eq!(spec(&released).lease_transitions, Some(1));
        let other = desired(Some(&released), "b", at(4));
        let spec = spec(&other);
        assert_eq!((spec.lease_transitions, spec.acquire_time), (Some(2), Some(MicroTime(at(4)))));
        assert_eq!(spec.holder_identity.as_deref(), Some("b"));
    }
}
