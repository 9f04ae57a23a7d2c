//! Watches the API, and keeps a copy of the objects, reduced to the fields that matter. Parts of the agent that need the same objects
//! share one watch.

use std::any::Any;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kayak_core::base::chain::chain;
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::cluster::{self, ApiError};
use crate::client::raw::Raw;
use crate::runner::retry::Retry;
use crate::status::StatusStore;

/// The subject of the one trouble that all watches report while no API server answers.
const API: &str = "API";

/// The running watches, by kubeconfig and subject.
static RUNNING: Mutex<BTreeMap<(String, String), Weak<dyn Any + Send + Sync>>> = Mutex::new(BTreeMap::new());

/// Chooses the namespaces, such as `Api::all`.
type Scope<K> = fn(kube::Client) -> Api<Raw<K>>;

pub(crate) type Data = BTreeMap<String, String>;

struct State<T> {
    /// By namespace and name; `None` before the first complete list.
    objects: Option<BTreeMap<(Option<String>, String), T>>,
    /// False while the API is unreachable.
    is_current: bool,
}

struct Watch<T> {
    state: watch::Receiver<State<T>>,
    status_store: StatusStore,
    _task: JoinSet<()>,
}

impl<T> Drop for Watch<T> {
    fn drop(&mut self) {
        self.status_store.withdraw_troubles();
    }
}

/// The watch ends with its last mirror. It reports its failures in the node's status, and starts again by itself.
pub(crate) struct Mirror<T> {
    state: watch::Receiver<State<T>>,
    watch: Arc<Watch<T>>,
}

impl<T> Mirror<T> {
    fn new(watch: Arc<Watch<T>>) -> Self {
        let mut state = watch.state.clone();
        state.mark_changed();
        Self { state, watch }
    }
}

/// The clone has not returned any objects yet.
impl<T> Clone for Mirror<T> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.watch))
    }
}

/// Mirrors this node's object.
pub(crate) fn own_node(name: &str, status_store: &StatusStore) -> Mirror<Value> {
    let fields = format!("metadata.name={name}");
    Mirror::of::<Node>(KUBELET_KUBECONFIG, Api::all, &fields, |node| Some(node.clone()), status_store)
}

/// Mirrors the data of a ConfigMap in `kube-system`.
pub(crate) fn config_map(kubeconfig: &str, name: &str, status_store: &StatusStore) -> Mirror<Data> {
    let scope = |client| Api::namespaced(client, "kube-system");
    let data = |map: &Value| serde_json::from_value(map["data"].clone()).ok();
    Mirror::of::<ConfigMap>(kubeconfig, scope, &format!("metadata.name={name}"), data, status_store)
}

impl<T: Clone + PartialEq + Send + Sync + 'static> Mirror<T> {
    /// `fields` is a field selector. Objects for which `reduce` returns `None` are left out. Mirrors of the same objects and the same
    /// type `T` must reduce alike, since only the first one's function runs.
    pub(crate) fn of<K>(
        kubeconfig: &str,
        scope: Scope<K>,
        fields: &str,
        reduce: fn(&Value) -> Option<T>,
        status_store: &StatusStore,
    ) -> Self
    where
        K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + 'static,
    {
        let selection = if fields.is_empty() { String::new() } else { format!(" with `{fields}`") };
        let subject = format!("{}{selection}", K::plural(&()));
        let key = (kubeconfig.to_owned(), subject.clone());
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = running.get(&key).and_then(Weak::upgrade).and_then(|watch| watch.downcast().ok());
        let watch = shared.unwrap_or_else(|| {
            let (sender, state) = watch::channel(State { objects: None, is_current: false });
            let status_store = status_store.for_reporter(&format!("{subject} by {kubeconfig}"));
            let config = watcher::Config::default().fields(fields).page_size(50);
            let kubeconfig = kubeconfig.to_owned();
            let source = Source {
                kubeconfig,
                scope,
                config,
                reduce,
                subject,
                sender,
                status_store: status_store.clone(),
            };
            let mut task = JoinSet::new();
            task.spawn(source.run());
            Arc::new(Watch { state, status_store, _task: task })
        });
        running.insert(key, Arc::<Watch<T>>::downgrade(&watch));
        Self::new(watch)
    }

    /// Returns the objects as the API last reported them. Waits for the first complete list.
    pub(crate) async fn get(&mut self) -> Vec<T> {
        self.when(|_| true).await
    }

    /// Returns the objects. Waits while the API is unreachable.
    pub(crate) async fn current(&mut self) -> Vec<T> {
        self.when(|state| state.is_current).await
    }

    /// Returns the current objects: at once the first time, and then after each change and each new list. May be cancelled.
    pub(crate) async fn next(&mut self) -> Vec<T> {
        self.changed().await;
        self.current().await
    }

    /// Returns the objects as the API last reported them; `None` before the first complete list.
    pub(crate) fn latest(&mut self) -> Option<Vec<T>> {
        self.state.borrow_and_update().objects.as_ref().map(|objects| objects.values().cloned().collect())
    }

    pub(crate) fn has_listed(&self) -> bool {
        self.state.borrow().objects.is_some()
    }

    pub(crate) fn is_current(&self) -> bool {
        self.state.borrow().is_current
    }

    /// Waits for a change since the objects were last returned.
    pub(crate) async fn changed(&mut self) {
        // The sender lives as long as the watch.
        if self.state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn when(&mut self, is_usable: fn(&State<T>) -> bool) -> Vec<T> {
        loop {
            if let Some(state) = Some(self.state.borrow_and_update()).filter(|state| is_usable(state))
                && let Some(objects) = &state.objects
            {
                return objects.values().cloned().collect();
            }
            self.changed().await;
        }
    }
}

