//! Collects the status of agent, runtime and kubelet. Each has its own timeout, because a stopped process accepts
//! connections but never answers.

use std::future::Future;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::paths::NODE_CONFIG;
use kayak_core::node::Status;
use kayak_core::plan::Fact;
use kayak_core::plan::look::Look;
use kayak_cri::v1::VersionRequest;
use kayak_system::pace::timeout;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::dns;
use crate::client::runtime::{self, RuntimeError};
use crate::control_plane::etcd;
use crate::entry::probes;
use crate::node::{pods, volumes};
use crate::status::{self, Follower, StatusError};

const TIMEOUT: Duration = Duration::from_secs(2);
/// How often the runtime is asked again. The agent reports changes by itself.
const REFRESH: Duration = Duration::from_secs(2);
/// Changes in this time are written as one.
const DEBOUNCE: Duration = Duration::from_millis(200);

pub async fn once() -> Look {
    let (look, kubelet) = tokio::join!(without_kubelet(), kubelet());
    Look { kubelet, ..look }
}

/// Writes a line now, after each change of the agent's status, and every other second, until the reader is gone.
pub async fn follow(mut writer: impl AsyncWrite + Unpin) -> Result<(), StatusError> {
    let mut agent = None;
    let mut look = once().await;
    loop {
        let next = Instant::now() + REFRESH;
        // Plain structs and maps with text keys can always be serialized.
        let mut line = serde_json::to_vec(&look).unwrap_or_default();
        line.push(b'\n');
        writer.write_all(&line).await.map_err(StatusError::Write)?;
        writer.flush().await.map_err(StatusError::Write)?;
        let _change_or_timeout = timeout_at(next, wait_for_change(&mut agent, &look.agent)).await;
        sleep(DEBOUNCE).await;
        // The kubelet's version does not change while the node runs.
        let kubelet = match look.kubelet {
            Fact::Known(version) => Fact::Known(version),
            Fact::Unknown(_) => kubelet().await,
        };
        look = Look { kubelet, ..without_kubelet().await };
    }
}

async fn without_kubelet() -> Look {
    let (agent, pods, containerd, remote_members, dns, storage, network) = tokio::join!(
        fact("the agent", status::read()),
        fact("the runtime", Box::pin(pods::list(0))),
        fact("containerd", containerd()),
        fact("etcd on other machines", Box::pin(etcd::remote(NODE_CONFIG.as_ref()))),
        fact("the cluster's DNS", dns::resolve_api()),
        fact("the disk of volumes", async { tokio::task::spawn_blocking(volumes::storage).await? }),
        Box::pin(probes::run()),
    );
    let kubelet = Fact::Unknown("the kubelet was not asked".into());
    Look {
        agent,
        pods,
        containerd,
        kubelet,
        remote_members: Some(remote_members),
        dns: Some(dns),
        network: Some(network),
        storage: Some(storage),
    }
}

/// Waits until the agent's status is not the `known` one. Waits forever if the agent cannot be reached.
async fn wait_for_change(agent: &mut Option<Follower>, known: &Fact<Status>) {
    if agent.is_none() {
        *agent = Follower::connect().await.ok();
    }
    if let Some(follower) = agent {
        while let Ok(Some(status)) = follower.next().await {
            if !matches!(known, Fact::Known(known) if *known == status) {
                return;
            }
        }
    }
    *agent = None;
    std::future::pending::<()>().await;
}

async fn containerd() -> Result<String, RuntimeError> {
    let version = runtime::connect().await?.version(VersionRequest::default()).await;
    Ok(version.map_err(RuntimeError::failed_to("return its version"))?.into_inner().runtime_version)
}

async fn kubelet() -> Fact<String> {
    fact("the kubelet's program", version("kubelet")).await
}

#[derive(Debug, thiserror::Error)]
enum VersionError {
    #[error("failed to run `{program} --version`")]
    Run {
        program: &'static str,
        #[source]
        source: std::io::Error,
    },
    #[error("`{0}` has no version")]
    Parse(String),
}

async fn version(program: &'static str) -> Result<String, VersionError> {
    let output = Command::new(program).arg("--version").kill_on_drop(true).output().await;
    let output = output.map_err(|source| VersionError::Run { program, source })?;
    let reported = String::from_utf8_lossy(&output.stdout);
    let version = reported.split_whitespace().find(|word| is_version(word));
    version.map(str::to_owned).ok_or_else(|| VersionError::Parse(reported.trim().to_owned()))
}

/// `v1.36.3` or `2.2.1`.
fn is_version(word: &str) -> bool {
    let word = word.strip_prefix('v').unwrap_or(word);
    word.starts_with(|c: char| c.is_ascii_digit()) && word.contains('.')
}

async fn fact<T, E: std::error::Error>(source: &str, request: impl Future<Output = Result<T, E>>) -> Fact<T> {
    match timeout(TIMEOUT, request).await {
        Ok(Ok(answer)) => Fact::Known(answer),
        Ok(Err(error)) => Fact::Unknown(format!("{source} failed to answer: {}", chain(&error))),
        Err(_) => Fact::Unknown(format!("{source} did not answer within {} s", TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_found_among_other_words() {
        let found = |text: &str| text.split_whitespace().find(|word| is_version(word)).map(str::to_owned);
        assert_eq!(found("Kubernetes v1.36.3"), Some("v1.36.3".into()));
        assert_eq!(found("unknown"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn source_without_answer_is_unknown() {
        let silent = fact("the agent", std::future::pending::<Result<(), std::fmt::Error>>()).await;
        assert_eq!(silent, Fact::Unknown("the agent did not answer within 2 s".into()));
        let error = fact("the agent", async { Err::<(), _>(std::fmt::Error) }).await;
        assert!(matches!(error, Fact::Unknown(reason) if reason.starts_with("the agent failed to answer: ")));
    }
}
