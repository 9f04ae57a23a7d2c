use std::collections::BTreeMap;

use serde_json::json;

use super::flags::flags;
use super::spec::{Component, Env, Probe, Probes, Workload};
use crate::base::names::KUBE_PROXY;
use crate::base::paths::config_dir;
use crate::base::ports::{PROXY_HEALTH_PORT, PROXY_METRICS_PORT};
use crate::cluster::Cluster;
use crate::object::{Object, account, cluster_role_binding, merge, service_account, to_yaml};
use crate::pki::{KeyStore, MissingKey};
use crate::render::kubeconfig;

pub(super) fn component(cluster: &Cluster, keys: &KeyStore) -> Result<Component, MissingKey> {
    let config = config_dir(KUBE_PROXY);
    let command = flags(
        KUBE_PROXY,
        &[("config", &format!("{config}/config.yaml")), ("hostname-override", "$(NODE_NAME)")],
    );
    let mut settings = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "nftables",
        "clientConnection": { "kubeconfig": format!("{config}/kubeconfig") },
        "clusterCIDR": cluster.config.network.pods.joined(),
        "healthzBindAddress": format!("127.0.0.1:{PROXY_HEALTH_PORT}"),
        "metricsBindAddress": format!("127.0.0.1:{PROXY_METRICS_PORT}"),
        // NodePorts answer only at the node's address, not at its other ones.
        "nodePortAddresses": ["primary"],
        // Zero keeps the machine's kernel settings.
        "conntrack": { "maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s" },
    });
    merge(&mut settings, &cluster.config.components.kube_proxy.config);
    let probe = |path| Some(Probe::Http(path, PROXY_HEALTH_PORT, Some("127.0.0.1")));
    Ok(Component {
        config: BTreeMap::from([
            ("config.yaml", to_yaml(&settings)),
            ("kubeconfig", kubeconfig::of_account(cluster, keys, KUBE_PROXY)?),
        ]),
        service_account: Some(KUBE_PROXY),
        env: vec![Env::Field("NODE_NAME", "spec.nodeName")],
        probes: Probes { startup: probe("/healthz"), ready: None, live: probe("/livez") },
        capabilities: &["NET_ADMIN"],
        ..Component::new(KUBE_PROXY, &cluster.images.kubernetes, Workload::NodeDaemonSet, command)
    })
}

/// A service account with Kubernetes' own role, which may write only events.
pub(super) fn objects() -> Vec<Object> {
    [
        service_account(KUBE_PROXY),
        cluster_role_binding("kayak:kube-proxy", "system:node-proxier", &account(KUBE_PROXY)),
    ]
    .into()
}
