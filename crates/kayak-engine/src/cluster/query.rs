//! Queries of nodes and the API that may go unanswered.

use std::time::Duration;

use kayak_core::plan::Fact;
use kayak_system::pace;

/// Longer than the timeouts inside a node, so that the node can report which of its parts is silent.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn within<T>(
    peer: &str,
    timeout: Duration,
    request: impl Future<Output = Result<T, String>>,
) -> Fact<T> {
    let timeout = pace::scaled(timeout);
    match tokio::time::timeout(timeout, request).await {
        Ok(Ok(answer)) => Fact::Known(answer),
        Ok(Err(reason)) => Fact::Unknown(format!("failed to query {peer}: {reason}")),
        Err(_) => Fact::Unknown(format!("{peer} did not answer within {} s", timeout.as_secs())),
    }
}
