//! Promotion of workers to controllers by their label: files that the node needs for it, and rights of the
//! controllers' agents. Admission policies ([`crate::render::admission`]) decide which nodes may get the controllers' label.

use serde_json::json;

use crate::base::names::{
    AGENT_SIGNER, CONTROLLER_AGENTS_GROUP, CONTROLLERS_CONFIG_MAP, ETCD_CLIENT_SIGNER, ETCD_MEMBER_SIGNER,
    INPUTS, LEADER_ELECTED, SHARED_SECRETS_SIGNER,
};
use crate::base::paths::ACTING_FILE;
use crate::cluster::{Cluster, Node, Role};
use crate::node::Candidate;
use crate::object::{Object, cluster_role, cluster_role_binding, group, role_with_binding, to_yaml};
use crate::pki::{Authority, KeyStore, MissingKey, Pair, Secret, etcd_member_id};
use crate::render::component;
use crate::render::workload::static_pod;

/// The agent's configuration while the node is a controller.
pub(crate) const CONFIG_FILE: &str = "/etc/kubernetes/kayak/controller/node.json";
/// The manifest of the node's etcd member, with [`INPUTS`].
pub const MEMBER_FILE: &str = "/etc/kubernetes/kayak/controller/etcd.yaml";
/// The certificate and key of the agent's identity as a controller.
pub const AGENT_FILE: &str = "/etc/kubernetes/kayak/controller/agent.pem";

/// Returns `None` unless the node may become a controller.
pub(crate) fn candidate(cluster: &Cluster, node: &Node) -> Option<Candidate> {
    cluster.may_control(node).then(|| Candidate {
        label: cluster.config.controller_label.clone(),
        acting_file: ACTING_FILE.into(),
        config_file: CONFIG_FILE.into(),
        member_file: MEMBER_FILE.into(),
        agent_file: AGENT_FILE.into(),
    })
}

/// The node after its promotion to a controller.
pub(crate) fn acting(node: &Node) -> Node {
    Node { role: Role::Controller, ..node.clone() }
}

/// The manifest of the node's future etcd member. The agent requests the certificates later.
pub(crate) fn member_manifest(cluster: &Cluster, node: &Node) -> Result<String, MissingKey> {
    let empty = || Pair { certificate: String::new(), key: Secret::new(String::new()) };
    let ids = [Authority::Etcd.id(), "etcd-health-client"].map(str::to_owned);
    let ids = ids.into_iter().chain(["server", "peer"].map(|what| etcd_member_id(node, what)));
    let keys = KeyStore { pairs: ids.map(|id| (id, empty())).collect(), ..KeyStore::default() };
    let mut pod = static_pod(&component::member(cluster, node, &keys)?);
    pod["metadata"]["annotations"]["kayak/inputs"] = json!(INPUTS);
    Ok(to_yaml(&pod))
}

/// The rights with which controllers' agents promote nodes.
pub(crate) fn objects() -> Vec<Object> {
    let agents = group(CONTROLLER_AGENTS_GROUP);
    let own = [ETCD_MEMBER_SIGNER, ETCD_CLIENT_SIGNER, SHARED_SECRETS_SIGNER];
    let name = "kayak:controllers-join";
    let mut objects = vec![
        cluster_role(
            name,
            &json!([
                { "apiGroups": ["certificates.k8s.io"], "resources": ["certificatesigningrequests/status"], "verbs": ["update", "patch"] },
                { "apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "resourceNames": own, "verbs": ["approve", "sign"] },
                { "apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "resourceNames": [AGENT_SIGNER], "verbs": ["approve"] },
                { "apiGroups": [""], "resources": ["nodes"], "verbs": ["get"] },
            ]),
        ),
        cluster_role_binding(name, name, &agents),
    ];
    objects.extend(role_with_binding(
        "kube-system",
        name,
        &agents,
        &json!([
            { "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [CONTROLLERS_CONFIG_MAP], "verbs": ["get", "list", "watch", "patch"] },
            // To run as many replicas as there are controllers.
            { "apiGroups": ["apps"], "resources": ["deployments/scale"], "resourceNames": LEADER_ELECTED, "verbs": ["get", "patch"] },
        ]),
    ));
    objects
}
