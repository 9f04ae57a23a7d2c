//! The status streams of the nodes' agents. All checks of a node share one stream.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::BINARY;
use kayak_core::node::Status;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, BufReader, empty};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::driver::{Driver, ExecIo, NodeId};

/// How long to wait after a stream has ended, as it does when the agent is restarted.
const RETRY: Duration = Duration::from_millis(50);

/// The last status of an agent, or why it is unknown.
pub(crate) type Reported = Result<Arc<Status>, String>;

/// The open streams. They end when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Agents(Mutex<Followed>);

#[derive(Debug, Default)]
struct Followed {
    reported: BTreeMap<NodeId, watch::Receiver<Option<Reported>>>,
    tasks: JoinSet<()>,
}

impl Agents {
    /// Returns the status of a node's agent, now and at every change. The stream never ends.
    pub(crate) fn of(&self, driver: &Arc<dyn Driver>, node: NodeId) -> impl Stream<Item = Reported> + use<> {
        let reported = {
            let mut followed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(reported) = followed.reported.get(&node) {
                reported.clone()
            } else {
                let (report, reported) = watch::channel(None);
                let (driver, of) = (Arc::clone(driver), node.clone());
                followed.tasks.spawn(async move {
                    tokio::select! {
                        () = report.closed() => {}
                        never = follow(driver, of, &report) => match never {},
                    }
                });
                followed.reported.insert(node, reported.clone());
                reported
            }
        };
        let changes = futures::stream::unfold((reported, true), |(mut reported, first)| async move {
            if !first {
                reported.changed().await.ok()?;
            }
            let now = reported.borrow_and_update().clone();
            Some((now, (reported, false)))
        });
        changes.filter_map(std::future::ready)
    }

    /// Ends the shared stream of a node: its last status may be older than a change that was just made.
    pub(crate) fn forget(&self, node: &NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).reported.remove(node);
    }
}

async fn follow(
    driver: Arc<dyn Driver>,
    node: NodeId,
    report: &watch::Sender<Option<Reported>>,
) -> Infallible {
    loop {
        let reason = match driver.state(&node).await {
            Ok(_) => listen(&driver, &node, report).await,
            Err(error) => error.to_string(),
        };
        let reason = Some(Err(reason));
        report.send_if_modified(|reported| {
            let is_new = *reported != reason;
            *reported = reason;
            is_new
        });
        tokio::time::sleep(RETRY).await;
    }
}

/// Forwards the status of an agent until its stream ends. Returns the reason.
async fn listen(driver: &Arc<dyn Driver>, node: &NodeId, report: &watch::Sender<Option<Reported>>) -> String {
    let mut reported = std::pin::pin!(reported_by(driver, node, &[BINARY, "agent-status", "--follow"]));
    while let Some(line) = reported.next().await {
        match line {
            Line::Reported(status) => drop(report.send_replace(Some(status.map(Arc::new)))),
            Line::Ended(reason) => return reason,
        }
    }
    "the agent's status stream ended".into()
}

#[derive(Debug)]
pub(crate) enum Line<T> {
    /// A parsed line, or the error of parsing it.
    Reported(Result<T, String>),
    /// The program has ended, with the reason.
    Ended(String),
}

/// Runs a program in a node that prints one JSON document per line. The program ends when the stream is dropped.
pub(crate) fn reported_by<T: DeserializeOwned>(
    driver: &Arc<dyn Driver>,
    node: &NodeId,
    command: &[&str],
) -> impl Stream<Item = Line<T>> + use<T> {
    let command: Vec<_> = command.iter().map(|&word| word.to_owned()).collect();
    let (driver, node) = (Arc::clone(driver), node.clone());
    let (reader, mut writer) = tokio::io::duplex(64 * 1024);
    let mut program = JoinSet::new();
    program.spawn(async move {
        let mut errors = Vec::new();
        let io = ExecIo::Streams { stdin: &mut empty(), stdout: &mut writer, stderr: &mut errors };
        match driver.exec(&node, &command, io).await {
            Err(error) => chain(&error),
            Ok(code) => {
                let errors = String::from_utf8_lossy(&errors);
                format!("`{}` ended with {code}: {}", command.join(" "), errors.trim())
            }
        }
    });
    let lines = BufReader::new(reader).lines();
    futures::stream::unfold(Some((lines, program)), |state| async move {
        let (mut lines, mut program) = state?;
        if let Ok(Some(line)) = lines.next_line().await {
            let reported =
                serde_json::from_str(&line).map_err(|e| format!("its output cannot be parsed: {e}"));
            return Some((Line::Reported(reported), Some((lines, program))));
        }
        let reason = program.join_next().await.and_then(Result::ok);
        Some((Line::Ended(reason.unwrap_or_else(|| "it was cancelled".into())), None))
    })
}
