//! Objects besides the components: rights, namespaces, and facts about the cluster.

use serde_json::{Value, json};

use crate::base::names::{
    ADMINS_GROUP, AGENTS_GROUP, CANDIDATES_KEY, CLUSTER_CONFIG_KEY, CLUSTER_CONFIG_MAP,
    CONTROLLER_AGENTS_GROUP, CONTROLLER_LABEL, CONTROLLERS_CONFIG_MAP, INVITATION_CONFIG_MAP,
    JOINED_CONFIG_MAP, LEADER_ELECTED, MACHINE_LABEL, NETWORK_POLICIES, NODES_CONFIG_MAP, RESERVED_KEY,
    SHARED_SECRETS_CONFIG_MAP, VIP_LEASE, WORKER_LABEL,
};
use crate::base::ports::API_PORT;
use crate::cluster::{Cluster, Node, Role};
use crate::object::{
    Object, ObjectId, cluster_role, cluster_role_binding, config_map, group, object, role_with_binding,
    service_account_in, user,
};
use crate::pki;
use crate::render::reserved::Reserved;
use crate::render::{admission, invitation, promotion};

/// Sets the Pod Security levels of Kubernetes' own namespaces, except `default`. Only `kube-system` has pods. Pods
/// there get no token of the namespace's default account.
pub fn namespaces() -> Vec<Object> {
    [("kube-system", "privileged"), ("kube-public", "restricted"), ("kube-node-lease", "restricted")]
        .into_iter()
        .flat_map(|(name, level)| {
            let label = |mode: &str| (format!("pod-security.kubernetes.io/{mode}"), json!(level));
            let labels = ["enforce", "audit", "warn"].map(label).into_iter().collect::<Value>();
            let namespace = object(json!({
                "apiVersion": "v1",
                "kind": "Namespace",
                "metadata": { "name": name, "labels": labels },
            }));
            [namespace, service_account_in(name, "default")]
        })
        .collect()
}

