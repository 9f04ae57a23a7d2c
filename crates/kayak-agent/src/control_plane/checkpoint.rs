//! Keeps this node's control plane available without an API: saves healthy instances as checkpoints on the disk, and gives
//! them to the kubelet as static pods while the instances are missing.
//!
//! `kayak_core::node::checkpoint::state` decides; this module observes and acts.

mod api;
mod node_pods;
mod observe;
mod reserve;
mod store;
mod user_pods;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err as fs;
use kayak_core::base::chain::chain;
use kayak_core::base::names::{CHECKPOINT_PREFIX, KUBE_APISERVER};
use kayak_core::base::paths::{CHECKPOINTS_DIR, MANIFEST_DIR};
use kayak_core::health::cause::Cause;
use kayak_core::node::checkpoint::generation::Origin;
use kayak_core::node::checkpoint::state::{
    Action, LeaseMemory, Memory, Need, Own, State, decide, is_placed_at_boot,
};
use kayak_core::node::checkpoint::{self, COMPONENTS};
use kayak_core::node::{CheckpointStatus, NodeConfig};
use kayak_cri::v1::StopContainerRequest;

use crate::client::runtime::{self, RuntimeError};
use crate::node::{pods, supervise};
use crate::status::StatusStore;
use crate::system::files;
use api::FetchError;
use kayak_system::durable::sync_directory;
use kayak_system::pace::timeout;
use observe::{API_TIMEOUT, Kept, NodeView, now, observe};
pub(crate) use reserve::run as reserve_room;
use store::{Generation, Generations, Store};
#[cfg(fuzzing)]
pub use user_pods::decode;
pub(crate) use user_pods::run as keep_user_pods;

/// Exists after the first start of an agent since the node started.
const BOOTED_FILE: &str = "/run/kayak/checkpoints";
/// The content of a candidate's `acting_file` while the node stops being a controller.
pub(crate) const LEAVING: &[u8] = b"leaving";
/// Until the next observation while an instance is missing or about to be saved.
const SHORT_INTERVAL: Duration = Duration::from_secs(1);
/// Otherwise: changes of the load balancer's backends wake the loop earlier.
const LONG_INTERVAL: Duration = Duration::from_secs(20);
const CAUSE_INTERVAL: Duration = Duration::from_secs(5);
/// Seconds between SIGTERM and SIGKILL for a checkpoint's container, before another generation replaces it.
const STOP_SECONDS: i64 = 5;

#[derive(Debug, thiserror::Error)]
enum CheckpointError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

/// The checkpoint of one component.
struct Checkpoint {
    component: &'static str,
    store: Store,
    manifest: PathBuf,
    generations: Generations,
    memory: Memory,
    lease: LeaseMemory,
    /// A newer instance than that of the newest generation, with the same content.
    same_as_newest: Option<Origin>,
    /// Why the checkpoint is active, and when that was found out.
    cause: Option<(Duration, Cause)>,
}

impl Checkpoint {
    fn load(component: &'static str) -> io::Result<Self> {
        let store = Store::of_component(Path::new(CHECKPOINTS_DIR).join(component));
        Ok(Self {
            component,
            generations: store.generations()?,
            store,
            manifest: manifest(component),
            memory: Memory::default(),
            lease: LeaseMemory::default(),
            same_as_newest: None,
            cause: None,
        })
    }

    fn need(&self) -> Need {
        if self.component == KUBE_APISERVER { Need::Api } else { Need::Leader }
    }

    fn state(&self) -> State {
        match (self.manifest.exists(), self.generations.valid.is_empty()) {
            (true, _) => State::Active,
            (false, false) => State::Kept,
            (false, true) => State::Empty,
        }
    }

    fn newest(&self) -> Option<&Generation> {
        self.generations.valid.first()
    }

    fn report(&self, status_store: &StatusStore) {
        let selected = self.store.selected();
        let is_selected = |generation: &&Generation| Some(&generation.name) == selected.as_ref();
        let generation = self.generations.valid.iter().find(is_selected).or(self.newest());
        let cause = self.cause.as_ref().map(|(_, cause)| cause);
        let status = CheckpointStatus {
            generation: generation.map(|generation| generation.name.clone()),
            of: generation.map(|generation| generation.of.pod.clone()),
            active: self.state() == State::Active,
            reason: cause.map(|cause| cause.reason.clone()),
            remedy: cause.map(|cause| cause.remedy.clone()),
        };
        status_store.checkpoint(self.component, &status);
    }

    fn refresh(&mut self) -> io::Result<()> {
        self.same_as_newest = None;
        self.generations = self.store.generations()?;
        for error in &self.generations.errors {
            tracing::warn!(component = self.component, "ignoring a damaged checkpoint: {error}");
        }
        Ok(())
    }

