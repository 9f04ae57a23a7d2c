use super::elected;
use super::spec::Component;
use crate::base::names::KUBE_CONTROLLER_MANAGER;
use crate::base::paths::secret_dir;
use crate::base::ports::CONTROLLER_MANAGER_PORT;
use crate::base::version::minor;
use crate::cluster::Cluster;
use crate::pki::{Authority, KeyStore, MissingKey, Secret};

/// The controllers that start the self-hosted control plane. The other thirty would list and watch their objects just
/// when the API is busiest, and end seconds later.
pub(super) const TEMPORARY_FLAGS: [(&str, &str); 1] = [(
    "controllers",
    "daemonset-controller,deployment-controller,endpointslice-controller,node-ipam-controller,\
     node-lifecycle-controller,replicaset-controller,root-ca-certificate-publisher-controller,\
     serviceaccount-controller",
)];

pub(super) fn component(cluster: &Cluster, keys: &KeyStore) -> Result<Component, MissingKey> {
    let dir = secret_dir(KUBE_CONTROLLER_MANAGER);
    let file = |name: &str| format!("{dir}/{name}");
    let network = &cluster.config.network;
    let flags = [
        ("cluster-name", cluster.name()),
        ("allocate-node-cidrs", "true"),
        ("cluster-cidr", &network.pods.joined()),
        ("service-cluster-ip-range", &network.services.joined()),
        ("cluster-signing-cert-file", &file("signer.crt")),
        ("cluster-signing-key-file", &file("signer.key")),
        ("root-ca-file", &file("ca.crt")),
        ("service-account-private-key-file", &file("service-account.key")),
        ("use-service-account-credentials", "true"),
        // The default keeps 12500 terminated pods.
        ("terminated-pod-gc-threshold", "1000"),
        // Pods of a lost node start on others within a minute; the default waits 50 s before it calls the node lost.
        // A kubelet renews its lease every 10 s.
        ("node-monitor-grace-period", "24s"),
        // Each of the forty controllers first requests its own account and token. At the default of 20 requests per
        // second this takes more than four seconds.
        ("kube-api-qps", "100"),
        ("kube-api-burst", "200"),
    ];
    // An older version does not start with a feature gate that it does not know.
    let gates = [("feature-gates", "ControllerManagerReleaseLeaderElectionLockOnExit=true")];
    let gates = gates.into_iter().filter(|_| minor(&cluster.images.kubernetes_version) >= Some((1, 36)));
    let flags: Vec<_> = flags.into_iter().chain(gates).collect();
    let mut component =
        elected::component(cluster, keys, KUBE_CONTROLLER_MANAGER, CONTROLLER_MANAGER_PORT, &flags)?;
    if cluster.config.join {
        // Deletes expired bootstrap tokens.
        component.command.push("--controllers=*,token-cleaner-controller".into());
    }
    let signer = keys.signer(Authority::Kubernetes)?;
    component.secrets.extend([
        ("signer.crt".into(), Secret::new(signer.certificate)),
        ("signer.key".into(), signer.key),
        ("service-account.key".into(), keys.service_account()?.key.clone()),
    ]);
    Ok(Component { cpu: 100, memory: 64, ..component })
}
