//! flannel, which carries packets between pods of different nodes. The agent writes the CNI configuration.
//!
//! Each node's flannel publishes in annotations of its Node how other nodes reach its pods, and every flannel believes
//! them. The API therefore accepts no annotation by which a node could get packets for another node's pods.

use std::collections::BTreeMap;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::flags::{flags, set_flag};
use super::network::{PodNetwork, TunnelEndpoint};
use super::spec::{Component, Env, HostDir, Probe, Probes, Workload};
use crate::base::names::FLANNEL;
use crate::base::paths::config_dir;
use crate::cluster::Cluster;
use crate::config::{NetworkBackend, NetworkProvider};
use crate::object::{Object, account, cluster_role, cluster_role_binding, service_account};
use crate::pki::{KeyStore, MissingKey};
use crate::render::admission::{Rule, TOKEN_NODE, resources};
use crate::render::kubeconfig;

const ROLE: &str = "kayak:flannel";
/// The prefix of flannel's annotations.
const ANNOTATIONS: &str = "flannel.alpha.coreos.com/";
/// Bytes of VXLAN's headers over IPv4, and over IPv6.
const VXLAN_OVERHEAD: (u32, u32) = (50, 70);
const VXLAN_PORT: u16 = 8472;
const HEALTH_PORT: u16 = 10254;

pub const NETWORK: PodNetwork = PodNetwork {
    provider: NetworkProvider::Flannel,
    name: FLANNEL,
    program: "flanneld",
    health_port: HEALTH_PORT,
    tunnel_port: VXLAN_PORT,
    // Named after the VXLAN network's number, 1.
    links: &["flannel.1", "flannel-v6.1"],
    tables: &[("ip", "flannel-ipv4"), ("ip6", "flannel-ipv6")],
    tunnel_overhead,
    tunnel_endpoint,
    component,
    objects,
};

/// Starts flannel with a pattern for the node's one or two addresses, which `$NODE_IPS` separates by a comma.
/// `--iface=ADDRESS` picks an arbitrary IPv6 address of the interface, and none on dual stack.
const BY_PATTERN: &str = r#"exec flanneld --iface-regex="^(${NODE_IPS%,*}|${NODE_IPS#*,})$" "$@""#;

fn component(cluster: &Cluster, keys: &KeyStore) -> Result<Component, MissingKey> {
    let config = config_dir(FLANNEL);
    let mut command = flags(
        "flanneld",
        &[
            ("kube-subnet-mgr", ""),
            ("kubeconfig-file", &format!("{config}/kubeconfig")),
            ("net-config-path", &format!("{config}/net-conf.json")),
            ("iface", "$(NODE_IP)"),
            ("ip-masq", ""),
            // Only clusters whose cloud makes the routes need this condition; flannel may not write a Node's status.
            ("set-node-network-unavailable", "false"),
            ("healthz-ip", "127.0.0.1"),
            ("healthz-port", &HEALTH_PORT.to_string()),
        ],
    );
    let mut addresses = Env::Field("NODE_IP", "status.hostIP");
    if cluster.config.network.pods.ipv6().is_some() {
        set_flag::<&str>(&mut command, "iface", &[]);
        command.splice(..1, ["sh", "-c", BY_PATTERN, "flanneld"].map(str::to_owned));
        addresses = Env::Field("NODE_IPS", "status.hostIPs");
    }
    let health = Some(Probe::Http("/healthz", HEALTH_PORT, Some("127.0.0.1")));
    Ok(Component {
        config: BTreeMap::from([
            ("net-conf.json", net_conf(cluster).to_string()),
            ("kubeconfig", kubeconfig::of_account(cluster, keys, FLANNEL)?),
        ]),
        service_account: Some(FLANNEL),
        host_dirs: vec![HostDir { name: "run", path: "/run/flannel", writable: true }],
        env: vec![Env::Field("NODE_NAME", "spec.nodeName"), addresses],
        probes: Probes { startup: health.clone(), ready: None, live: health },
        capabilities: &["NET_ADMIN", "NET_RAW"],
        ..Component::new(FLANNEL, &cluster.images.flannel, Workload::NodeDaemonSet, command)
    })
}

fn net_conf(cluster: &Cluster) -> Value {
    let pods = cluster.config.network.pods;
    let mut conf = json!({ "EnableNFTables": true, "Backend": backend(cluster) });
    match pods.ipv4() {
        Some(range) => conf["Network"] = json!(range),
        None => conf["EnableIPv4"] = json!(false),
    }
    if let Some(range) = pods.ipv6() {
        conf["EnableIPv6"] = json!(true);
        conf["IPv6Network"] = json!(range);
    }
    conf
}

