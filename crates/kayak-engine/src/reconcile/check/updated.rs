//! Whether etcd runs from its current manifest.

use futures::StreamExt as _;
use futures::future::ready;
use futures::stream::BoxStream;
use kayak_core::base::chain::chain;
use kayak_core::base::names::ETCD;
use kayak_core::base::paths::MANIFEST_DIR;
use kayak_core::object::ObjectId;
use kayak_core::render::assets::Content;
use kayak_core::render::component::etcd::is_mirror_of;
use kayak_core::render::promotion::MEMBER_FILE;
use serde_json::Value;

use super::{POLL, api_serves, member, object, poll, status};
use crate::api::rollout::{self, Verdict};
use crate::cluster::ClusterHandle;

/// Where containerd keeps the specifications of running containers.
const TASKS: &str = "/run/containerd/io.containerd.runtime.v2.task/k8s.io";
const NOT_REPLACED: &str = "the kubelet has not replaced its pod yet";

/// The agent's report and the API's answer count when the container was replaced: before, they are about the former one.
pub(super) fn member_updated<'a>(cluster: &'a ClusterHandle, node: &'a str) -> BoxStream<'a, Verdict> {
    let replaced = if cluster.assets.cluster.controllers().count() == 1 {
        poll(POLL, || is_newer(cluster, node))
    } else {
        let mirror = ObjectId::in_system("v1", "Pod", format!("{ETCD}-{node}"));
        let manifest = manifest(cluster, node);
        object(cluster, &mirror, move |pod| runs_from(&manifest, pod))
    };
    let replaced = replaced.take_while(|verdict| ready(*verdict != Verdict::Holds));
    let is_healthy = status(cluster, node, member).take_while(|verdict| ready(*verdict != Verdict::Holds));
    replaced.chain(is_healthy).chain(api_serves(cluster)).boxed()
}

/// Whether etcd's container is newer than the manifest. While the only member restarts there is no API.
async fn is_newer(cluster: &ClusterHandle, node: &str) -> Verdict {
    let script = format!(
        "find {TASKS} -name config.json -newer {MANIFEST_DIR}/{ETCD}.yaml \
         -exec grep -l '\"io.kubernetes.cri.container-name\":\"{ETCD}\"' {{}} + | grep -q ."
    );
    let command = ["sh".to_owned(), "-c".into(), script];
    match cluster.driver.output(&cluster.node_id(node), &command).await {
        Ok(output) if output.code == 0 => Verdict::Holds,
        Ok(_) => Verdict::NotYet(NOT_REPLACED.into()),
        Err(error) => Verdict::NotYet(chain(&error)),
    }
}

fn manifest(cluster: &ClusterHandle, node: &str) -> Vec<u8> {
    let files = cluster.assets.node_files(node);
    match files.get(&format!("{MANIFEST_DIR}/{ETCD}.yaml")).or(files.get(MEMBER_FILE)) {
        Some(Content::File(text)) => text.clone(),
        Some(Content::Link(_)) | None => Vec::new(),
    }
}

fn runs_from(manifest: &[u8], pod: Option<&Value>) -> Verdict {
    if !pod.is_some_and(|pod| is_mirror_of(pod, manifest)) {
        return Verdict::NotYet(NOT_REPLACED.into());
    }
    rollout::ready(pod)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn former_pod_of_a_member_does_not_count() {
        let manifest = |args: &str| {
            json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": { "name": "etcd", "annotations": { "kayak/inputs": "a" } },
                "spec": { "containers": [{ "image": "etcd", "args": [args] }] },
            })
        };
        let mut pod = manifest("--new");
        pod["status"] = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
        let verdict =
            |desired: &str, pod: &Value| runs_from(manifest(desired).to_string().as_bytes(), Some(pod));
        assert_eq!(verdict("--new", &pod), Verdict::Holds);
        assert_ne!(verdict("--newer", &pod), Verdict::Holds);
        pod["status"]["conditions"][0]["status"] = json!("False");
        assert_ne!(verdict("--new", &pod), Verdict::Holds);
    }
}
