//! Decides where the keys of another etcd go in the cluster's.

use crate::backup::REGISTRY;

/// The prefix of keys that are kept, but cannot have their own name.
pub const ARCHIVE: &str = "/adopted";

/// Objects that describe the former cluster's machines and control plane. Webhooks and aggregated APIs would block the API
/// until their pods run.
const RESOURCES: [&str; 12] = [
    "apiregistration.k8s.io",
    "certificatesigningrequests",
    "csinodes",
    "events",
    "leases",
    "masterleases",
    "minions",
    "mutatingwebhookconfigurations",
    "peerserverleases",
    "ranges",
    "validatingwebhookconfigurations",
    "volumeattachments",
];
/// Namespaces of the former control plane and pod network.
const NAMESPACES: [&str; 4] = ["kube-flannel", "kube-node-lease", "kube-public", "kube-system"];

/// Whether a key would disturb the cluster under its own name.
pub fn is_archived(key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key);
    let Some(object) = key.strip_prefix(REGISTRY) else {
        // The API server's record of the last compaction has a revision of the other etcd.
        return key == "compact_rev_key" || key.starts_with("/kayak/");
    };
    object.split('/').next().is_some_and(|resource| RESOURCES.contains(&resource))
        || object.rsplit('/').nth(1).is_some_and(|namespace| NAMESPACES.contains(&namespace))
}

/// Whether the former API server has encrypted a value. One such object makes all lists of its resource fail.
pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(b"k8s:enc:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_former_control_plane_is_archived() {
        for key in ["/registry/minions/a", "/registry/services/specs/kube-system/dns", "compact_rev_key"] {
            assert!(is_archived(key.as_bytes()), "{key}");
        }
        for key in
            ["/registry/configmaps/events/kube-system", "/registry/x.io/leases/a", "/app/kube-system/a"]
        {
            assert!(!is_archived(key.as_bytes()), "{key}");
        }
    }
}
