//! Ends the users' pods before nodes stop. `kayak stop-pods` does that in each node.

use std::pin::pin;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::BINARY;
use kayak_core::node::shutdown::{LIMIT, Progress, StopMode};
use kayak_core::plan::ContainerState;
use kayak_system::pace;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream, duplex};
use tokio::time::timeout;

use crate::driver::{Driver, DriverError, ExecIo, NodeId};
use crate::event::{Event, Listener};

/// What a node may need besides the grace periods: to list its pods, to stop the kubelet, and for SIGKILL.
const OVERHEAD: Duration = Duration::from_secs(20);
/// clap's exit code for an unknown command.
const UNKNOWN_COMMAND: i32 = 2;

/// Stops nodes. The pods of all of them end first, while the control plane, DNS and the network still serve.
pub async fn stop(
    driver: &dyn Driver,
    nodes: &[NodeId],
    mode: StopMode,
    report: Listener<'_>,
) -> Result<(), DriverError> {
    let stop = async { try_join_all(nodes.iter().map(|node| driver.stop(node))).await.map(drop) };
    without_pods(driver, nodes, mode, report, stop).await
}

/// Ends the users' pods of those nodes that run, then does `work`. Pods return afterwards on nodes that still run. A node that
/// cannot end its pods is only reported, since it must be possible to stop a damaged node.
pub async fn without_pods<T>(
    driver: &dyn Driver,
    nodes: &[NodeId],
    mode: StopMode,
    report: Listener<'_>,
    work: impl Future<Output = T>,
) -> T {
    if mode == StopMode::Now {
        return work.await;
    }
    let (mut commands, mut followers) = (Vec::new(), Vec::new());
    for node in nodes {
        let (writer, reader) = duplex(4096);
        commands.push(run(driver, node, writer));
        followers.push(follow(&node.name, reader, report));
    }
    let mut work = pin!(async {
        join_all(followers).await;
        work.await
    });
    tokio::select! {
        biased;
        done = &mut work => done,
        _ = join_all(commands) => work.await,
    }
}

/// Runs `kayak stop-pods` with an input that stays open. A failure becomes the last line of `output`.
async fn run(driver: &dyn Driver, node: &NodeId, mut output: DuplexStream) {
    if !matches!(driver.state(node).await, Ok(ContainerState::Running)) {
        return;
    }
    let ((_open, mut stdin), mut stderr) = (duplex(1), Vec::new());
    let io = ExecIo::Streams { stdin: &mut stdin, stdout: &mut output, stderr: &mut stderr };
    let reason = match driver.exec(node, &[BINARY, "stop-pods"].map(str::to_owned), io).await {
        Ok(0) => return,
        Ok(UNKNOWN_COMMAND) => "its kayak is too old; `kayak up` replaces it".into(),
        Ok(_) => String::from_utf8_lossy(&stderr).trim().to_owned(),
        Err(error) => chain(&error),
    };
    // After `Progress::Done` nobody reads: the command then ends with its node.
    let _unread = output.write_all(reason.as_bytes()).await;
}

/// Reports the lines of `kayak stop-pods` until the pods have ended.
async fn follow(node: &str, output: DuplexStream, report: Listener<'_>) {
    let report = |progress| report(Event::StoppingPods { node: node.into(), progress });
    let (mut lines, mut silence) = (BufReader::new(output).lines(), pace::scaled(OVERHEAD));
    let reason = loop {
        let line = match timeout(silence, lines.next_line()).await {
            Ok(Ok(Some(line))) => line,
            Ok(Ok(None)) => return,
            Ok(Err(error)) => break error.to_string(),
            Err(_) => break "the node does not answer".into(),
        };
        match serde_json::from_str(&line) {
            Ok(Progress::Done) => return,
            Ok(progress) => {
                if let Progress::Waiting { seconds, .. } = progress {
                    silence = Duration::from_secs(seconds).min(LIMIT) + pace::scaled(OVERHEAD);
                }
                report(progress);
            }
            Err(_) => break line,
        }
    };
    report(Progress::Warning { message: format!("pods do not get their grace periods: {reason}") });
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Returns the reports and the seconds of waiting, for a node that prints this and then hangs.
    async fn followed(output: &str) -> (Vec<Progress>, u64) {
        let ((mut writer, reader), reports) = (duplex(4096), Mutex::new(Vec::new()));
        writer.write_all(output.as_bytes()).await.unwrap();
        let start = tokio::time::Instant::now();
        let report = |event| {
            if let Event::StoppingPods { progress, .. } = event {
                reports.lock().unwrap().push(progress);
            }
        };
        follow("one", reader, &report).await;
        (reports.into_inner().unwrap(), start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn hung_or_failing_node_is_reported_and_does_not_block_the_stop() {
        let warning =
            |reason| Progress::Warning { message: format!("pods do not get their grace periods: {reason}") };
        assert_eq!(followed("{\"state\":\"done\"}\n").await, (vec![], 0));
        assert_eq!(followed("containerd is down\n").await, (vec![warning("containerd is down")], 0));
        assert_eq!(followed("").await, (vec![warning("the node does not answer")], 20));
        let (reports, seconds) =
            followed("{\"state\":\"waiting\",\"pods\":[\"a/db\"],\"seconds\":60}\n").await;
        assert_eq!((reports.len(), seconds), (2, 80));
    }
}
