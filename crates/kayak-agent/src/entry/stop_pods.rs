//! Ends the users' pods before their node stops, as the kubelet ends a deleted pod.
//!
//! The kubelet's own graceful shutdown needs logind, and marks pods as failed for good. Here the pods' objects stay as they
//! are, and the kubelet starts their containers again with the node.

mod hook;
mod pod;

use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kayak_core::base::names::KUBELET;
use kayak_core::node::shutdown::{Group, Progress};
use kayak_system::pace::timeout;
use tokio::io::AsyncRead;

use self::pod::Pod;
use crate::client::runtime::{self, RuntimeError};
use crate::node::supervise;

/// A runtime that hangs must not keep the node from stopping.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum StopError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("containerd does not answer")]
    Timeout,
    #[error("failed to stop the kubelet")]
    Kubelet(#[source] io::Error),
    #[error("failed to read standard input")]
    Input(#[source] io::Error),
}

/// Ends the pods, and keeps the kubelet stopped until `input` ends. If the caller dies, the node therefore returns to work.
pub async fn run(mut input: impl AsyncRead + Unpin, report: impl Fn(Progress)) -> Result<(), StopError> {
    if list().await?.is_empty() {
        report(Progress::Done);
        return Ok(());
    }
    let _hold = supervise::hold(KUBELET).await.map_err(StopError::Kubelet)?;
    // The kubelet may have started more containers meanwhile.
    let mut pods = list().await?;
    pod::find_sidecars(&mut pods).await;
    let stop = async {
        for group in Group::IN_ORDER {
            stop_group(pods.iter().filter(|pod| pod.group == group).collect(), &report).await;
        }
        report(Progress::Done);
        std::future::pending::<()>().await;
    };
    let mut sink = tokio::io::sink();
    tokio::select! {
        () = stop => Ok(()),
        closed = tokio::io::copy(&mut input, &mut sink) => closed.map(drop).map_err(StopError::Input),
    }
}

async fn list() -> Result<Vec<Pod>, StopError> {
    let listed = timeout(LIST_TIMEOUT, async { Pod::running(runtime::connect().await?).await }).await;
    Ok(listed.map_err(|_| StopError::Timeout)??)
}

async fn stop_group(pods: Vec<&Pod>, report: &impl Fn(Progress)) {
    let Some(longest) = pods.iter().map(|pod| pod.longest_stop()).max() else { return };
    let mut names: Vec<_> = pods.iter().map(|pod| pod.name.clone()).collect();
    report(Progress::Waiting { pods: names.clone(), seconds: longest.as_secs() });
    let stop = async |pod: &Pod| (pod.name.clone(), pod.stop().await);
    let mut stopping: FuturesUnordered<_> = pods.into_iter().map(stop).collect();
    while let Some((name, warnings)) = stopping.next().await {
        for message in warnings {
            report(Progress::Warning { message });
        }
        names.retain(|other| *other != name);
        if !names.is_empty() {
            report(Progress::Remaining { pods: names.clone() });
        }
    }
}