    /// Observes the component and acts. Returns whether to repeat this soon.
    async fn step(&mut self, config: &NodeConfig, view: &NodeView) -> Result<bool, CheckpointError> {
        let (need, state) = (self.need(), self.state());
        let kept = Kept {
            state,
            newest: self.same_as_newest.as_ref().or(self.generations.valid.first().map(|one| &one.of)),
        };
        let (seen, of) = observe(config, view, self.component, need, &kept, &mut self.lease).await;
        let lasting = self.memory.see(&seen, now());
        match (decide(need, state, &seen, &lasting), of) {
            (Action::Wait, _) | (Action::Keep, None) => {}
            // A second or a restarted instance would only take CPU time from the starting instance.
            (Action::Place | Action::Retry, _)
                if view.has_starved_instance(self.component, lasting.missed).await => {}
            (Action::Keep, Some(of)) => self.save(config, &of, state).await?,
            (Action::Place, _) => {
                tracing::warn!(component = self.component, ?seen, ?lasting, "starting the checkpoint");
                self.refresh()?;
                self.place(self.newest())?;
                self.memory.reset();
            }
            (Action::Retry, _) => {
                self.retry(config, view).await?;
                self.memory.reset();
            }
            (Action::Withdraw, _) => {
                tracing::info!(component = self.component, ?seen, "stopping the checkpoint");
                self.withdraw()?;
            }
        }
        self.find_cause(config, view, seen.own).await;
        let is_waiting = match (need, seen.own) {
            (_, Own::Serving { kept }) => !kept,
            (Need::Leader, _) => true,
            (Need::Api, _) => !lasting.missed.is_zero(),
        };
        Ok(is_waiting || state != State::Kept)
    }

    /// Asks the API, which the checkpoint itself may serve, why the component's own instance does not.
    async fn find_cause(&mut self, config: &NodeConfig, view: &NodeView, own: Own) {
        if self.state() != State::Active || matches!(own, Own::Serving { .. }) {
            self.cause = None;
            return;
        }
        let now = now();
        let is_recent = |(at, _): &(Duration, Cause)| now.saturating_sub(*at) < CAUSE_INTERVAL;
        if self.cause.as_ref().is_some_and(is_recent) || !view.api_is_ready() {
            return;
        }
        match timeout(API_TIMEOUT, api::cause(self.component, &config.name)).await {
            Ok(Ok(cause)) => self.cause = Some((now, cause)),
            Ok(Err(error)) => tracing::debug!("failed to find the cause: {}", chain(&error)),
            Err(_) => tracing::debug!("failed to find the cause: the API does not answer in time"),
        }
    }

    async fn save(&mut self, config: &NodeConfig, of: &Origin, state: State) -> Result<(), CheckpointError> {
        let directory = self.store.current().display().to_string();
        let resolved = api::static_pod(self.component, &config.name, of, &directory).await?;
        let content = store::content(&resolved)?;
        if self.newest().is_some_and(|newest| self.store.has_content(&newest.name, &content)) {
            tracing::debug!(component = self.component, pod = of.pod, "the checkpoint is up to date");
            self.same_as_newest = Some(of.clone());
            return Ok(());
        }
        let in_use = self.store.selected().filter(|_| state == State::Active);
        let name = self.store.save(of, &content, in_use.as_deref())?;
        tracing::info!(component = self.component, name, pod = of.pod, "saved a checkpoint");
        if state != State::Active {
            self.store.select(&name)?;
        }
        Ok(self.refresh()?)
    }

    /// Gives a generation to the kubelet.
    fn place(&self, generation: Option<&Generation>) -> io::Result<()> {
        let Some(Generation { name, .. }) = generation else { return Ok(()) };
        let pod = self.store.read(name)?;
        // Before the manifest, whose volumes are behind this link.
        self.store.select(name)?;
        files::remove(&reserve::placeholder(self.component))?;
        files::write_private(&self.manifest, &pod)
    }

    /// Replaces the running generation by the next older one, or the oldest by the newest. A kubelet never retries a pod that
    /// it rejected, for example because the Node had no capacity yet: then it restarts.
    ///
    /// The pod stays the same, and its container restarts with the files of the other generation. Without an API, a kubelet
    /// would not replace a static pod by another one.
    async fn retry(&mut self, config: &NodeConfig, view: &NodeView) -> Result<(), CheckpointError> {
        let uid = checkpoint::uid(self.component, &config.name);
        if !pods::list(0).await?.iter().any(|pod| pod.running && pod.uid == uid) {
            tracing::warn!(
                component = self.component,
                "restarting the kubelet, which does not run the checkpoint"
            );
            return Ok(supervise::restart("kubelet").await?);
        }
        self.refresh()?;
        let selected = self.store.selected();
        let valid = &self.generations.valid;
        let at = valid.iter().position(|one| Some(&one.name) == selected.as_ref());
        let next = valid.get(at.map_or(0, |at| (at + 1) % valid.len()));
        let to = next.map(|generation| &generation.name);
        if to == selected.as_ref() {
            return Ok(());
        }
        tracing::warn!(component = self.component, from = ?selected, ?to, "the checkpoint does not get ready");
        self.place(next)?;
        if let Some(container_id) = view.checkpoint_container(self.component) {
            let stop = StopContainerRequest { container_id, timeout: STOP_SECONDS };
            let stopped = runtime::connect().await?.stop_container(stop).await;
            stopped.map_err(RuntimeError::failed_to("stop the checkpoint's container"))?;
        }
        Ok(())
    }