struct Source<K, T> {
    kubeconfig: String,
    scope: Scope<K>,
    config: watcher::Config,
    reduce: fn(&Value) -> Option<T>,
    subject: String,
    sender: watch::Sender<State<T>>,
    status_store: StatusStore,
}

impl<K, T> Source<K, T>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + 'static,
    T: Clone + PartialEq,
{
    async fn run(self) {
        let mut retry = Retry::new(&self.status_store);
        loop {
            let failure = self.follow().await.err();
            let was_current = self.sender.borrow().is_current;
            // A failed watch changes no object, so no mirror is woken.
            self.sender.send_if_modified(|state| {
                state.is_current = false;
                false
            });
            // Each API server that ends breaks a watch once.
            match failure.filter(|_| !was_current) {
                Some(error) if matches!(error.downcast_ref(), Some(ApiError::Request(_))) => {
                    tracing::debug!(subject = self.subject, "{}", chain(&*error));
                    retry.report(API, "The agent cannot reach the API.");
                }
                Some(error) => {
                    let sentence = format!("The agent cannot watch {}: {}.", self.subject, chain(&*error));
                    retry.report(&self.subject, &sentence);
                }
                None => {}
            }
            retry.pause().await;
        }
    }

    /// Uses a new client, since the kubelet renews its certificate.
    async fn follow(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let api = (self.scope)(cluster::client(&self.kubeconfig).await?);
        let mut events = pin!(watcher::watcher(api, self.config.clone()));
        let key = |object: &Raw<K>| (object.meta().namespace.clone(), object.name().to_owned());
        let mut listed = BTreeMap::new();
        while let Some(event) = events.next().await {
            match event.map_err(ApiError::from) {
                Ok(Event::Init) => listed.clear(),
                Ok(Event::InitApply(object)) => {
                    listed.extend(Some(key(&object)).zip((self.reduce)(&object.into_value())));
                }
                Ok(Event::InitDone) => {
                    self.status_store.resolved(API);
                    self.status_store.resolved(&self.subject);
                    self.sender
                        .send_replace(State { objects: Some(std::mem::take(&mut listed)), is_current: true });
                }
                Ok(Event::Apply(object)) => self.update(key(&object), (self.reduce)(&object.into_value())),
                Ok(Event::Delete(object)) => self.update(key(&object), None),
                Err(error) if error.is_expired() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn update(&self, key: (Option<String>, String), new: Option<T>) {
        self.sender.send_if_modified(|state| match (&mut state.objects, new) {
            (Some(objects), Some(new)) => objects.insert(key, new.clone()) != Some(new),
            (Some(objects), None) => objects.remove(&key).is_some(),
            (None, _) => false,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn mirrors_of_the_same_objects_share_a_watch_that_reports_until_the_last_one_ends() {
        let directory = tempfile::tempdir().unwrap();
        let kubeconfig = directory.path().join("kubeconfig");
        std::fs::write(&kubeconfig, "clusters: 1").unwrap();
        let status_store = StatusStore::new();
        let mirror = |name| config_map(kubeconfig.to_str().unwrap(), name, &status_store);
        let [first, same, other] = ["a", "a", "b"].map(mirror);
        assert!(first.state.same_channel(&same.state) && !first.state.same_channel(&other.state));

        status_store.wait(|status| status.troubles.len() == 2).await;
        drop((first, other));
        let troubles = status_store.status().troubles;
        assert!(
            matches!(&troubles[..], [only] if only.contains("configmaps with `metadata.name=a`")),
            "{troubles:?}"
        );
        drop(same);
        assert_eq!(status_store.status().troubles, [""; 0]);
    }
}
