//! etcd, a static pod of every controller: what stores the cluster's state must not depend on it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use strum::{EnumString, IntoStaticStr};

use super::flags::{STRONG_CIPHERS, flags};
use super::spec::{Component, Entry, HostDir, HostFile, Probe, Probes, Workload};
use crate::base::names::{ETCD, INPUTS};
use crate::base::paths::{ETCD_DATA_DIR, ETCD_MEMBERS_DIR, secret_dir};
use crate::base::ports::{ETCD_CLIENT_PORT, ETCD_HEALTH_PORT, ETCD_PEER_PORT};
use crate::cluster::{Cluster, Node};
use crate::object::{Object, to_yaml};
use crate::pki::{Authority, KeyStore, MissingKey, etcd_member_id};

/// The limit of learners. Another new member has to wait.
pub const MAX_LEARNERS: usize = 2;

/// What a member does with its data before it starts, after a majority was lost for good. It is stored in
/// [`ETCD_ORDER_FILE`](crate::base::paths::ETCD_ORDER_FILE).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, EnumString, IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Order {
    /// Keep them in another directory, and join as a new member.
    Discard,
    /// Continue with them as the only member.
    Alone,
    /// Restore [`ETCD_SNAPSHOT_FILE`](crate::base::paths::ETCD_SNAPSHOT_FILE) as the only member.
    Restore,
}

