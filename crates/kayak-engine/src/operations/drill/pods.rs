//! The pods whose containers a fault ends. Afterwards the API may still report them as before, so a pod only counts as
//! restored when other containers run in it.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use kube::runtime::{WatchStreamExt as _, watcher};

use super::Unhealthy;

/// Namespace and name.
type Name = (String, String);

/// Pods that were ready before the fault, with the ids of their containers. Restored pods are removed.
#[derive(Debug, Default)]
pub struct TerminatedPods(BTreeMap<Name, BTreeSet<String>>);

impl TerminatedPods {
    /// Lists the ready pods that a fault ends, except those that would not be restarted.
    pub async fn of(client: &kube::Client, ends: impl Fn(&Pod) -> bool) -> Result<Self, kube::Error> {
        let all = Api::<Pod>::all(client.clone()).list(&ListParams::default()).await?;
        let restarts = |pod: &&Pod| {
            let policy = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
            policy.is_none_or(|policy| policy == "Always") && pod.metadata.deletion_timestamp.is_none()
        };
        let ended = all.items.iter().filter(|pod| ends(pod)).filter(restarts).filter(|pod| is_ready(pod));
        Ok(Self(ended.map(|pod| (name(pod), containers(pod))).collect()))
    }

    pub(super) fn unhealthy(&self) -> Unhealthy {
        let names: Vec<_> = self.0.keys().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
        Unhealthy { what: "pods that were ready are ready again".into(), reason: Some(names.join(", ")) }
    }

    /// Waits until each pod is ready again, or deleted: then its workload replaces it.
    pub async fn restored(&mut self, client: &kube::Client) {
        let pods = watcher(Api::<Pod>::all(client.clone()), watcher::Config::default()).default_backoff();
        let mut pods = std::pin::pin!(pods);
        let mut listed = BTreeSet::new();
        while !self.0.is_empty() {
            match pods.next().await {
                Some(Ok(watcher::Event::Init)) => listed.clear(),
                Some(Ok(watcher::Event::InitApply(pod))) => {
                    listed.insert(name(&pod));
                    self.see(&pod);
                }
                Some(Ok(watcher::Event::Apply(pod))) => self.see(&pod),
                Some(Ok(watcher::Event::InitDone)) => self.0.retain(|name, _| listed.contains(name)),
                Some(Ok(watcher::Event::Delete(pod))) => drop(self.0.remove(&name(&pod))),
                Some(Err(error)) => tracing::debug!("failed to watch pods: {error}"),
                None => return,
            }
        }
    }

    fn see(&mut self, pod: &Pod) {
        let is_new = |old: &BTreeSet<String>| old.is_disjoint(&containers(pod));
        if is_ready(pod) && self.0.get(&name(pod)).is_some_and(is_new) {
            self.0.remove(&name(pod));
        }
    }
}

fn name(pod: &Pod) -> Name {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    (text(&pod.metadata.namespace), text(&pod.metadata.name))
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().any(|one| one.type_ == "Ready" && one.status == "True")
}

fn containers(pod: &Pod) -> BTreeSet<String> {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_ref());
    statuses.into_iter().flatten().filter_map(|container| container.container_id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(container: &str, ready: &str) -> Pod {
        let value = json!({
            "metadata": { "namespace": "home", "name": "web" },
            "status": {
                "conditions": [{ "type": "Ready", "status": ready }],
                "containerStatuses": [{
                    "name": "web", "containerID": container, "image": "", "imageID": "", "ready": true,
                    "restartCount": 0,
                }],
            },
        });
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn pods_are_restored_when_a_new_container_is_ready() {
        let old = pod("containerd://1", "True");
        let mut ended = TerminatedPods([(name(&old), containers(&old))].into());
        for pod in [old, pod("containerd://2", "False")] {
            ended.see(&pod);
            assert_eq!(ended.unhealthy().reason.as_deref(), Some("home/web"));
        }
        ended.see(&pod("containerd://2", "True"));
        assert!(ended.0.is_empty());
    }
}
