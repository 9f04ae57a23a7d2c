//! The pods that the API has for this node and that have not ended, as far as checkpoints depend on them.

use k8s_openapi::api::core::v1::Pod;
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::node::checkpoint::is_checkpoint;
use kayak_core::node::checkpoint::reserve::PLACEHOLDER_PREFIX;
use kayak_core::node::checkpoint::user_pods::CHECKPOINT_ANNOTATION;
use kube::api::{Api, PartialObjectMeta};
use serde_json::Value;

use crate::client::mirror::Mirror;
use crate::status::StatusStore;

#[derive(Clone, PartialEq)]
pub(super) struct NodePod {
    /// Whether it is a placeholder or a checkpoint.
    pub(super) is_of_agent: bool,
    /// The resource version, if the pod asks for a checkpoint.
    pub(super) checkpointed_version: Option<String>,
}

pub(super) fn watch(node: &str, status_store: &StatusStore) -> Mirror<NodePod> {
    let fields = format!("spec.nodeName={node},status.phase!=Failed,status.phase!=Succeeded");
    Mirror::of::<PartialObjectMeta<Pod>>(KUBELET_KUBECONFIG, Api::all, &fields, reduce, status_store)
}

fn reduce(pod: &Value) -> Option<NodePod> {
    let metadata = &pod["metadata"];
    let (name, has) =
        (metadata["name"].as_str()?, |annotation| metadata["annotations"].get(annotation).is_some());
    Some(NodePod {
        is_of_agent: has("kubernetes.io/config.mirror")
            && (is_checkpoint(name) || name.starts_with(PLACEHOLDER_PREFIX)),
        checkpointed_version: has(CHECKPOINT_ANNOTATION).then(|| metadata["resourceVersion"].to_string()),
    })
}
