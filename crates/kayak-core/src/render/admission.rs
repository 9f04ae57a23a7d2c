//! What the API refuses by admission policies. RBAC grants whole objects, so a node, a component or a user could write
//! fields that take over other nodes or their connections; and certificates cannot be revoked.

mod host_paths;
mod kubelets;
mod priority;
mod system_pods;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::base::names::{
    ETCD_CLIENT_SIGNER, ETCD_MEMBER_SIGNER, JOINED_CONFIG_MAP, NETWORK_POLICIES, SHARED_SECRETS_SIGNER,
    WORKERS_POLICY,
};
use crate::base::ports;
use crate::cluster::{Cluster, Node};
use crate::config::{Config, ControllerLabel, NetworkMode};
use crate::object::{Object, object};

/// Names the node of the pod that a service account's token is bound to, in `userInfo.extra`.
pub(crate) const TOKEN_NODE: &str = "authentication.kubernetes.io/node-name";

/// Stands for a missing label: no label has this value.
const NONE: &str = " ";

/// A ValidatingAdmissionPolicy and its binding.
#[derive(Default)]
pub(crate) struct Rule<'a> {
    pub(crate) name: &'a str,
    /// The requests that the policy sees, see [`resources`].
    pub(crate) requests: Vec<Value>,
    /// `namespaceSelector` or `objectSelector`, and its value.
    pub(crate) selector: Option<(&'a str, Value)>,
    /// The name and expression of each condition. Only requests that meet all of them are judged.
    pub(crate) conditions: Vec<(&'a str, String)>,
    /// The name and expression of each variable that [`Self::expression`] uses.
    pub(crate) variables: Vec<(&'a str, String)>,
    /// Is true for allowed requests; if empty, all judged requests are refused.
    pub(crate) expression: String,
    /// An expression too.
    pub(crate) message: String,
    /// Makes the ConfigMap with the joined nodes `params`: what to do without it, `Allow` or `Deny`.
    pub(crate) without_records: Option<&'a str>,
    /// Whether the client gets a warning instead of a refusal.
    pub(crate) warns: bool,
}

impl Rule<'_> {
    pub(crate) fn objects(self) -> [Object; 2] {
        let expression = if self.expression.is_empty() { "false" } else { &self.expression };
        let mut policy = json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "ValidatingAdmissionPolicy",
            "metadata": { "name": self.name },
            "spec": {
                "failurePolicy": "Fail",
                "matchConstraints": { "resourceRules": self.requests },
                "validations": [{ "expression": expression, "messageExpression": self.message }],
            },
        });
        if let Some((selector, value)) = self.selector {
            policy["spec"]["matchConstraints"][selector] = value;
        }
        for (field, expressions) in [("matchConditions", self.conditions), ("variables", self.variables)] {
            let named = expressions.into_iter().map(|(name, it)| json!({ "name": name, "expression": it }));
            let named: Vec<_> = named.collect();
            if !named.is_empty() {
                policy["spec"][field] = named.into();
            }
        }
        let mut binding = json!({
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": { "name": self.name },
            "spec": { "policyName": self.name, "validationActions": [if self.warns { "Warn" } else { "Deny" }] },
        });
        if let Some(action) = self.without_records {
            policy["spec"]["paramKind"] = json!({ "apiVersion": "v1", "kind": "ConfigMap" });
            binding["spec"]["paramRef"] = json!({
                "name": JOINED_CONFIG_MAP, "namespace": "kube-system", "parameterNotFoundAction": action,
            });
        }
        [policy, binding].map(object)
    }
}

/// Selects requests by the API group, its version, the resources and the operations.
pub(crate) fn resources(group: &str, version: &str, resources: &[&str], operations: &[&str]) -> Value {
    json!({ "apiGroups": [group], "apiVersions": [version], "resources": resources, "operations": operations })
}

