//! Receives the requests of the CNI plugin.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{KUBELET_KUBECONFIG, POLICIES_SOCKET};
use kayak_core::policy::Policy;
use kayak_system::pace::timeout;
use kube::api::{Api, ListParams};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::objects::Policies;
use super::{Answer, Request, WATCH_TIMEOUT};
use crate::client::cluster;
use crate::client::raw::Raw;
use crate::network::services::Failure;
use crate::runner::retry;
use crate::status::{self, StatusStore};

const SUBJECT: &str = "CNI plugin";
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// After this the policies are listed again: they may have changed since.
const LAG: Duration = Duration::from_millis(500);

pub(super) struct Start {
    pub(super) request: Request,
    /// Whether the pod may wait for the API.
    pub(super) has_api: bool,
    pub(super) answer: oneshot::Sender<Answer>,
}

pub(super) async fn serve(
    policies: Option<Policies>,
    starts: mpsc::UnboundedSender<Start>,
    status_store: StatusStore,
) {
    let accept = async || -> io::Result<Infallible> {
        let (listener, mut plugins) = (status::listen(Path::new(POLICIES_SOCKET))?, JoinSet::new());
        status_store.resolved(SUBJECT);
        loop {
            tokio::select! {
                accepted = listener.accept() => drop(plugins.spawn(answer(accepted?.0, policies.clone(), starts.clone()))),
                Some(Ok(Err(error))) = plugins.join_next() => tracing::warn!("failed to answer the CNI plugin: {error}"),
            }
        }
    };
    retry::keep(&status_store, SUBJECT, "New pods cannot start", accept).await;
}

async fn answer(
    stream: UnixStream,
    policies: Option<Policies>,
    starts: mpsc::UnboundedSender<Start>,
) -> io::Result<()> {
    let (mut stream, mut line) = (BufReader::new(stream), String::new());
    stream.read_line(&mut line).await?;
    let request: Request = serde_json::from_str(&line)?;
    let has_api = match &policies {
        // The kubelet has a pod of the API before the agent's watch has begun again. A static pod needs no API.
        Some(policies)
            if policies.is_current() || (request.owner.uid.is_some() && !policies.has_listed()) =>
        {
            timeout(WATCH_TIMEOUT, catch_up(policies, &request.owner.namespace)).await
        }
        Some(_) | None => Ok(false),
    };
    let answer = if let Ok(has_api) = has_api {
        let (answer, answered) = oneshot::channel();
        starts.send(Start { request, has_api, answer }).map_err(|_| io::Error::other("the agent ends"))?;
        answered.await.map_err(io::Error::other)?
    } else {
        Err("the node's agent has not seen the current NetworkPolicies yet".into())
    };
    stream.write_all(&serde_json::to_vec(&answer)?).await
}

/// Waits until the watch has the policies that the API has now: a policy that was created before its pod applies from the start.
/// Returns whether the API answers.
async fn catch_up(policies: &Policies, namespace: &str) -> bool {
    loop {
        let listed = timeout(LIST_TIMEOUT, list(namespace)).await.unwrap_or_else(|late| Err(late.into()));
        let listed = match listed {
            Ok(listed) => listed,
            Err(error) => {
                tracing::info!("a pod starts with the last known NetworkPolicies: {}", chain(&*error));
                return false;
            }
        };
        let mut policies = policies.clone();
        let is_equal = async {
            while !policies
                .next()
                .await
                .iter()
                .filter(|it| it.namespace == namespace)
                .map(AsRef::as_ref)
                .eq(&listed)
            {}
        };
        if timeout(LAG, is_equal).await.is_ok() {
            return true;
        }
    }
}

async fn list(namespace: &str) -> Result<Vec<Policy>, Failure> {
    let api = Api::<Raw<NetworkPolicy>>::namespaced(cluster::client(KUBELET_KUBECONFIG).await?, namespace);
    let listed = api.list(&ListParams::default()).await.map_err(cluster::ApiError::from)?;
    let mut policies: Vec<_> = listed.into_iter().map(|policy| Policy::of(&policy.into_value())).collect();
    policies.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(policies)
}
