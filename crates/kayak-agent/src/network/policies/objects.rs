//! The policies, namespaces and pods: from the API, or from the node's disk until the API has answered.

use std::io;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{KUBELET_KUBECONFIG, POLICIES_FILE};
use kayak_core::policy::{Namespace, Objects, Pod, Policy, Saved};
use kube::Api;

use super::Settings;
use crate::client::mirror::Mirror;
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "copy of NetworkPolicies";

pub(super) type Policies = Mirror<Arc<Policy>>;
type Selectable = (Mirror<Arc<Namespace>>, Mirror<Arc<Pod>>);

pub(super) struct Source {
    node: String,
    status_store: StatusStore,
    /// `None` if policies are off.
    policies: Option<Policies>,
    /// Watched only while there is a policy.
    selectable: Option<Selectable>,
    objects: Arc<Objects>,
    is_from_api: bool,
    /// What the disk has, if that is known.
    saved: Option<Saved>,
}

impl Source {
    pub(super) fn new(settings: &Settings, status_store: &StatusStore) -> Self {
        let saved = files::read_json::<Saved>(Path::new(POLICIES_FILE))
            .map(Option::unwrap_or_default)
            .inspect_err(|error| {
                let sentence = format!("Pods that start without the API are not isolated: {}.", chain(error));
                status_store.trouble(SUBJECT, &sentence);
            });
        let (saved, reduce) = (saved.ok(), |policy: &_| Some(Arc::new(Policy::of(policy))));
        Self {
            node: settings.node.clone(),
            status_store: status_store.clone(),
            policies: settings
                .is_enabled
                .then(|| Mirror::of::<NetworkPolicy>(KUBELET_KUBECONFIG, Api::all, "", reduce, status_store)),
            selectable: None,
            objects: Arc::new(saved.clone().unwrap_or_default().into_objects()),
            is_from_api: false,
            saved,
        }
    }

    pub(super) fn policies(&self) -> Option<Policies> {
        self.policies.clone()
    }

    pub(super) fn objects(&self) -> Arc<Objects> {
        Arc::clone(&self.objects)
    }

    /// Whether the objects have the policies that the API has reported last.
    pub(super) fn is_from_api(&self) -> bool {
        self.is_from_api
    }

    /// Takes over the changes, unless a watch has not listed its objects yet.
    pub(super) fn update(&mut self) {
        let objects = self.watched();
        self.is_from_api = objects.is_some();
        let Some(objects) = objects else { return };
        let own = Saved::of(&objects, &self.node);
        self.objects = Arc::new(objects);
        if self.saved.as_ref() == Some(&own) {
            return;
        }
        // A full disk must not keep pods from starting.
        match save(&own) {
            Ok(()) => {
                self.saved = Some(own);
                self.status_store.resolved(SUBJECT);
            }
            Err(error) => {
                let sentence = format!(
                    "Pods that start without the API get outdated NetworkPolicies: {}.",
                    chain(&error)
                );
                self.status_store.trouble(SUBJECT, &sentence);
            }
        }
    }

    fn watched(&mut self) -> Option<Objects> {
        let policies = self.policies.as_mut().map_or(Some(Vec::new()), Mirror::latest)?;
        if policies.is_empty() {
            self.selectable = None;
            return Some(Objects::default());
        }
        let (namespaces, pods) = self.selectable.get_or_insert_with(|| {
            let namespace = |namespace: &_| Some(Arc::new(Namespace::of(namespace)));
            let (pod, fields) = (|pod: &_| Pod::of(pod).map(Arc::new), "spec.hostNetwork=false");
            (
                Mirror::of::<core::Namespace>(
                    KUBELET_KUBECONFIG,
                    Api::all,
                    "",
                    namespace,
                    &self.status_store,
                ),
                Mirror::of::<core::Pod>(KUBELET_KUBECONFIG, Api::all, fields, pod, &self.status_store),
            )
        });
        let (namespaces, pods) = (namespaces.latest(), pods.latest());
        Some(Objects { policies, namespaces: namespaces?, pods: pods? })
    }

    /// Waits for a change since the last update. May be cancelled.
    pub(super) async fn changed(&mut self) {
        match (&mut self.policies, &mut self.selectable) {
            (Some(policies), Some((namespaces, pods))) => tokio::select! {
                () = policies.changed() => {}
                () = namespaces.changed() => {}
                () = pods.changed() => {}
            },
            (Some(policies), None) => policies.changed().await,
            (None, _) => std::future::pending().await,
        }
    }
}

fn save(saved: &Saved) -> io::Result<()> {
    if *saved == Saved::default() {
        return files::remove(Path::new(POLICIES_FILE));
    }
    files::write_private(Path::new(POLICIES_FILE), &serde_json::to_vec(saved)?)
}