    /// Takes the manifest from the kubelet, and selects the newest generation for the next time.
    fn withdraw(&self) -> io::Result<()> {
        files::remove(&self.manifest)?;
        sync_directory(Path::new(MANIFEST_DIR))?;
        self.newest().map_or(Ok(()), |newest| self.store.select(&newest.name))
    }

    fn boot(&self) -> io::Result<()> {
        let state = if self.generations.valid.is_empty() { State::Empty } else { State::Kept };
        if is_placed_at_boot(self.need(), state) { self.place(self.newest()) } else { self.withdraw() }
    }
}

fn manifest(component: &str) -> PathBuf {
    Path::new(MANIFEST_DIR).join(format!("{CHECKPOINT_PREFIX}{component}.json"))
}

/// Gives checkpoints to the kubelet before its first start, if the node has just started.
pub(crate) fn at_boot(config: &NodeConfig, status_store: &StatusStore) {
    user_pods::at_boot(status_store);
    if config.controller.is_none() || Path::new(BOOTED_FILE).exists() {
        return;
    }
    for component in COMPONENTS {
        let booted = Checkpoint::load(component).and_then(|checkpoint| {
            checkpoint.boot()?;
            checkpoint.report(status_store);
            Ok(())
        });
        if let Err(error) = booted {
            trouble(status_store, component, &error.into());
        }
    }
    if let Err(error) = fs::write(BOOTED_FILE, []) {
        trouble(status_store, KUBE_APISERVER, &error.into());
    }
}

fn subject(component: &str) -> String {
    format!("checkpoint of {component}")
}

fn trouble(status_store: &StatusStore, component: &str, error: &CheckpointError) {
    let sentence = format!("The checkpoint of {component} is not up to date: {}.", chain(error));
    match error {
        CheckpointError::Fetch(error) if error.is_transient() => {
            status_store.transient_trouble(&subject(component), &sentence);
        }
        _ => status_store.trouble(&subject(component), &sentence),
    }
}

fn is_leaving(config: &NodeConfig) -> bool {
    let candidate = config.candidate.as_ref();
    candidate.is_some_and(|role| fs::read(&role.acting_file).is_ok_and(|content| content == LEAVING))
}

/// Removes a component's checkpoint, with its secrets, from a node that stops being a controller.
pub(crate) fn remove(component: &str) -> io::Result<()> {
    [manifest(component), reserve::placeholder(component)].iter().try_for_each(|pod| files::remove(pod))?;
    Store::of_component(Path::new(CHECKPOINTS_DIR).join(component)).remove()
}

fn remove_all(status_store: &StatusStore) {
    let mut is_done = true;
    for component in COMPONENTS {
        match remove(component) {
            Ok(()) => status_store.resolved(&subject(component)),
            Err(error) => {
                is_done = false;
                trouble(status_store, component, &error.into());
            }
        }
    }
    if is_done {
        status_store.no_checkpoints();
    }
}

/// Keeps the checkpoints of all components up to date, as long as the future runs.
pub(crate) async fn run(config: NodeConfig, status_store: StatusStore) {
    let mut checkpoints = BTreeMap::new();
    loop {
        let frontends = status_store.status().frontends;
        let mut soon = false;
        if is_leaving(&config) {
            remove_all(&status_store);
            checkpoints.clear();
            soon = true;
        } else {
            let view = NodeView::observe(&status_store).await;
            for component in COMPONENTS {
                match step(&mut checkpoints, component, &config, &view, &status_store).await {
                    Ok(again) => {
                        status_store.resolved(&subject(component));
                        soon |= again;
                    }
                    Err(error) => {
                        trouble(&status_store, component, &error);
                        soon = true;
                    }
                }
            }
        }
        let interval = if soon { SHORT_INTERVAL } else { LONG_INTERVAL };
        let changed = status_store.wait(|status| status.frontends != frontends);
        let _elapsed_or_changed = timeout(interval, changed).await;
    }
}

async fn step(
    checkpoints: &mut BTreeMap<&str, Checkpoint>,
    component: &'static str,
    config: &NodeConfig,
    view: &NodeView,
    status_store: &StatusStore,
) -> Result<bool, CheckpointError> {
    let checkpoint = match checkpoints.entry(component) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(Checkpoint::load(component)?),
    };
    let stepped = checkpoint.step(config, view).await;
    checkpoint.report(status_store);
    stepped
}