/// A cluster of one node gets no VXLAN, whose socket would listen on every address of the machine.
fn backend(cluster: &Cluster) -> Value {
    if let Some(port) = cluster.tunnel_port() {
        json!({ "Type": "vxlan", "Port": port })
    } else if cluster.has_other_nodes() || cluster.config.network.pods.ipv6().is_some() {
        // `alloc` supports IPv4 only; `host-gw` does nothing either on a single node.
        json!({ "Type": "host-gw" })
    } else {
        json!({ "Type": "alloc" })
    }
}

fn tunnel_overhead(cluster: &Cluster) -> u32 {
    match cluster.config.network.backend {
        NetworkBackend::Vxlan if cluster.config.network.pods.ipv6().is_some() => VXLAN_OVERHEAD.1,
        NetworkBackend::Vxlan => VXLAN_OVERHEAD.0,
        NetworkBackend::HostGw => 0,
    }
}

/// The MAC address follows from the first pod range, which no other node has: `0a:58` and the IPv4 range's address, or
/// the last two groups of the IPv6 range's prefix. [`expected_data`] computes the same.
fn tunnel_endpoint(ranges: &[IpNet]) -> TunnelEndpoint {
    let id = match ranges.first() {
        Some(IpNet::V4(range)) => range.network().octets(),
        Some(IpNet::V6(range)) => {
            let prefix = usize::from(range.prefix_len().div_ceil(16));
            match range.network().segments()[..prefix] {
                [.., a, b] => (u32::from(a) << 16 | u32::from(b)).to_be_bytes(),
                _ => [0; 4],
            }
        }
        None => [0; 4],
    };
    let mac = format!("0a:58:{:02x}:{:02x}:{:02x}:{:02x}", id[0], id[1], id[2], id[3]);
    // Exactly as flannel writes it.
    let data = format!(r#"{{"VNI":1,"VtepMAC":"{mac}"}}"#);
    let name = |range: &IpNet| if range.addr().is_ipv4() { "backend-data" } else { "backend-v6-data" };
    let annotations = ranges.iter().map(|range| (format!("{ANNOTATIONS}{}", name(range)), data.clone()));
    TunnelEndpoint { annotations: annotations.collect(), mac }
}

fn objects() -> Vec<Object> {
    let rights = [
        service_account(FLANNEL),
        cluster_role(
            ROLE,
            &json!([
                { "apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "list", "watch"] },
                { "apiGroups": [""], "resources": ["nodes/status"], "verbs": ["patch"] },
            ]),
        ),
        cluster_role_binding(ROLE, ROLE, &account(FLANNEL)),
    ];
    let policies = [own_annotations(), tunnel_endpoints()].into_iter().flat_map(Rule::objects);
    rights.into_iter().chain(policies).collect()
}

/// flannel writes nothing but its annotations of its own Node. RBAC cannot say that: the account is the same on every
/// node, and the right to patch a Node's status covers its labels, addresses and all other annotations.
fn own_annotations() -> Rule<'static> {
    let same = |field: &str, none: &str| {
        format!("object.metadata.?{field}.orValue({none}) == oldObject.metadata.?{field}.orValue({none})")
    };
    let allowed = [
        // A token that is bound to no pod names no node.
        format!(
            "request.userInfo.?extra.orValue({{}})[?'{TOKEN_NODE}'].orValue([]) == [object.metadata.name]"
        ),
        "object.status == oldObject.status".into(),
        same("labels", "{}"),
        same("finalizers", "[]"),
        same("ownerReferences", "[]"),
        format!(
            "variables.now.all(name, name.startsWith('{ANNOTATIONS}') || variables.before[?name] == variables.now[?name])"
        ),
        format!("variables.before.all(name, name.startsWith('{ANNOTATIONS}') || name in variables.now)"),
    ];
    Rule {
        name: "kayak-flannel",
        requests: vec![resources("", "v1", &["nodes/status"], &["UPDATE"])],
        conditions: vec![(
            "is-flannel",
            format!("request.userInfo.username == 'system:serviceaccount:kube-system:{FLANNEL}'"),
        )],
        variables: annotations(),
        expression: allowed.join(" && "),
        message: format!(
            "'flannel may write only its annotations (`{ANNOTATIONS}…`) of the node that it runs on'"
        ),
        ..Rule::default()
    }
}

/// Other nodes send packets for a node's pods to the MAC address in its annotations, at the node address beside it. With
/// another node's MAC address there, a node would receive the packets for that node's pods. So the API accepts only the
/// MAC address of [`tunnel_endpoint`] and the node's own addresses, also from administrators.
fn tunnel_endpoints() -> Rule<'static> {
    let now = "variables.now[name]";
    let is_unchanged = format!("variables.before[?name].orValue('') == {now}");
    let data = [
        format!("variables.range != '' && {now} == variables.data"),
        // Other backends than VXLAN need no MAC address. With VXLAN, `null` would block the flannel of other nodes for a
        // minute, in which it retries.
        format!("{now} == 'null' && variables.now[?'{ANNOTATIONS}backend-type'].orValue('') != 'vxlan'"),
        // In a cluster of format 1, flannel has a random address, which stays until the node's agent is updated. An
        // address with the prefix `0a:58` was never random.
        format!(
            r#"{is_unchanged} && {now}.matches('^{{"VNI":1,"VtepMAC":"([0-9a-f]{{2}}:){{5}}[0-9a-f]{{2}}"}}$') && !{now}.contains('"0a:58:')"#
        ),
    ];
    let addresses = [
        is_unchanged,
        // flannel writes `0.0.0.0` in clusters without IPv4.
        format!("isIP({now}) && ip({now}).isUnspecified()"),
        format!("object.?status.?addresses.orValue([]).exists(own, own.address == {now})"),
    ];
    let each = |names: [&str; 2], allowed: &[String]| {
        let names = names.map(|name| format!("'{ANNOTATIONS}{name}'")).join(", ");
        format!("variables.now.all(name, !(name in [{names}]) || {})", allowed.join(" || "))
    };
    Rule {
        name: "kayak-flannel-endpoints",
        requests: vec![resources("", "v1", &["nodes", "nodes/status"], &["CREATE", "UPDATE"])],
        variables: annotations().into_iter().chain(expected_data()).collect(),
        expression: format!(
            "{} && {}",
            each(["backend-data", "backend-v6-data"], &data),
            each(["public-ip", "public-ipv6"], &addresses)
        ),
        message: format!(
            "'the annotations `{ANNOTATIONS}…` of node `' + object.metadata.name + '` name a tunnel endpoint that is not \
             its own'"
        ),
        ..Rule::default()
    }
}

