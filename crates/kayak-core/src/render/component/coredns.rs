use std::fmt::Write as _;
use std::net::IpAddr;

use serde_json::json;

use super::spec::{Component, Probe, Probes, Workload};
use crate::base::names::COREDNS;
use crate::base::paths::config_dir;
use crate::cluster::Cluster;
use crate::object::{Object, account, cluster_role, cluster_role_binding, object, service_account};
use crate::pki::{KeyStore, MissingKey};

pub(super) fn component(cluster: &Cluster, keys: &KeyStore) -> Result<Component, MissingKey> {
    let command = vec!["/coredns".into(), "-conf".into(), format!("{}/Corefile", config_dir(COREDNS))];
    // A second replica helps only with more than one node.
    let workload = Workload::Deployment(if cluster.nodes.len() > 1 { 2 } else { 1 });
    let mut component = Component::on_pod_network(COREDNS, &cluster.images.coredns, workload, command, keys)?;
    component.config.extend([("Corefile", corefile(cluster)), ("root.zone", ROOT_ZONE.into())]);
    Ok(Component {
        probes: Probes {
            startup: Some(Probe::Http("/ready", 8181, None)),
            ready: Some(Probe::Http("/ready", 8181, None)),
            live: Some(Probe::Http("/health", 8080, None)),
        },
        memory: 48,
        capabilities: &["NET_BIND_SERVICE"],
        // Instead of `lameduck`, which would also delay the stop of a node.
        drain: 5,
        ports: vec![("dns", "UDP", 53), ("dns-tcp", "TCP", 53), ("metrics", "TCP", 9153)],
        ..component
    })
}

/// An empty root zone. CoreDNS answers SERVFAIL for names that no plugin is responsible for, and clients then try again for
/// seconds; for names that are missing in a zone it answers NXDOMAIN.
const ROOT_ZONE: &str = ". 3600 IN SOA . . 1 7200 3600 86400 30\n";

fn corefile(cluster: &Cluster) -> String {
    if let Some(corefile) = &cluster.config.components.coredns.corefile {
        return corefile.clone();
    }
    let mut text = format!(
        ".:53 {{
    errors
    health
    ready
    kubernetes {} in-addr.arpa ip6.arpa {{
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
        ttl 30
    }}
    prometheus :9153
",
        cluster.config.network.domain
    );
    if cluster.nameservers.is_empty() {
        let _ = writeln!(text, "    file {}/root.zone .", config_dir(COREDNS));
    } else {
        let _ =
            writeln!(text, "    {}\n        max_concurrent 1000\n    }}", forward_to(&cluster.nameservers));
    }
    text.push_str("    cache 30\n    loop\n    reload\n    loadbalance\n}\n");
    text
}

/// The first line of a block.
pub(crate) fn forward_to(nameservers: &[IpAddr]) -> String {
    let servers: Vec<_> = nameservers.iter().map(ToString::to_string).collect();
    format!("forward . {} {{", servers.join(" "))
}

pub(super) fn objects(cluster: &Cluster) -> Vec<Object> {
    let port = |name: &str, protocol: &str, port: u16| json!({ "name": name, "port": port, "protocol": protocol, "targetPort": port });
    let addresses = cluster.dns_service_ips();
    let mut service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            // Tools look for this name.
            "name": "kube-dns",
            "namespace": "kube-system",
            "labels": { "k8s-app": "kube-dns", "kubernetes.io/name": "CoreDNS" },
        },
        "spec": {
            "clusterIP": addresses.first(),
            "selector": { "app.kubernetes.io/name": COREDNS },
            "ports": [port("dns", "UDP", 53), port("dns-tcp", "TCP", 53), port("metrics", "TCP", 9153)],
        },
    });
    if addresses.len() > 1 {
        service["spec"]["ipFamilyPolicy"] = json!("RequireDualStack");
        service["spec"]["clusterIPs"] = json!(addresses);
    }
    [
        service_account(COREDNS),
        cluster_role("kayak:coredns", &json!([
            { "apiGroups": [""], "resources": ["services", "namespaces"], "verbs": ["list", "watch"] },
            { "apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"] },
        ])),
        cluster_role_binding("kayak:coredns", "kayak:coredns", &account(COREDNS)),
        object(service),
    ]
    .into()
}