/// An expression for the value of the controller label on `object`.
fn label_of(object: &str, label: &ControllerLabel) -> String {
    format!("{object}.metadata.?labels.orValue({{}})[?'{}'].orValue('{NONE}')", label.name)
}

/// The policies of every cluster, apart from those of components.
pub(crate) fn everywhere(cluster: &Cluster) -> Vec<Object> {
    let of_nodes = [
        label(cluster),
        certificate_requests(),
        kubelets::pod_ranges(),
        kubelets::applied_fields(),
        kubelets::static_pods(),
    ];
    let of_pods =
        [priority::system_priorities(cluster), system_pods::limits(), host_paths::unlisted(cluster)];
    let rules = of_nodes.into_iter().chain(workers(cluster)).chain(of_pods).chain(network_policies(cluster));
    rules.flat_map(Rule::objects).collect()
}

/// A policy that is ignored silently gives a false sense of security.
fn network_policies(cluster: &Cluster) -> Option<Rule<'static>> {
    cluster.ignored_policies().map(|reason| Rule {
        name: NETWORK_POLICIES,
        requests: vec![resources("networking.k8s.io", "v1", &["networkpolicies"], &["CREATE", "UPDATE"])],
        message: format!("'this NetworkPolicy is stored, but not enforced: {reason}'"),
        warns: true,
        ..Rule::default()
    })
}

/// PEM decoders differ in what they skip, so approver and signer could read different requests in one text. A single
/// block leaves nothing to skip.
fn certificate_requests() -> Rule<'static> {
    let signers = ["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"];
    let signers = signers.into_iter().chain([ETCD_MEMBER_SIGNER, ETCD_CLIENT_SIGNER, SHARED_SECRETS_SIGNER]);
    let signers: Vec<_> = signers.map(|signer| format!("'{signer}'")).collect();
    Rule {
        name: "kayak-certificate-requests",
        requests: vec![resources("certificates.k8s.io", "v1", &["certificatesigningrequests"], &["CREATE"])],
        conditions: vec![(
            "is-for-or-by-a-node",
            format!(
                "object.spec.signerName in [{}] || request.userInfo.?groups.orValue([])\
                 .exists(group, group in ['system:nodes', 'system:bootstrappers'])",
                signers.join(", ")
            ),
        )],
        expression: format!("string(object.spec.request).matches('{}')", one_block()),
        message: "'the request is not exactly one PEM block `CERTIFICATE REQUEST`'".into(),
        ..Rule::default()
    }
}

/// A pattern for a text of exactly one PEM block. Policies see the text in Base64, which they cannot decode.
///
/// Four Base64 letters encode three bytes, and `LS0t` encodes `---`. The five dashes of another `BEGIN` or `END` line
/// always contain three bytes that are encoded together.
fn one_block() -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE REQUEST-----\n";
    const END: &str = "-----END CERTIFICATE REQUEST-----\n";
    // The text before decides whether the last line begins with the first, second or third of three bytes.
    let ends = [0, 1, 2].map(|skipped| BASE64.encode(&END[skipped..]));
    format!("^{}([^L]...|L[^S]..|LS[^0].|LS0[^t])*({})$", BASE64.encode(BEGIN), ends.join("|"))
}

/// Nodes may not make themselves controllers. NodeRestriction protects labels below `kubernetes.io` only, and only from
/// kubelets: the right to write a Node's status includes its labels.
fn label(cluster: &Cluster) -> Rule<'static> {
    let label = &cluster.config.controller_label;
    let (now, before) = (label_of("object", label), label_of("oldObject", label));
    Rule {
        name: "kayak-label",
        requests: vec![resources("", "v1", &["nodes", "nodes/status"], &["CREATE", "UPDATE"])],
        conditions: vec![
            ("changes-the-label", format!("{now} != (oldObject == null ? '{NONE}' : {before})")),
            (
                "is-a-node",
                "'system:nodes' in request.userInfo.?groups.orValue([]) || \
                 request.?subResource.orValue('') == 'status'"
                    .into(),
            ),
        ],
        message: format!("'a node may not change the label `{}`, which makes controllers'", label.name),
        ..Rule::default()
    }
}

