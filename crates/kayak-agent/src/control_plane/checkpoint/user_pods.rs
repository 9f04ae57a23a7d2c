//! Keeps pods with the annotation `kayak/checkpoint` available without an API: saves healthy ones, and gives them to the
//! kubelet as static pods while there is no API and they do not run.
//!
//! `kayak_core::node::checkpoint::user_pods::state` decides; this module observes and acts.

#[cfg(any(test, fuzzing))]
mod fuzz;
mod node_key;
mod observe;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::paths::MANIFEST_DIR;
use kayak_core::node::checkpoint::generation::Origin;
use kayak_core::node::checkpoint::user_pods::state::{
    Action, Api as ApiSeen, Binding, Memory, Own, Seen, State, decide,
};
use kayak_core::node::checkpoint::user_pods::{DIRECTORY, Identity, KEY, is_checkpointed, refuse, resolve};
use kayak_core::node::{NodeConfig, UserPodStatus};
use kayak_cri::v1::{Container, ContainerFilter};
use kube::Client;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::api::{self, FetchError};
use super::node_pods;
use super::observe::{API_TIMEOUT, now};
use crate::client::runtime;
use crate::status::StatusStore;
#[cfg(fuzzing)]
pub use fuzz::decode;
use kayak_system::pace::timeout;
use node_key::NodeKey;
use saved::{Directories, SavedPod};

const RUN_DIR: &str = "/run/kayak/kept";
/// Until the next observation while a pod is missing or about to be saved.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
const LONG_INTERVAL: Duration = Duration::from_secs(20);
/// How often the Secrets and ConfigMaps of a saved pod are read again.
const REFRESH_INTERVAL: Duration = Duration::from_mins(10);
const SUBJECT: &str = "checkpointed pods";

#[derive(Debug, thiserror::Error)]
enum UserPodError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

fn directories() -> Directories {
    Directories { checkpoints: DIRECTORY.into(), run: RUN_DIR.into(), manifests: MANIFEST_DIR.into() }
}

struct UserPod {
    saved: SavedPod,
    memory: Memory,
    /// Containers that had ended at the first observation, or when the checkpoint was started.
    old_containers: Option<BTreeSet<String>>,
    /// The instance that was saved or refused last, and when.
    checked: Option<(Origin, Duration)>,
    /// Why the pod cannot be saved.
    reason: Option<String>,
}

impl UserPod {
    fn new(saved: SavedPod) -> Self {
        Self { saved, memory: Memory::default(), old_containers: None, checked: None, reason: None }
    }

    fn state(&self) -> State {
        match (self.saved.is_active(), self.saved.generations.is_empty()) {
            (true, _) => State::Active,
            (false, false) => State::Kept,
            (false, true) => State::Empty,
        }
    }

    fn status(&self) -> UserPodStatus {
        let newest = self.saved.generations.first();
        UserPodStatus {
            generation: newest.map(|generation| generation.name.clone()),
            of: newest.map(|generation| generation.of.pod.clone()),
            active: self.saved.is_active(),
            reason: self.reason.clone(),
        }
    }

    /// Returns also the running instance. `checkpoint` is the UID of the checkpoint's pod.
    fn observe(&mut self, checkpoint: &str, view: &NodeView, pod: Option<&Value>) -> (Seen, Option<Origin>) {
        let identity = &self.saved.identity;
        let (mut own, of) = match &view.containers {
            None => (Own::Unknown, None),
            Some(containers) => {
                let containers = observe::containers_of_pod(identity, checkpoint, containers);
                let old = self.old_containers.get_or_insert_with(|| observe::ended(&containers));
                observe::own(&containers, pod, old)
            }
        };
        if let (Own::Running { kept, .. }, Some(of)) = (&mut own, &of) {
            // A refused pod counts as saved, so that it is not tried again and again.
            let is_refused = pod.is_some_and(|pod| refuse(pod).is_err());
            let is_recent = |(checked, at): &(Origin, Duration)| {
                checked == of && now().saturating_sub(*at) < REFRESH_INTERVAL
            };
            *kept = is_refused || self.checked.as_ref().is_some_and(is_recent);
        }
        (Seen { own, api: view.api, binding: observe::binding(identity, view.pods.as_deref()) }, of)
    }

