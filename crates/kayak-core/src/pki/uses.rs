//! Who uses each key and certificate, and who renews it.

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Use {
    /// Who presents the certificate, and to whom.
    pub user: &'static str,
    #[serde(rename = "renewedBy")]
    pub renewed_by: &'static str,
}

const ROTATION: &str = "`kayak certs rotate-ca`";
const KAYAK: &str = "kayak";
const AGENTS: &str = "controllers' agents";
const KUBELET: &str = "the kubelet";

/// Ids with a leading dash follow the node's name.
const USES: [(&str, &str, &str); 21] = [
    ("ca", "signs certificates for the API", ROTATION),
    ("etcd-ca", "signs certificates for etcd", ROTATION),
    ("front-proxy-ca", "signs the certificate for aggregated API servers", ROTATION),
    (super::SERVICE_ACCOUNT, "signs tokens of service accounts", ROTATION),
    (super::ENCRYPTION, "encrypts Secrets in etcd", ROTATION),
    ("admin", "you (`kayak kubectl`) to the API", KAYAK),
    (super::SUPER_ADMIN, "kayak to the API", KAYAK),
    ("kube-apiserver", "API server to its clients", AGENTS),
    ("kube-apiserver-etcd-client", "API server to etcd", AGENTS),
    (super::KUBELET_CLIENT, "API server to kubelets", AGENTS),
    (super::FRONT_PROXY_CLIENT, "API server to aggregated API servers", AGENTS),
    ("kube-controller-manager", "controller manager to the API", AGENTS),
    ("kube-scheduler", "scheduler to the API", AGENTS),
    ("-serving", "controller manager or scheduler to its clients", AGENTS),
    ("metrics-server", "metrics-server to the API server", AGENTS),
    ("etcd-health-client", "agents and probes to etcd", AGENTS),
    ("-etcd-server", "etcd to its clients", AGENTS),
    ("-etcd-peer", "etcd to other members", AGENTS),
    ("-agent", "agent to the API", AGENTS),
    ("-kubelet", "kubelet to the API", KUBELET),
    ("-kubelet-serving", "kubelet to the API server", KUBELET),
];

/// Returns `None` for ids that no version of this table has.
pub fn use_of(id: &str) -> Option<Use> {
    let id = id.strip_suffix(super::NEXT).unwrap_or(id);
    let is_named = |name: &str| id == name || (name.starts_with('-') && id.ends_with(name));
    let named = USES.iter().filter(|(name, ..)| is_named(name));
    // `-kubelet-serving` is more precise than `-serving`.
    let (_, user, renewed_by) = named.max_by_key(|(name, ..)| name.len())?;
    Some(Use { user, renewed_by })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;
    use crate::pki::certificates;

    #[test]
    fn every_certificate_has_a_user() {
        for spec in certificates(&resolve("controllers: 1\nworkers: 1").unwrap()) {
            assert!(use_of(&spec.id).is_some(), "{}", spec.id);
        }
        let renewed_by = |id: &str| use_of(id).map(|used| used.renewed_by);
        assert_eq!(renewed_by("worker-0-kubelet-serving"), Some(KUBELET));
        assert_eq!(renewed_by("kube-scheduler-serving"), Some(AGENTS));
        assert_eq!(renewed_by("ca.next"), Some(ROTATION));
        assert_eq!(renewed_by("other"), None);
    }
}
