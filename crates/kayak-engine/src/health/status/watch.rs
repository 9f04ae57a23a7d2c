//! Yields a report now, and another one on every change. Nodes stream their status; the API and stopped nodes are
//! polled.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use kayak_core::base::paths::BINARY;
use kayak_core::object::Object;
use kayak_core::plan::look::Look;
use kayak_core::plan::{ContainerState, Fact};
use kayak_core::render::assets::AssetsError;
use time::OffsetDateTime;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::ask::{self, Answers, ApiAnswer, NodeAnswer};
use super::{Report, certificates, network};
use crate::api;
use crate::cluster::ClusterHandle;
use crate::cluster::agents::{Line, reported_by};
use crate::driver::{Driver, NetworkReport, NodeId};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Running nodes report at least every other second.
const SILENCE: Duration = Duration::from_secs(5);
/// Updates within this time go into the same report.
const DEBOUNCE: Duration = Duration::from_millis(100);
const CERTIFICATE_INTERVAL: Duration = Duration::from_mins(1);

enum Update {
    Node(String, Box<NodeAnswer>),
    Api(Box<ApiAnswer>),
    Network(Fact<NetworkReport>),
}

/// Fails only if the cluster's assets cannot be read.
pub fn watch(cluster: &ClusterHandle) -> Result<impl Stream<Item = Report>, AssetsError> {
    let objects = cluster.assets.objects()?;
    Ok(futures::stream::unfold(None, move |watched: Option<Watched<'_>>| {
        let objects = objects.clone();
        async move {
            let mut watched = match watched {
                Some(mut watched) => {
                    watched.next().await?;
                    watched
                }
                None => Watched::begin(cluster, objects).await,
            };
            watched.reported = watched.report();
            Some((watched.reported.clone(), Some(watched)))
        }
    }))
}

struct Watched<'a> {
    cluster: &'a ClusterHandle,
    objects: Vec<Object>,
    answers: Answers,
    mount_warnings: Vec<String>,
    /// The last report.
    reported: Report,
    updates: mpsc::Receiver<Update>,
    /// Whether a node runs. The API is polled only then.
    runs: watch::Sender<bool>,
    certificates_due: Instant,
    _tasks: JoinSet<()>,
}

impl<'a> Watched<'a> {
    async fn begin(cluster: &'a ClusterHandle, objects: Vec<Object>) -> Self {
        let start = Instant::now();
        let mut answers = ask::all(cluster, &objects).await;
        answers.seconds = start.elapsed().as_secs_f64();
        let (sender, updates) = mpsc::channel(16);
        let (runs, running) = watch::channel(answers.any_node_runs());
        let mut tasks = JoinSet::new();
        for node in &cluster.assets.cluster.nodes {
            tasks.spawn(follow(Arc::clone(&cluster.driver), cluster.node_id(&node.name), sender.clone()));
        }
        let name = cluster.assets.cluster.name().to_owned();
        tasks.spawn(poll_network(Arc::clone(&cluster.driver), name, sender.clone()));
        tasks.spawn(poll_api(
            cluster.client().clone(),
            cluster.assets.kubeconfig(),
            ask::joined(&cluster.assets.cluster).map(str::to_owned),
            objects.clone(),
            running,
            sender,
        ));
        let reported = Report::of(&cluster.assets.cluster, &objects, &answers, OffsetDateTime::now_utc());
        let certificates_due = start + CERTIFICATE_INTERVAL;
        let mount_warnings = super::mounts::warnings(cluster, &answers).await;
        Self {
            cluster,
            objects,
            answers,
            mount_warnings,
            reported,
            updates,
            runs,
            certificates_due,
            _tasks: tasks,
        }
    }

    fn report(&self) -> Report {
        let mut report =
            Report::of(&self.cluster.assets.cluster, &self.objects, &self.answers, OffsetDateTime::now_utc());
        report.applications.warnings.extend(self.mount_warnings.iter().cloned());
        report
    }