/// Rights of kubelets, of the API server at kubelets, and of the agents.
pub fn rights(cluster: &Cluster) -> Vec<Object> {
    const SELF_RENEWAL: &str = "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient";
    [
        cluster_role_binding("kayak:admins", "cluster-admin", &group(ADMINS_GROUP)),
        cluster_role_binding(
            "kayak:kube-apiserver-kubelet-client",
            "system:kubelet-api-admin",
            &user(pki::KUBELET_CLIENT),
        ),
        // Kubelets renew their client certificates. Agents approve the first ones of joining machines.
        cluster_role_binding("kayak:kubelet-client-renewal", SELF_RENEWAL, &group("system:nodes")),
        cluster_role("kayak:controller-agent", &json!([
            { "apiGroups": ["certificates.k8s.io"], "resources": ["certificatesigningrequests"], "verbs": ["get", "list", "watch"] },
            { "apiGroups": ["certificates.k8s.io"], "resources": ["certificatesigningrequests/approval"], "verbs": ["update", "patch"] },
            { "apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "resourceNames": ["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"], "verbs": ["approve"] },
            // LoadBalancer Services.
            { "apiGroups": [""], "resources": ["nodes", "services"], "verbs": ["list", "watch"] },
            { "apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"] },
            { "apiGroups": [""], "resources": ["services/status"], "verbs": ["patch"] },
            { "apiGroups": [""], "resources": ["events"], "verbs": ["create"] },
        ])),
        cluster_role_binding("kayak:controller-agent", "kayak:controller-agent", &group(CONTROLLER_AGENTS_GROUP)),
    ]
    .into_iter()
    .chain(role_with_binding("kube-system", "kayak:agent", &group(AGENTS_GROUP), &json!([
        { "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [CONTROLLERS_CONFIG_MAP], "verbs": ["get", "list", "watch"] },
    ])))
    // On a machine that joined, the agent uses the kubelet's identity.
    .chain(role_with_binding("kube-system", "kayak:nodes", &group("system:nodes"), &json!([
        { "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [CONTROLLERS_CONFIG_MAP, INVITATION_CONFIG_MAP, SHARED_SECRETS_CONFIG_MAP], "verbs": ["get", "list", "watch"] },
    ])))
    .chain(role_with_binding("kube-node-lease", "kayak:controller-agent", &group(CONTROLLER_AGENTS_GROUP), &json!([
        { "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get"] },
    ])))
    .chain(role_with_binding("kube-system", "kayak:controller-agent", &group(CONTROLLER_AGENTS_GROUP), &json!([
        { "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [JOINED_CONFIG_MAP], "verbs": ["get", "list", "watch", "patch"] },
        { "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [NODES_CONFIG_MAP], "verbs": ["get", "list", "watch"] },
        { "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "resourceNames": [LEADER_ELECTED[0], LEADER_ELECTED[1], VIP_LEASE], "verbs": ["get", "update"] },
        // RBAC cannot restrict `create` by name.
        { "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["create"] },
    ])))
    .chain(cluster.enforces_policies().then(rights_for_policies).into_iter().flatten())
    .collect()
}

/// Whether an object is the binding that a cluster has while its nodes enforce NetworkPolicies.
pub fn is_policy_binding(id: &ObjectId) -> bool {
    id.kind == "ClusterRoleBinding" && id.name == NETWORK_POLICIES
}

/// Agents enforce NetworkPolicies with the kubelet's identity. RBAC cannot restrict them to the pods' labels and addresses.
fn rights_for_policies() -> [Object; 2] {
    let rules = json!([
        { "apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["list", "watch"] },
        { "apiGroups": [""], "resources": ["namespaces", "pods"], "verbs": ["list", "watch"] },
    ]);
    let binding = cluster_role_binding(NETWORK_POLICIES, NETWORK_POLICIES, &group("system:nodes"));
    [cluster_role(NETWORK_POLICIES, &rules), binding]
}

/// The ConfigMap with the cluster's configuration.
pub fn configuration() -> ObjectId {
    ObjectId::in_system("v1", "ConfigMap", CLUSTER_CONFIG_MAP)
}

/// Nodes with their roles and addresses, the API's endpoints, and admission policies.
pub fn facts(cluster: &Cluster) -> Vec<Object> {
    let mut nodes: Value = cluster.nodes.iter().map(|n| (n.name.clone(), names_of(n))).collect();
    if cluster.config.join {
        // Sets of strings and addresses always serialize.
        nodes[RESERVED_KEY] = json!(serde_json::to_string(&Reserved::of(cluster)).unwrap_or_default());
    }
    let candidates: Vec<_> = cluster.nodes.iter().filter(|node| cluster.may_control(node)).collect();
    if !candidates.is_empty() {
        nodes[CANDIDATES_KEY] = json!(json!(candidates).to_string());
    }
    let controllers: Value =
        cluster.controllers().map(|n| (n.name.clone(), n.at(API_PORT).to_string())).collect();
    let mut objects: Vec<_> = cluster.nodes.iter().map(|node| node_object(cluster, node)).collect();
    objects.extend([
        config_map(NODES_CONFIG_MAP, &nodes),
        config_map(CONTROLLERS_CONFIG_MAP, &controllers),
        config_map(CLUSTER_CONFIG_MAP, &json!({ CLUSTER_CONFIG_KEY: cluster.source })),
        // The deprecated form of the next object, which some scrapers and service meshes still read.
        object(json!({
            "apiVersion": "v1",
            "kind": "Endpoints",
            "metadata": {
                "name": "kubernetes",
                "namespace": "default",
                "labels": { "endpointslice.kubernetes.io/skip-mirror": "true" },
            },
            "subsets": [{
                "addresses": [{ "ip": cluster.api_node_ip() }],
                "ports": [{ "name": "https", "port": API_PORT, "protocol": "TCP" }],
            }],
        })),
        object(json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": "kubernetes",
                "namespace": "default",
                "labels": { "kubernetes.io/service-name": "kubernetes" },
            },
            "addressType": if cluster.api_node_ip().is_ipv4() { "IPv4" } else { "IPv6" },
            // On every node its own agent has this address, and connects clients to a ready API server.
            "endpoints": [{ "addresses": [cluster.api_node_ip()], "conditions": { "ready": true } }],
            "ports": [{ "name": "https", "port": API_PORT, "protocol": "TCP" }],
        })),
    ]);
    objects.extend(admission::everywhere(cluster));
    objects.extend(admission::services(cluster));
    objects.extend(invitation::objects(cluster));
    if cluster.promotes_nodes() {
        objects.extend(promotion::objects());
    }
    objects
}

/// The subject alternative names that a node's certificates may have.
fn names_of(node: &Node) -> String {
    let addresses = node.addresses().map(|address| address.to_string());
    [node.name.clone()].into_iter().chain(addresses).collect::<Vec<_>>().join(",")
}

/// The Node object with the node's role, labels and taints. A kubelet may set only few labels, and taints only when
/// it creates the object. If the object exists already, the kubelet adopts it.
fn node_object(cluster: &Cluster, node: &Node) -> Object {
    let label = &cluster.config.controller_label;
    let mut labels = match node.role {
        Role::Controller => json!({ CONTROLLER_LABEL: "", &label.name: label.value }),
        Role::Worker => json!({ WORKER_LABEL: "" }),
    };
    if let Some(machine) = cluster.machine_of(&node.name) {
        labels[MACHINE_LABEL] = json!(machine.name);
    }
    let effect = if cluster.config.controllers_run_pods {
        // `NoSchedule` would strand the pods whose volumes are from the time before the first worker.
        cluster.has_workers().then_some("PreferNoSchedule")
    } else {
        Some("NoSchedule")
    };
    let taint = effect.filter(|_| node.role == Role::Controller);
    let taint = taint.map(|effect| json!({ "key": CONTROLLER_LABEL, "effect": effect }));
    with_settings(cluster, &node.name, labels, taint)
}

/// The labels and taints of nodes that joined. Plans apply them only to nodes that exist.
pub(crate) fn joined_nodes(cluster: &Cluster) -> Vec<Object> {
    let joined = cluster.config.nodes.iter().filter(|it| cluster.nodes.iter().all(|own| own.name != it.name));
    joined.map(|settings| with_settings(cluster, &settings.name, json!({}), None)).collect()
}

/// A node whose machine has taken the cluster over may be listed twice: as `controller-0`, and by its name.
fn with_settings(cluster: &Cluster, name: &str, mut labels: Value, taint: Option<Value>) -> Object {
    let settings = || cluster.config.nodes.iter().filter(|settings| settings.name == name);
    for (key, value) in settings().flat_map(|settings| &settings.labels) {
        labels[key] = json!(value);
    }
    let mut value =
        json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": labels } });
    let taints: Vec<_> =
        settings().flat_map(|it| &it.taints).map(|taint| json!(taint)).chain(taint).collect();
    if !taints.is_empty() {
        value["spec"]["taints"] = json!(taints);
    }
    object(value)
}
