//! Keeps a copy of the objects of one kind, reduced to the fields that matter.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt as _;
use kayak_core::chain::chain;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::{self, ApiError};
use crate::raw::Raw;

const RETRY: Duration = Duration::from_millis(500);
const LONGEST_RETRY: Duration = Duration::from_secs(4);

/// By namespace and name; `None` before the first complete list.
type Objects<T> = Option<BTreeMap<(Option<String>, String), T>>;

/// Chooses the namespaces, such as `Api::all`.
type Scope<K> = fn(kube::Client) -> Api<Raw<K>>;

/// Without an API it keeps the last state. Dropping it ends the watch.
pub(crate) struct Mirror<T> {
    objects: watch::Receiver<Objects<T>>,
    _task: JoinSet<()>,
}

impl<T: Clone + PartialEq + Send + Sync + 'static> Mirror<T> {
    /// `fields` is a field selector. Objects for which `reduce` returns `None` are left out.
    pub(crate) fn start<K>(
        kubeconfig: &str,
        scope: Scope<K>,
        fields: &str,
        reduce: fn(&Value) -> Option<T>,
    ) -> Self
    where
        K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + 'static,
    {
        let (sender, objects) = watch::channel(None);
        let (kubeconfig, config) =
            (kubeconfig.to_owned(), watcher::Config::default().fields(fields).page_size(50));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut retry = RETRY;
            loop {
                if let Err(error) =
                    follow::<K, T>(&kubeconfig, scope, config.clone(), reduce, &sender, &mut retry).await
                    && retry == RETRY
                {
                    tracing::info!("the watch of {} starts again: {}", K::plural(&()), chain(&*error));
                }
                tokio::time::sleep(retry).await;
                retry = LONGEST_RETRY.min(2 * retry);
            }
        });
        Self { objects, _task: task }
    }

    /// Returns the objects. Waits for the first complete list.
    pub(crate) async fn get(&mut self) -> Vec<T> {
        loop {
            if let Some(objects) = &*self.objects.borrow_and_update() {
                return objects.values().cloned().collect();
            }
            self.changed().await;
        }
    }

    /// Waits for a change since the last [`Self::get`].
    pub(crate) async fn changed(&mut self) {
        if self.objects.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

async fn follow<K, T: PartialEq + Clone>(
    kubeconfig: &str,
    scope: Scope<K>,
    config: watcher::Config,
    reduce: fn(&Value) -> Option<T>,
    sender: &watch::Sender<Objects<T>>,
    retry: &mut Duration,
) -> Result<(), Box<dyn Error + Send + Sync>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + 'static,
{
    let mut events = pin!(watcher::watcher(scope(cluster::client(kubeconfig).await?), config));
    let key = |object: &Raw<K>| (object.meta().namespace.clone(), object.name().to_owned());
    let update = |key, new: Option<T>| {
        sender.send_if_modified(|objects| match (objects, new) {
            (Some(objects), Some(new)) => objects.insert(key, new.clone()) != Some(new),
            (Some(objects), None) => objects.remove(&key).is_some(),
            (None, _) => false,
        });
    };
    let mut listed = BTreeMap::new();
    while let Some(event) = events.try_next().await.map_err(ApiError::from)? {
        match event {
            Event::Init => listed.clear(),
            Event::InitApply(object) => listed.extend(Some(key(&object)).zip(reduce(&object.into_value()))),
            Event::InitDone => {
                *retry = RETRY;
                sender.send_replace(Some(std::mem::take(&mut listed)));
            }
            Event::Apply(object) => update(key(&object), reduce(&object.into_value())),
            Event::Delete(object) => update(key(&object), None),
        }
    }
    Ok(())
}