/// Services may not use the cluster's ports at node addresses. Agents exempt connections to them from address translation,
/// but kube-proxy refuses every connection to a Service without endpoints, the exempt ones included.
pub(crate) fn services(cluster: &Cluster) -> [Object; 2] {
    let Config { network, api, .. } = &cluster.config;
    let of_nodes: Vec<IpNet> = match network.mode {
        NetworkMode::Bridge if network.load_balancer.addresses.is_empty() => network.nodes.all().collect(),
        NetworkMode::Bridge | NetworkMode::Host => {
            cluster.nodes.iter().flat_map(Node::addresses).map(IpNet::from).collect()
        }
    };
    // The extra addresses include those of controllers on other machines.
    let others = api.vip.iter().chain(&api.extra_addresses).copied().map(IpNet::from);
    let ranges: Vec<_> = of_nodes.into_iter().chain(others).map(|range| format!("cidr('{range}')")).collect();
    let is_at_node =
        |address: &str| format!("[{}].exists(nodes, nodes.containsIP({address}))", ranges.join(", "));
    let ports = ports::reserved().map(|port| port.to_string()).collect::<Vec<_>>().join(", ");
    let rule = Rule {
        name: "kayak-services",
        requests: vec![resources("", "v1", &["services", "services/status"], &["CREATE", "UPDATE"])],
        conditions: vec![
            (
                "uses-a-port-of-the-cluster",
                format!("object.spec.?ports.orValue([]).exists(it, it.port in [{ports}])"),
            ),
            (
                "is-at-a-node",
                format!(
                    "object.spec.?externalIPs.orValue([]).exists(ip, {}) || \
                     object.?status.?loadBalancer.?ingress.orValue([]).exists(it, it.?ip.hasValue() && {})",
                    is_at_node("ip"),
                    is_at_node("it.ip")
                ),
            ),
        ],
        message: format!("'the ports {ports} at the addresses of nodes are reserved for the cluster'"),
        ..Rule::default()
    };
    rule.objects()
}

/// Workers without `mayControl` get no etcd member, and the DaemonSet of API servers would wait for one at every rollout.
fn workers(cluster: &Cluster) -> Option<Rule<'static>> {
    let workers = cluster.nodes.iter().filter(|node| !cluster.can_be_controller(node));
    let workers: Vec<_> = workers.map(|node| format!("'{}'", node.name)).collect();
    let label = &cluster.config.controller_label;
    // Also with an empty list: the former policy would stay.
    cluster.has_workers().then(|| Rule {
        name: WORKERS_POLICY,
        requests: vec![resources("", "v1", &["nodes"], &["CREATE", "UPDATE"])],
        selector: Some(has_label(label)),
        conditions: vec![
            becomes_a_controller(label),
            ("is-a-worker", format!("object.metadata.name in [{}]", workers.join(", "))),
        ],
        message:
            "'node `' + object.metadata.name + '` may not become a controller: set `mayControl: true` for it \
                  below `nodes` in the configuration'"
                .into(),
        ..Rule::default()
    })
}

/// Selects nodes that have the label after the request.
fn has_label(label: &ControllerLabel) -> (&'static str, Value) {
    ("objectSelector", json!({ "matchLabels": { (label.name.as_str()): label.value } }))
}

fn becomes_a_controller(label: &ControllerLabel) -> (&'static str, String) {
    let has = |object: &str| format!("{} == '{}'", label_of(object, label), label.value);
    let expression = format!("{} && (oldObject == null || !({}))", has("object"), has("oldObject"));
    ("becomes-a-controller", expression)
}

/// The policies for nodes of other machines.
pub(crate) fn joined(cluster: &Cluster) -> Vec<Object> {
    [may_control(cluster), known(cluster)].into_iter().flat_map(Rule::objects).collect()
}

