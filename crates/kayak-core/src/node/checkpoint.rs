//! Checkpoints: copies of healthy pods with which a node restores its control plane, and user pods, without an API.
//!
//! A checkpoint is a static pod that references no API objects. Its files on the node's disk are a *generation*. The
//! kubelet gets the manifest only while the pod itself is missing.

pub mod generation;
pub mod pod;
pub mod reserve;
pub mod state;
pub mod user_pods;

use crate::base::names::{
    CHECKPOINT_PREFIX, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER, TEMPORARY_PREFIX,
};
use crate::object::digest;

/// The link to the current generation, in a component's directory.
pub const CURRENT: &str = "current";
/// The file with a generation's [`Record`](generation::Record).
pub const RECORD: &str = "record.json";
/// The directory with the files of a generation's volumes.
pub const FILES: &str = "files";

/// The components with checkpoints, in start order.
pub const COMPONENTS: [&str; 3] = [KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_SCHEDULER];

pub fn is_checkpoint(pod: &str) -> bool {
    pod.starts_with(CHECKPOINT_PREFIX)
}

/// Whether a control-plane pod stops soon after the cluster's own one is ready.
pub fn is_fallback(pod: &str) -> bool {
    is_checkpoint(pod) || pod.starts_with(TEMPORARY_PREFIX)
}

/// The UID of a checkpoint's pod, the same for all generations.
///
/// By default the kubelet derives the UID from the manifest's content. Before it has reached an API, it neither stops
/// a static pod nor starts another one with the same name and a different UID (`allowStaticPodStart`).
pub fn uid(component: &str, node: &str) -> String {
    let hex = digest(format!("kayak checkpoint {component} on {node}").as_bytes());
    // Version 8, "custom" (RFC 9562).
    format!("{}-{}-8{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..32])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uid_depends_only_on_component_and_node() {
        let one = uid("kube-apiserver", "cp-1");
        assert_eq!(one, uid("kube-apiserver", "cp-1"));
        assert_ne!(one, uid("kube-apiserver", "cp-2"));
        assert_ne!(one, uid("kube-scheduler", "cp-1"));
        let lengths: Vec<_> = one.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12]);
    }
}