    /// Waits until the report has changed.
    async fn next(&mut self) -> Option<()> {
        loop {
            if let Ok(update) = timeout_at(self.certificates_due, self.updates.recv()).await {
                self.apply(update?);
            } else {
                self.answers.certificates = certificates::look(self.cluster).await;
                let ClusterHandle { driver, assets, .. } = self.cluster;
                self.answers.disks =
                    crate::cluster::disks::of_cluster(driver.as_ref(), &assets.cluster).await;
                self.certificates_due = Instant::now() + CERTIFICATE_INTERVAL;
            }
            let end = Instant::now() + DEBOUNCE;
            while let Ok(Some(update)) = timeout_at(end, self.updates.recv()).await {
                self.apply(update);
            }
            self.mount_warnings = super::mounts::warnings(self.cluster, &self.answers).await;
            self.runs.send_replace(self.answers.any_node_runs());
            if self.report().settled() != self.reported.settled() {
                return Some(());
            }
        }
    }

    fn apply(&mut self, update: Update) {
        match update {
            Update::Node(name, answer) => drop(self.answers.nodes.insert(name, *answer)),
            Update::Api(answer) => self.answers.api = *answer,
            Update::Network(answer) => self.answers.network = answer,
        }
    }
}

/// Follows one node until the receiver is dropped.
async fn follow(driver: Arc<dyn Driver>, node: NodeId, updates: mpsc::Sender<Update>) {
    loop {
        let next = Instant::now() + POLL_INTERVAL;
        let state = ask::state(&driver, node.clone()).await;
        let look = match &state {
            Fact::Known(ContainerState::Running) => stream(&driver, &node, &updates).await,
            Fact::Known(ContainerState::Absent | ContainerState::Stopped) => ask::not_running(),
            Fact::Unknown(reason) => Fact::Unknown(reason.clone()),
        };
        // The node may have stopped, which ended the stream.
        let state = ask::state(&driver, node.clone()).await;
        let answer = Box::new(NodeAnswer { state, look });
        if updates.send(Update::Node(node.name.clone(), answer)).await.is_err() {
            return;
        }
        sleep_until(next).await;
    }
}

/// Forwards the node's reports until the stream ends or falls silent; returns why.
async fn stream(driver: &Arc<dyn Driver>, node: &NodeId, updates: &mpsc::Sender<Update>) -> Fact<Look> {
    let mut lines = std::pin::pin!(reported_by(driver, node, &[BINARY, "look", "--follow"]));
    loop {
        let line = timeout_at(Instant::now() + SILENCE, lines.next()).await;
        let reported = match line {
            Ok(Some(Line::Reported(Ok(look)))) => look,
            Ok(Some(Line::Reported(Err(reason)) | Line::Ended(reason))) => return Fact::Unknown(reason),
            Ok(None) => return ask::not_running(),
            Err(_) => {
                return Fact::Unknown(format!("the node did not answer within {} s", SILENCE.as_secs()));
            }
        };
        let state = Fact::Known(ContainerState::Running);
        let answer = NodeAnswer { state, look: Fact::Known(reported) };
        if updates.send(Update::Node(node.name.clone(), Box::new(answer))).await.is_err() {
            return ask::not_running();
        }
    }
}

/// Polls the machine's network until the receiver is dropped.
async fn poll_network(driver: Arc<dyn Driver>, cluster: String, updates: mpsc::Sender<Update>) {
    loop {
        sleep(POLL_INTERVAL).await;
        if updates.send(Update::Network(network::ask(&driver, &cluster).await)).await.is_err() {
            return;
        }
    }
}

/// Polls the API while a node runs, until the receiver is dropped.
async fn poll_api(
    mut client: kube::Client,
    kubeconfig: String,
    joined: Option<String>,
    objects: Vec<Object>,
    mut runs: watch::Receiver<bool>,
    updates: mpsc::Sender<Update>,
) {
    while runs.wait_for(|runs| *runs).await.is_ok() {
        let next = Instant::now() + POLL_INTERVAL;
        let answer = ask::api(&client, joined.as_deref(), &objects).await;
        // Another controller may answer now.
        if answer.ready.known().is_err()
            && let Ok(other) = api::client(&kubeconfig).await
        {
            client = other;
        }
        if updates.send(Update::Api(Box::new(answer))).await.is_err() {
            return;
        }
        sleep_until(next).await;
    }
}