/// The label gives a node the API server, and with it the cluster's secrets. Nobody may put it on a node whose token did
/// not allow that.
fn may_control(cluster: &Cluster) -> Rule<'static> {
    let label = &cluster.config.controller_label;
    let own = cluster.nodes.iter().map(|node| format!("'{}'", node.name)).collect::<Vec<_>>().join(", ");
    Rule {
        name: "kayak-controllers",
        requests: vec![resources("", "v1", &["nodes"], &["CREATE", "UPDATE"])],
        selector: Some(has_label(label)),
        conditions: vec![
            becomes_a_controller(label),
            ("is-of-another-machine", format!("!(object.metadata.name in [{own}])")),
        ],
        expression:
            "params.?data.orValue({})[?object.metadata.name].orValue('').contains('\"mayControl\":true')"
                .into(),
        message: "'node `' + object.metadata.name + '` may not become a controller: it did not join with \
                  `--controller` and a token of `kayak token create --controller`'"
            .into(),
        without_records: Some("Deny"),
        ..Rule::default()
    }
}

/// A removed node's certificate stays valid for up to a year. The API refuses what would make the node a member again: to
/// register, to renew the certificate, and to renew the lease. Its other rights depend on its pods, which are gone.
fn known(cluster: &Cluster) -> Rule<'static> {
    const USER: &str = "system:node:";
    let own =
        cluster.nodes.iter().map(|node| format!("'{USER}{}'", node.name)).collect::<Vec<_>>().join(", ");
    let node = format!("request.userInfo.username.substring({})", USER.len());
    Rule {
        name: "kayak-nodes",
        requests: vec![
            resources("", "v1", &["nodes"], &["CREATE"]),
            resources("certificates.k8s.io", "v1", &["certificatesigningrequests"], &["CREATE"]),
            resources("coordination.k8s.io", "v1", &["leases"], &["CREATE", "UPDATE"]),
        ],
        // Limits the leases to those of nodes; the other resources have no namespace.
        selector: Some((
            "namespaceSelector",
            json!({ "matchLabels": { "kubernetes.io/metadata.name": "kube-node-lease" } }),
        )),
        conditions: vec![
            ("is-a-node", format!("request.userInfo.?username.orValue('').startsWith('{USER}')")),
            ("is-of-another-machine", format!("!(request.userInfo.username in [{own}])")),
        ],
        expression: format!("{node} in params.?data.orValue({{}})"),
        message: format!(
            "'node `' + {node} + '` is not in this cluster: it was removed, and can join again'"
        ),
        // `Deny` would cut off every joined node when the ConfigMap is deleted.
        without_records: Some("Allow"),
        ..Rule::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;

    const HOME: &str = "join: true\ncontrollerLabel: master=true\nnetwork: { mode: host, interface: tun0 }";

    #[test]
    fn policies() {
        let (home, fleet) = (resolve(HOME).unwrap(), resolve("workers: 2").unwrap());
        let policies = everywhere(&home).into_iter().chain(joined(&home));
        let policies = policies.chain(workers(&fleet).unwrap().objects());
        let policies = policies.chain(services(&home)).chain(services(&fleet));
        let policies = policies.filter(|it| it.id().kind == "ValidatingAdmissionPolicy");
        let text = |policy: Object| {
            let spec = &policy.value()["spec"];
            let conditions = spec["matchConditions"].as_array().into_iter().flatten();
            let mut conditions: Vec<_> = conditions.map(|it| it["expression"].as_str().unwrap()).collect();
            if conditions.is_empty() {
                conditions.push("all requests");
            }
            let rule = &spec["validations"][0];
            format!(
                "{}\n  judges {}\n  allows {}\n  else says {}\n",
                policy.id().name,
                conditions.join("\n    and "),
                rule["expression"].as_str().unwrap(),
                rule["messageExpression"].as_str().unwrap(),
            )
        };
        let text: String = policies.map(text).collect();
        insta::assert_snapshot!(text);
    }
}