impl Order {
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// The URL of a node's member for other members. They resolve the name by the hosts file that the agents write, so
/// all addresses may change at once.
pub fn peer_url(node: &str) -> String {
    format!("https://{node}:{ETCD_PEER_PORT}")
}

/// The content of [`ETCD_MEMBERS_FILE`](crate::base::paths::ETCD_MEMBERS_FILE).
pub fn members_file(cluster: &Cluster) -> String {
    let members: BTreeMap<_, _> = cluster.controllers().map(|node| (&node.name, node.address)).collect();
    // Maps of strings and addresses always serialize.
    serde_json::to_string_pretty(&members).unwrap_or_default()
}

/// Whether the API shows a member's pod as in its manifest.
pub fn is_mirror_of(pod: &Value, manifest: &[u8]) -> bool {
    // What the API server does not complete or rewrite.
    const COMPARED: [&str; 6] = [
        "/metadata/labels/component",
        "/metadata/annotations/kayak~1inputs",
        "/metadata/annotations/kayak~1spec",
        "/spec/containers/0/image",
        "/spec/containers/0/command",
        "/spec/containers/0/args",
    ];
    // The agent of a promoted node fills in the placeholder.
    let fits = |desired: Option<&Value>, found| desired == found || desired.is_some_and(|it| it == INPUTS);
    let is_same = |manifest: &Object| {
        COMPARED.iter().all(|part| fits(manifest.value().pointer(part), pod.pointer(part)))
    };
    Object::parse_all(&String::from_utf8_lossy(manifest)).is_ok_and(|objects| objects.iter().any(is_same))
}

/// The flags with the node's address.
fn listeners(node: &Node) -> [(&'static str, String); 2] {
    [
        (
            "listen-client-urls",
            format!("https://127.0.0.1:{ETCD_CLIENT_PORT},https://{}", node.at(ETCD_CLIENT_PORT)),
        ),
        ("listen-peer-urls", format!("https://{}", node.at(ETCD_PEER_PORT))),
    ]
}

/// Returns a member's manifest for another address of its node, with all other settings as they are. `None` if it is no
/// member's manifest.
pub fn at_address(manifest: &str, node: &Node) -> Option<String> {
    let mut pod = Object::parse_all(manifest).ok()?.first()?.value().clone();
    let arguments = pod.pointer_mut("/spec/containers/0/args")?.as_array_mut()?;
    for (flag, urls) in listeners(node) {
        let prefix = format!("--{flag}=");
        let argument =
            arguments.iter_mut().find(|it| it.as_str().is_some_and(|it| it.starts_with(&prefix)))?;
        *argument = (prefix + &urls).into();
    }
    Some(to_yaml(&pod))
}

pub fn component(cluster: &Cluster, node: &Node, keys: &KeyStore) -> Result<Component, MissingKey> {
    let dir = secret_dir(ETCD);
    let file = |name: &str| format!("{dir}/{name}");
    let [clients, peers] = listeners(node);
    let command = flags(
        ETCD,
        &[
            ("name", &node.name),
            ("data-dir", ETCD_DATA_DIR),
            (clients.0, &clients.1),
            // The agent listens in the member's place while that restarts.
            ("socket-reuse-port", "true"),
            ("advertise-client-urls", &format!("https://{}:{ETCD_CLIENT_PORT}", node.name)),
            (peers.0, &peers.1),
            // Health for the kubelet, which has no client certificate, and metrics.
            ("listen-metrics-urls", &format!("http://127.0.0.1:{ETCD_HEALTH_PORT}")),
            // `kayak member` adds the cluster's members and its state.
            ("initial-advertise-peer-urls", &peer_url(&node.name)),
            ("initial-cluster-token", cluster.name()),
            ("trusted-ca-file", &file("ca.crt")),
            ("cert-file", &file("server.crt")),
            ("key-file", &file("server.key")),
            ("client-cert-auth", ""),
            ("peer-trusted-ca-file", &file("ca.crt")),
            ("peer-cert-file", &file("peer.crt")),
            ("peer-key-file", &file("peer.key")),
            ("peer-client-cert-auth", ""),
            ("tls-min-version", "TLS1.2"),
            ("cipher-suites", &STRONG_CIPHERS.join(",")),
            // For small disks. The API server compacts the database.
            ("snapshot-count", "10000"),
            ("max-wals", "2"),
            ("max-snapshots", "2"),
            ("quota-backend-bytes", "2147483648"),
            ("max-learners", &MAX_LEARNERS.to_string()),
            // Members compare their data while they run. A comparison before they serve (InitialCorruptCheck) delays
            // members that start together by up to 7 s each.
            ("feature-gates", "CompactHashCheck=true"),
        ],
    );
    // A restart repairs neither a lost quorum nor a full disk, so the probe ignores both.
    let probe = || Some(Probe::Http("/livez", ETCD_HEALTH_PORT, Some("127.0.0.1")));
    let mut secrets = keys.pair_files("server", &etcd_member_id(node, "server"))?;
    secrets.extend(keys.pair_files("peer", &etcd_member_id(node, "peer"))?);
    secrets.extend(keys.pair_files("health-client", "etcd-health-client")?);
    secrets.insert("ca.crt".into(), keys.ca_file(Authority::Etcd)?);
    Ok(Component {
        entry: Some(Entry::member(vec![
            format!("--name={}", node.name),
            format!("--ca={}", file("ca.crt")),
            format!("--cert={}", file("health-client.crt")),
            format!("--key={}", file("health-client.key")),
        ])),
        secrets,
        host_dirs: vec![
            HostDir { name: "data", path: ETCD_DATA_DIR, writable: true },
            HostDir { name: "members", path: ETCD_MEMBERS_DIR, writable: false },
        ],
        // By default the kubelet mounts a copy from the container's start.
        host_files: vec![HostFile { name: "hosts", path: "/etc/hosts" }],
        probes: Probes { startup: probe(), ready: None, live: probe() },
        cpu: 100,
        memory: 100,
        ..Component::new(ETCD, &cluster.images.etcd, Workload::StaticPod, command)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;
    use crate::render::promotion::member_manifest;

    #[test]
    fn moved_member_listens_at_the_new_address_and_keeps_its_other_settings() {
        let cluster = resolve("components: { etcd: { extraArgs: { max-wals: 3 } } }").unwrap();
        let node = &cluster.nodes[0];
        let moved = Node { address: "fd00::7".parse().unwrap(), ..node.clone() };
        let pod = |manifest: &str| Object::parse_all(manifest).unwrap()[0].value()["spec"].clone();
        let [before, rendered] = [node, &moved].map(|node| member_manifest(&cluster, node).unwrap());
        assert_eq!(pod(&at_address(&before, &moved).unwrap()), pod(&rendered));
        assert_eq!(at_address(&before, node), Some(before));
        assert_eq!(at_address("{", node), None);
    }
}