    /// Observes the pod and acts. Returns whether to repeat this soon.
    async fn step(&mut self, node: &str, view: &NodeView, key: &NodeKey) -> Result<bool, UserPodError> {
        let checkpoint = self.saved.identity.uid(node);
        let pod = view.pods.as_deref().and_then(|pods| observe::bound(&self.saved.identity, pods));
        let (seen, of) = self.observe(&checkpoint, view, pod);
        let lasting = self.memory.see(&seen, now());
        let state = self.state();
        match (decide(state, &seen, &lasting), pod, of) {
            (Action::Keep, Some(pod), Some(of)) => self.save(node, view, key, pod, &of).await?,
            (Action::Wait | Action::Keep, ..) => {}
            (Action::Place, ..) => {
                let generation = self.saved.place(key)?;
                tracing::warn!(pod = %self.saved.identity, generation, "no API: starting the checkpoint");
                // Containers that end from now on show that the kubelet has started the pod itself.
                self.old_containers = None;
            }
            (Action::Withdraw, ..) => {
                tracing::info!(pod = %self.saved.identity, ?seen, "stopping the checkpoint");
                self.saved.withdraw()?;
            }
            (Action::Forget, ..) => {
                tracing::info!(pod = %self.saved.identity, "removing the checkpoint of a pod that is gone");
                self.saved.remove()?;
                self.checked = None;
            }
        }
        let containers = view.containers.as_deref();
        let may_run = containers.is_none_or(|all| observe::checkpoint_runs(&checkpoint, all));
        if !may_run && self.state() != State::Active {
            self.saved.remove_decrypted()?;
        }
        if let Some(refusal) = pod.and_then(|pod| refuse(pod).err()) {
            self.reason = Some(refusal.to_string());
        }
        let is_settled = match (state, seen.own) {
            (_, Own::Running { kept, .. }) => kept && state != State::Active,
            (State::Active | State::Kept, _) => false,
            (State::Empty, _) => seen.binding != Binding::Bound,
        };
        Ok(!is_settled)
    }

    async fn save(
        &mut self,
        node: &str,
        view: &NodeView,
        key: &NodeKey,
        pod: &Value,
        of: &Origin,
    ) -> Result<(), UserPodError> {
        let Some(client) = &view.client else { return Ok(()) };
        let sources = api::sources(client, &self.saved.identity.namespace, pod).await;
        let resolved = sources.and_then(|sources| {
            resolve(pod, node, &self.saved.directory(), &sources).map_err(FetchError::Refused)
        });
        self.reason = match resolved {
            Ok(resolved) => {
                if let Some(generation) = self.saved.save(key, of, &resolved)? {
                    tracing::info!(pod = %self.saved.identity, generation, of = of.pod, "saved a checkpoint");
                }
                None
            }
            // Tried again after `REFRESH_INTERVAL`: a missing Secret or ConfigMap may exist then.
            Err(FetchError::Refused(refusal)) => {
                tracing::info!(pod = %self.saved.identity, "failed to save a checkpoint: {refusal}");
                Some(refusal.to_string())
            }
            Err(error) => return Err(error.into()),
        };
        self.checked = Some((of.clone(), now()));
        Ok(())
    }
}

/// What runs on this node, for all pods.
struct NodeView {
    api: ApiSeen,
    client: Option<Client>,
    /// The API's pods for this node; `None` if it does not answer.
    pods: Option<Vec<Value>>,
    /// `None` if the runtime does not answer, or there is no checkpointed pod.
    containers: Option<Vec<Container>>,
}

impl NodeView {
    async fn observe(
        node: &str,
        status_store: &StatusStore,
        client: &mut Option<Client>,
        has_saved_pods: bool,
    ) -> Self {
        let api = observe::api(&status_store.status());
        let pods = match api {
            ApiSeen::Serves => pods(node, client).await,
            ApiSeen::Down | ApiSeen::Unknown => None,
        };
        let has_pods = has_saved_pods || pods.iter().flatten().any(is_checkpointed);
        let containers = if has_pods { containers(status_store).await } else { None };
        Self { api, client: client.clone(), pods, containers }
    }
}

async fn containers(status_store: &StatusStore) -> Option<Vec<Container>> {
    let list =
        async { runtime::containers(&mut runtime::connect().await?, ContainerFilter::default()).await };
    match list.await {
        Ok(containers) => Some(containers).filter(|_| !status_store.is_troubled("runtime")),
        Err(error) => {
            tracing::debug!("the running containers are unknown: {}", chain(&error));
            None
        }
    }
}

