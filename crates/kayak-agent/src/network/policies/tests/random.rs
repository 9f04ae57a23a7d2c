//! Random objects of the API, from few labels and ports, so that selectors often match.

use fastrand::Rng;
use kayak_core::policy::Objects;
use serde_json::{Value, json};

use super::network::{FAMILIES, LOCAL, REMOTE, address};

pub(super) const PORTS: [u16; 4] = [80, 81, 82, 443];

pub(super) fn namespace_of(host: u8) -> String {
    ["a", "b"][usize::from(host % 2)].into()
}

pub(super) fn pod(host: u8, labels: &Value, ports: &Value) -> Value {
    json!({
        "metadata": { "namespace": namespace_of(host), "name": format!("pod-{host}"), "uid": host.to_string(), "labels": labels },
        "spec": { "nodeName": if LOCAL.contains(&host) { "here" } else { "there" }, "containers": [{ "ports": ports }] },
        "status": { "podIPs": FAMILIES.map(|is_ipv4| json!({ "ip": address(host, is_ipv4) })) },
    })
}

pub(super) fn objects(seed: u64) -> Objects {
    let rng = &mut Rng::with_seed(seed);
    let named_port = |rng: &mut Rng| json!({ "name": one(rng, &["http", "dns"]), "protocol": protocol(rng), "containerPort": one(rng, &PORTS) });
    let pods: Vec<_> =
        LOCAL.iter().chain(&REMOTE).map(|host| pod(*host, &labels(rng), &some(rng, 4, named_port))).collect();
    let namespaces = ["a", "b"].map(|name| json!({ "metadata": { "name": name, "labels": labels(rng) } }));
    let policies: Vec<_> = (0..rng.usize(1..=5)).map(|index| policy(rng, index)).collect();
    Objects::of(&policies, &namespaces, &pods)
}

fn one<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn some(rng: &mut Rng, most: usize, make: impl Fn(&mut Rng) -> Value) -> Value {
    (0..rng.usize(..=most)).map(|_| make(rng)).collect()
}

fn protocol(rng: &mut Rng) -> Option<&'static str> {
    one(rng, &[None, Some("TCP"), Some("UDP"), Some("SCTP")])
}

fn labels(rng: &mut Rng) -> Value {
    ["app", "tier"]
        .into_iter()
        .filter_map(|key| Some((key, one(rng, &[Some("x"), Some("y"), None])?)))
        .collect()
}

fn selector(rng: &mut Rng) -> Value {
    let (key, values) = (one(rng, &["app", "tier"]), one(rng, &[&["x"][..], &["x", "y"]]));
    match rng.u8(..4) {
        0 | 1 => json!({}),
        2 => json!({ "matchLabels": { key: one(rng, &["x", "y"]) } }),
        _ => {
            let operator = one(rng, &["In", "NotIn", "Exists", "DoesNotExist"]);
            json!({ "matchExpressions": [{ "key": key, "operator": operator, "values": values }] })
        }
    }
}

fn peer(rng: &mut Rng) -> Value {
    let is_ipv4 = rng.bool();
    let range =
        |host: u8, free: u8| format!("{}/{}", address(host, is_ipv4), if is_ipv4 { 32 } else { 128 } - free);
    match rng.u8(..5) {
        0 => json!({ "podSelector": selector(rng) }),
        1 => json!({ "namespaceSelector": selector(rng) }),
        2 => json!({ "namespaceSelector": selector(rng), "podSelector": selector(rng) }),
        _ => {
            let except = some(rng, 2, |rng| json!(range(one(rng, &[0, 2, 5, 16, 19, 64]), rng.u8(..3))));
            let everything = if is_ipv4 { 32 } else { 128 };
            json!({ "ipBlock": { "cidr": range(0, one(rng, &[3, 5, 7, everything])), "except": except } })
        }
    }
}

fn port(rng: &mut Rng) -> Value {
    let mut port = match rng.u8(..5) {
        0 => json!({}),
        1 => json!({ "port": one(rng, &PORTS) }),
        2 => json!({ "port": one(rng, &[1, 80, 81]), "endPort": one(rng, &[81, 82, 65_535]) }),
        _ => json!({ "port": one(rng, &["http", "dns"]) }),
    };
    port["protocol"] = json!(protocol(rng));
    port
}

fn policy(rng: &mut Rng, index: usize) -> Value {
    let rules = |rng: &mut Rng, peers: &str| {
        some(rng, 2, |rng| json!({ peers: some(rng, 3, peer), "ports": some(rng, 3, port) }))
    };
    json!({
        // The longest name that the API accepts.
        "metadata": { "namespace": one(rng, &["a", "b"]), "name": format!("{index:0>253}") },
        "spec": {
            "podSelector": selector(rng),
            "policyTypes": one(rng, &[&["Ingress"][..], &["Egress"], &["Ingress", "Egress"]]),
            "ingress": rules(rng, "from"),
            "egress": rules(rng, "to"),
        },
    })
}
