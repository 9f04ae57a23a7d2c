//! Clusters that grew by tokens depend on none of their machines, nor on their addresses.

use std::thread;

use serde_json::Value;

use crate::cluster::{Cluster, FIRST, empty_directory};
use crate::netns::Netns;
use crate::status::wait_until_healthy;

const SETTINGS: &str = "  mode: host\n  interface: eth0\njoin: true\nprofile: home\n";

/// A network namespace on a LAN, with its own state directory and its own name for the cluster.
pub struct Host {
    pub cluster: Cluster,
    netns: Netns,
    node: &'static str,
}

impl Host {
    /// `index` is that of [`Cluster::new`].
    pub fn new(lan: &Netns, node: &'static str, address: &str, index: u8) -> Self {
        Self::on(lan.attach(node, address), node, index)
    }

    fn on(netns: Netns, node: &'static str, index: u8) -> Self {
        let name = format!("e2e-{index}-{node}");
        let cluster = Cluster::new(&name, index, SETTINGS).on(&netns).with_state(empty_directory(&name));
        Self { cluster, netns, node }
    }

    /// Joins with a token of `inviting`.
    fn join(&self, inviting: &Cluster) {
        let token = inviting.kayak(&["token", "create", "--controller", "--output=json"]);
        let token: Value = serde_json::from_str(&token).unwrap();
        let join = token["join"].as_str().unwrap().split(' ').skip(1).chain(["--name", self.node]);
        self.cluster.kayak(&join.collect::<Vec<_>>());
    }

    pub fn join_as_controller(&self, inviting: &Cluster) {
        self.join(inviting);
        inviting.wait_for(
            &["label", "--overwrite", "node", self.node, "node-role.kubernetes.io/control-plane="],
            |_| true,
        );
        self.cluster.wait_until_voter(self.node);
    }

    fn change_address(&self, address: &str) {
        self.netns.ip("address flush dev eth0");
        self.netns.ip(&format!("address add {address}/24 dev eth0"));
    }
}

/// `down` refuses to remove a controller that runs.
impl Drop for Host {
    fn drop(&mut self) {
        if !thread::panicking() && self.cluster.directory().exists() {
            self.cluster.kayak(&["stop"]);
        }
    }
}

pub fn lan() -> Netns {
    let lan = Netns::new();
    lan.ip("link add name lan up type bridge");
    lan
}

pub fn controllers_take_over_from_a_lost_first_machine() {
    let lan = lan();
    let [first, attic, cellar] = [(FIRST, 11), ("attic", 12), ("cellar", 13)]
        .map(|(node, number)| Host::new(&lan, node, &format!("192.0.2.{number}"), 42));
    first.cluster.up();
    attic.join_as_controller(&first.cluster);
    cellar.join_as_controller(&attic.cluster);
    attic.cluster.kubectl(&["create", "configmap", "kept"]);
    attic.cluster.expect(2, &["admin", "take-over", "--yes"], &["`controller-0`, which is alive"]);

    first.cluster.kayak(&["stop"]);
    let emptied = Host::on(first.netns.clone(), "barn", 42);
    emptied.cluster.expect(2, &["up", "--config", emptied.cluster.config()], &["cluster-alive", "take-over"]);
    cellar.cluster.wait_for(&["annotate", "--overwrite", "configmap", "kept", "without=first"], |_| true);
    let shed = Host::new(&lan, "shed", "192.0.2.14", 42);
    shed.join(&cellar.cluster);
    cellar.cluster.kayak(&["node", "remove", "shed", "--yes"]);
    drop(shed);

    attic.cluster.expect(2, &["node", "remove", FIRST, "--yes"], &["kayak admin take-over"]);
    let ready = "jsonpath={.status.conditions[?(@.type=='Ready')].status}";
    attic.cluster.wait_for(&["get", "node", FIRST, "-o", ready], |ready| ready == "Unknown");
    attic.cluster.expect(0, &["admin", "take-over", "--yes"], &["`controller-0` is removed"]);
    attic.cluster.assert_plan_is_empty();
    let config = attic.cluster.kayak(&["config", "show"]);
    let taint = "nodes: [{ name: cellar, labels: { disk: big }, taints: [{ key: quiet, effect: PreferNoSchedule }] }]";
    attic.cluster.write_config(&format!("{config}kubelet: {{ config: {{ maxPods: 60 }} }}\n{taint}\n"));
    attic.cluster.up();
    let tainted = attic.cluster.kubectl(&["get", "nodes", "-l", "disk=big", "-o", "jsonpath={..taints}"]);
    assert!(tainted.contains("quiet"), "{tainted}");
    let capacity = "jsonpath={.items[*].status.capacity.pods}";
    attic.cluster.wait_for(&["get", "nodes", "-o", capacity], |pods| pods == "60 60");
    cellar.cluster.expect(2, &["admin", "take-over", "--yes"], &["`attic`, which is alive"]);
    first.cluster.expect(2, &["resume"], &["managed on the machine of `attic`"]);
    first.cluster.kayak(&["down", "--yes"]);
    emptied.join_as_controller(&attic.cluster);
    wait_until_healthy(&attic.cluster);

    cellar.cluster.kayak(&["stop"]);
    cellar.cluster.expect(2, &["recover", "--lost", "attic,barn", "--yes"], &["`attic` is not lost"]);
    cellar.cluster.kayak(&["resume"]);
    for lost in [&attic, &emptied] {
        lost.cluster.kayak(&["stop"]);
    }
    cellar.cluster.expect(1, &["admin", "take-over", "--yes"], &["kayak recover --lost attic,barn"]);
    cellar.cluster.kayak(&["recover", "--lost", "attic,barn", "--yes"]);
    cellar.cluster.kubectl(&["get", "configmap", "kept"]);
    wait_until_healthy(&cellar.cluster);
    cellar.cluster.assert_plan_is_empty();
}

/// Neither of two controllers has an API without the other.
pub fn controllers_that_joined_move_to_other_addresses() {
    let lan = lan();
    let [first, attic] =
        [(FIRST, "192.0.2.11"), ("attic", "192.0.2.12")].map(|(node, at)| Host::new(&lan, node, at, 43));
    first.cluster.up();
    attic.join_as_controller(&first.cluster);
    let assert_moved = |addresses: &str| {
        let path = "jsonpath={.items[*].status.addresses[?(@.type=='InternalIP')].address}";
        first.cluster.wait_for(&["get", "nodes", "-o", path], |found| found == addresses);
        // Needs the kubelet's certificate for the new address.
        first.cluster.wait_for(&["-n", "kube-system", "logs", "etcd-attic", "--tail=1"], |_| true);
        wait_until_healthy(&first.cluster);
        first.cluster.assert_plan_is_empty();
    };

    attic.cluster.kayak(&["stop"]);
    attic.change_address("192.0.2.22");
    attic.cluster.kayak(&["resume"]);
    assert_moved("192.0.2.22 192.0.2.11");

    for (host, address) in [(&first, "198.51.100.11"), (&attic, "198.51.100.12")] {
        host.cluster.kayak(&["stop"]);
        host.change_address(address);
    }
    thread::scope(|scope| {
        scope.spawn(|| first.cluster.kayak(&["resume"]));
        attic.cluster.kayak(&["resume", "--peer", "controller-0=198.51.100.11"]);
    });
    assert_moved("198.51.100.12 198.51.100.11");
}