async fn pods(node: &str, client: &mut Option<Client>) -> Option<Vec<Value>> {
    let pods = async {
        let client = match client {
            Some(client) => client,
            None => client.insert(api::client().await?),
        };
        api::pods(client, None, node).await
    };
    let reason = match timeout(API_TIMEOUT, pods).await {
        Ok(Ok(pods)) => return Some(pods),
        Ok(Err(error)) => chain(&error),
        Err(_) => "the API does not answer in time".to_owned(),
    };
    tracing::debug!("the pods of this node are unknown: {reason}");
    // The kubelet may have renewed its certificate.
    *client = None;
    None
}

/// Removes broken links from the kubelet's manifests before its first start.
pub(super) fn at_boot(status_store: &StatusStore) {
    match saved::remove_broken_links(Path::new(MANIFEST_DIR)) {
        Ok(()) => status_store.resolved(SUBJECT),
        Err(error) => trouble(status_store, &error.into()),
    }
}

fn trouble(status_store: &StatusStore, error: &UserPodError) {
    let sentence = format!("The checkpoints of pods are not up to date: {}.", chain(error));
    match error {
        UserPodError::Fetch(error) if error.is_transient() => {
            status_store.transient_trouble(SUBJECT, &sentence);
        }
        UserPodError::Fetch(_) | UserPodError::File(_) => status_store.trouble(SUBJECT, &sentence),
    }
}

/// Keeps the checkpoints of all pods up to date, as long as the future runs.
pub(crate) async fn run(config: NodeConfig, status_store: StatusStore) {
    let (node, changed) = (&config.name, Notify::new());
    let keep = async {
        loop {
            if let Err(error) = keep(node, &status_store, &changed).await {
                trouble(&status_store, &error.into());
            }
            sleep(SHORT_INTERVAL).await;
        }
    };
    tokio::join!(notify_of_changes(node, &status_store, &changed), keep);
}

/// The state itself is always read from the API again.
async fn notify_of_changes(node: &str, status_store: &StatusStore, changed: &Notify) {
    let (mut pods, mut was_relevant) = (node_pods::watch(node, status_store), true);
    loop {
        let is_relevant = pods.next().await.iter().any(|pod| pod.checkpointed_version.is_some());
        if is_relevant || was_relevant {
            changed.notify_one();
        }
        was_relevant = is_relevant;
    }
}

/// Returns only if the node's key or the saved pods cannot be read.
async fn keep(node: &str, status_store: &StatusStore, changed: &Notify) -> io::Result<()> {
    let key = NodeKey::load(Path::new(KEY))?;
    let saved = SavedPod::load_all(&directories(), node, &key)?;
    let mut pods: BTreeMap<Identity, UserPod> =
        saved.into_iter().map(|saved| (saved.identity.clone(), UserPod::new(saved))).collect();
    let mut client = None;
    loop {
        let frontends = status_store.status().frontends;
        let view = NodeView::observe(node, status_store, &mut client, !pods.is_empty()).await;
        for pod in view.pods.iter().flatten().filter(|pod| is_checkpointed(pod)) {
            if let Some(identity) = Identity::of(pod) {
                pods.entry(identity).or_insert_with_key(|identity| {
                    UserPod::new(SavedPod::new(&directories(), identity.clone(), node))
                });
            }
        }
        let (mut soon, mut failed) = (view.api == ApiSeen::Serves && view.pods.is_none(), None);
        for pod in pods.values_mut() {
            match pod.step(node, &view, &key).await {
                Ok(again) => soon |= again,
                Err(error) => {
                    soon = true;
                    failed = Some(error);
                }
            }
        }
        pods.retain(|identity, pod| {
            observe::binding(identity, view.pods.as_deref()) != Binding::Gone || pod.state() != State::Empty
        });
        status_store
            .user_pods(pods.iter().map(|(identity, pod)| (identity.to_string(), pod.status())).collect());
        match failed {
            None => status_store.resolved(SUBJECT),
            Some(error) => trouble(status_store, &error),
        }
        let interval = if soon {
            SHORT_INTERVAL
        } else if pods.is_empty() {
            Duration::MAX
        } else {
            LONG_INTERVAL
        };
        tokio::select! {
            () = sleep(interval) => {}
            () = changed.notified() => {}
            _ = status_store.wait(|status| status.frontends != frontends) => {}
        }
    }
}
