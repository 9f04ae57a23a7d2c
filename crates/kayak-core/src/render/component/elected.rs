//! Controller manager and scheduler: clients of the API, of which one instance leads.

use super::flags::{STRONG_CIPHERS, flags};
use super::spec::{Component, Entry, Env, Workload, instance_probes};
use crate::base::paths::secret_dir;
use crate::cluster::Cluster;
use crate::node::instance::{PLACEHOLDER, POD_UID};
use crate::pki::{Authority, KeyStore, MissingKey, Secret};
use crate::render::kubeconfig;

pub(super) fn component(
    cluster: &Cluster,
    keys: &KeyStore,
    name: &'static str,
    port: u16,
    own_flags: &[(&str, &str)],
) -> Result<Component, MissingKey> {
    let dir = secret_dir(name);
    let file = |name: &str| format!("{dir}/{name}");
    let (kubeconfig, port_text) = (file("kubeconfig"), port.to_string());
    let common = [
        ("bind-address", PLACEHOLDER),
        ("secure-port", &port_text),
        ("profiling", "false"),
        ("kubeconfig", &kubeconfig),
        ("authentication-kubeconfig", &kubeconfig),
        ("authorization-kubeconfig", &kubeconfig),
        ("tls-cert-file", &file("tls.crt")),
        ("tls-private-key-file", &file("tls.key")),
        ("tls-cipher-suites", &STRONG_CIPHERS.join(",")),
        ("client-ca-file", &file("ca.crt")),
        ("requestheader-client-ca-file", &file("front-proxy-ca.crt")),
        ("leader-elect", "true"),
        // A standby instance takes over within a second instead of the lease's 15.
        ("leader-elect-retry-period", "1s"),
    ];
    // A leader exits when it cannot renew its lease in time, which happens on a slow machine. With one controller, no other replica
    // waits for the lease, so it can be long. The agent frees the lease of a dead leader.
    let long_lease = [("leader-elect-lease-duration", "60s"), ("leader-elect-renew-deadline", "55s")];
    let lease = if replicas(cluster) == Some(1) { &long_lease[..] } else { &[] };
    let mut secrets = keys.pair_files("tls", &format!("{name}-serving"))?;
    secrets.extend(keys.pair_files("client", name)?);
    let identity = [file("client.crt"), file("client.key")];
    secrets.extend([
        // Files, because the component reads them again after a renewal.
        ("kubeconfig".into(), Secret::new(kubeconfig::with_files(cluster, keys, name, &identity)?)),
        ("ca.crt".into(), keys.ca_file(Authority::Kubernetes)?),
        ("front-proxy-ca.crt".into(), keys.ca_file(Authority::FrontProxy)?),
    ]);
    Ok(Component {
        entry: Some(Entry::after_api(&file("ca.crt"))),
        secrets,
        env: vec![Env::Field(POD_UID, "metadata.uid")],
        probes: instance_probes(name, port, name, "/healthz"),
        ..Component::new(
            name,
            &cluster.images.kubernetes,
            Workload::ControllerDeployment(replicas(cluster)),
            flags(name, &[&common, lease, own_flags].concat()),
        )
    })
}

/// One instance per controller. If nodes may be promoted, the controllers' agents scale the Deployment.
fn replicas(cluster: &Cluster) -> Option<u32> {
    let controllers = u32::try_from(cluster.controllers().count()).unwrap_or(u32::MAX);
    (!cluster.promotes_nodes()).then_some(controllers)
}