/// Computes the annotation of [`tunnel_endpoint`] in CEL, which has no function for hexadecimal numbers.
fn expected_data() -> [(&'static str, String); 6] {
    let hex = |number: &str| format!("'0123456789abcdef'.charAt({number})");
    let octet = format!("{} + {}", hex("int(octet) / 16"), hex("int(octet) % 16"));
    [
        ("range", "object.?spec.?podCIDRs[?0].orValue('')"),
        ("address", "variables.range.split('/')[0]"),
        // All eight groups of an IPv6 address: `::` stands for those that are missing.
        (
            "groups",
            "variables.address.replace('::', ':0:0:0:0:0:0:0:0'.substring(0, 2 * (8 - \
             variables.address.split(':').filter(group, group != '').size())) + ':').split(':')",
        ),
        // How many groups the prefix takes.
        ("prefix", "(int(variables.range.split('/')[1]) + 15) / 16"),
        (
            "id",
            &format!(
                "variables.range.contains(':') ? [variables.prefix - 2, variables.prefix - 1]\
                 .map(at, ('0000' + variables.groups[at]).substring(variables.groups[at].size()))\
                 .map(group, group.substring(0, 2) + ':' + group.substring(2)) \
                 : variables.address.split('.').map(octet, {octet})"
            ),
        ),
        ("data", r#"'{"VNI":1,"VtepMAC":"0a:58:' + variables.id.join(':') + '"}'"#),
    ]
    .map(|(name, expression)| (name, expression.to_owned()))
}

/// The Node's annotations after and before the request.
fn annotations() -> Vec<(&'static str, String)> {
    let of = |object: &str| format!("{object}.metadata.?annotations.orValue({{}})");
    vec![("now", of("object")), ("before", format!("oldObject == null ? {{}} : {}", of("oldObject")))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_address_follows_from_the_first_pod_range() {
        let mac = |ranges: &[&str]| {
            let ranges: Vec<_> = ranges.iter().map(|range| range.parse().unwrap()).collect();
            tunnel_endpoint(&ranges).mac
        };
        assert_eq!(mac(&["10.244.3.0/24"]), "0a:58:0a:f4:03:00");
        assert_eq!(mac(&["10.244.3.128/25", "fd00:244:0:3::/64"]), "0a:58:0a:f4:03:80");
        assert_eq!(mac(&["fd00:244:0:1a3::/64", "10.244.3.0/24"]), "0a:58:00:00:01:a3");
        assert_eq!(mac(&["fd00:244::/64"]), "0a:58:00:00:00:00");
        assert_eq!(mac(&["fd00::5:0:0:0/80"]), "0a:58:00:00:00:05");
    }

    #[test]
    fn annotations_are_those_that_flannel_writes() {
        let ranges = ["10.244.3.0/24", "fd00:244:0:3::/64"].map(|range| range.parse().unwrap());
        let data = r#"{"VNI":1,"VtepMAC":"0a:58:0a:f4:03:00"}"#.to_owned();
        let expected = ["backend-data", "backend-v6-data"]
            .map(|name| (format!("flannel.alpha.coreos.com/{name}"), data.clone()));
        assert_eq!(tunnel_endpoint(&ranges).annotations, expected.into());
    }
}
