//! Another machine joins the cluster. Each machine is a network namespace with its own state directory, and a link
//! connects them.

mod controller;
mod refusals;
mod removal;
mod tokens;

use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::access::FOREIGN_ENDPOINT;
use crate::cluster::{Cluster, FIRST, empty_directory, eventually, expect, guest_state, show, succeed};
use crate::netns::Netns;
use crate::processes::KUBELET;
use crate::upgrade::{assert_agent_is, give_older_kubelet, rebuilt_kayak};
use crate::web;

/// The addresses of the first and of the second machine.
const ADDRESSES: [&str; 2] = ["10.253.62.1", "10.253.62.2"];
const VIP: &str = "10.253.62.250";
const SETTINGS: &str = "  mode: host\n  interface: e2e-lan\njoin: true\ncontrollerLabel: master=true\n\
                        api: { vip: 10.253.62.250 }\n";
/// The node of the second machine.
const GUEST: &str = "attic";

pub fn machine_joins_becomes_controller_and_is_removed() {
    let machines = Machines::new();
    machines.cluster.up();
    machines.assert_invalid_joins_are_refused();
    let routes = machines.second.ip("route");
    let token = machines.token(&["--controller"]);
    machines.assert_token_grants_only_a_node_certificate(&token);
    let settings = machines.settings_of_the_guest();
    let flags = ["--label", "disk=big", "--taint", "quiet=night:NoSchedule", "--config", &settings];
    machines.join_with_another_kayak_and_get_the_clusters(&token, &flags);
    machines.assert_guest_has_its_own_settings();
    machines.assert_taken_names_are_refused(&token);
    machines.assert_guest_cannot_take_packets_of_other_nodes();
    machines.assert_pods_reach_each_other();
    machines.assert_first_machine_ignores_the_guest();
    machines.assert_node_without_permission_cannot_be_labelled();
    machines.assert_node_cannot_label_itself();
    machines.promote();
    machines.assert_virtual_address_moves();
    machines.remove_controller(&token);
    assert_eq!(machines.second.ip("route"), routes);
    assert!(!machines.guest.directory().exists());
}

/// The cluster had its own bridge before, and the second machine restarts, is demoted and dies.
pub fn joined_controller_restarts_is_demoted_and_removed_when_dead() {
    let machines = Machines::new();
    machines.move_from_bridge_to_host_network();
    let token = machines.token(&["--controller"]);
    let other = machines.join_with_another_kayak_and_get_the_clusters(&token, &[]);
    machines.promote();
    // Without the second controller etcd has no majority, so the node starts without an API.
    machines.guest.kayak(&["stop"]);
    succeed(&mut machines.guest.command_of(&other, &["resume"]));
    assert_agent_is(&machines.guest, GUEST, env!("CARGO_BIN_EXE_kayak"));
    machines.wait_for_both_controllers();
    machines.wait_until_ready("True");
    machines.wait_until_nothing_is_to_do();
    machines.pass_settings_on();
    machines.restore_backup();
    machines.demote();
    machines.assert_drained();
    machines.replace_all_keys();
    machines.guest.kayak(&["stop"]);
    machines.wait_until_ready("Unknown");
    let start = Instant::now();
    machines.cluster.up();
    assert!(start.elapsed() < Duration::from_mins(1), "`up` does not wait for the other machine");
    machines.join_again_with_an_expired_certificate_and_another_address();
    machines.remove_dead_node();
    machines.move_to_another_address();
}

/// Both controllers are members of etcd, so the first one has no majority without the second.
pub fn cluster_continues_without_a_lost_controller_that_had_joined() {
    let machines = Machines::new();
    machines.cluster.up();
    machines.guest.kayak(&Machines::join(&machines.token(&["--controller"]), &[]));
    machines.wait_until_ready("True");
    machines.promote();
    machines.guest.kayak(&["stop"]);
    machines.lose_controller();
}

struct Machines {
    guest: Cluster,
    cluster: Cluster,
    first: Netns,
    second: Netns,
    /// All scenarios use the same names.
    _turn: MutexGuard<'static, ()>,
}

impl Machines {
    fn new() -> Self {
        static TURN: Mutex<()> = Mutex::new(());
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let (first, second) = (Netns::new(), Netns::new());
        let addresses = [["10.253.62.1/24", "10.253.62.2/24"], ["fd00:52:9::1/64", "fd00:52:9::2/64"]];
        first.link("e2e-lan", &second, &addresses);
        let cluster = Cluster::dual_stack("e2e-join", 52, false, SETTINGS).on(&first);
        let guest = Cluster::new("e2e-guest", 53, "").on(&second).with_state(guest_state());
        Self { guest, cluster, first, second, _turn: turn }
    }

    /// Returns the path of the second machine's kayak.
    fn join_with_another_kayak_and_get_the_clusters(&self, token: &Value, flags: &[&str]) -> String {
        let other = rebuilt_kayak();
        succeed(&mut self.guest.command_of(&other, &Self::join(token, flags)));
        self.wait_until_ready("True");
        let digest = "jsonpath={.metadata.annotations.kayak/agent}";
        self.cluster.wait_for(&["get", "node", GUEST, "-o", digest], |digest| !digest.is_empty());
        let kubelet = self.guest.process(GUEST, KUBELET);
        give_older_kubelet(&self.guest, GUEST);
        self.cluster.up();
        assert_ne!(self.guest.process(GUEST, KUBELET), kubelet);
        assert_agent_is(&self.guest, GUEST, env!("CARGO_BIN_EXE_kayak"));
        other
    }

    fn move_from_bridge_to_host_network(&self) {
        let config = self.cluster.read_config();
        self.cluster.write_config(&config.replace(SETTINGS, ""));
        self.cluster.up();
        self.cluster.kubectl(&["create", "configmap", "kept"]);
        let refused = self.cluster.command(&["token", "create"]).output().unwrap();
        assert!(show(&refused).contains("join: true"), "{}", show(&refused));
        self.cluster.write_config(&config);
        self.cluster.up();
        self.cluster.kubectl(&["get", "configmap", "kept"]);
        let addresses = "jsonpath={.status.addresses[?(@.type=='InternalIP')].address}";
        let addresses = self.cluster.kubectl(&["get", "node", FIRST, "-o", addresses]);
        assert_eq!(addresses, "10.253.62.1 fd00:52:9::1");
    }

    /// The second machine follows without a command there.
    fn replace_all_keys(&self) {
        for step in 1..=3 {
            let done = format!("step {step} of 3");
            eventually(&done, || {
                let output = show(&self.cluster.command(&["certs", "rotate-ca", "--now"]).output().unwrap());
                if output.contains(&done) { Ok(()) } else { Err(output) }
            });
        }
        self.wait_until_ready("True");
        let pod =
            ["get", "pods", "-l", "app.kubernetes.io/name=kube-proxy", "-o", "name", "--field-selector"];
        let pod = self.cluster.kube_system(&[&pod[..], &[&format!("spec.nodeName={GUEST}")]].concat());
        self.cluster.wait_for(&["-n", "kube-system", "logs", pod.trim()], |_| true);
        self.guest.kayak(&["resume"]);
    }

    fn join_again_with_an_expired_certificate_and_another_address(&self) {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let expired = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        let disk = self.guest.directory().join("nodes").join(GUEST).join("var");
        std::fs::write(disk.join("lib/kubelet/pki/kubelet-client-current.pem"), expired).unwrap();
        std::fs::write(disk.join("mine"), "").unwrap();
        let words =
            ["its certificate has expired", "join 10.253.62.1:6443", "kayak token create --controller"];
        self.guest.expect(1, &["resume"], &words);
        self.second.ip("address del 10.253.62.2/24 dev e2e-lan");
        self.second.ip("address add 10.253.62.4/24 dev e2e-lan");
        self.guest.expect(1, &["resume"], &["another address than when it joined"]);
        let token = self.token(&["--controller"]);
        // The node ran a moment ago, so its name is taken until its lease ends.
        eventually("the node's name", || {
            let output = self.guest.command(&Self::join(&token, &[])).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(show(&output)) }
        });
        self.wait_until_ready("True");
        self.cluster.wait_for(&["get", "node", GUEST, "-o", "wide"], |node| node.contains("10.253.62.4"));
        assert!(disk.join("mine").exists(), "the node keeps its data");
        self.guest.kayak(&["stop"]);
        self.wait_until_ready("Unknown");
    }

    fn move_to_another_address(&self) {
        self.cluster.kayak(&["stop"]);
        self.first.ip("address del 10.253.62.1/24 dev e2e-lan");
        self.first.ip("address add 10.253.62.3/24 dev e2e-lan");
        self.cluster.kayak(&["resume"]);
        let address = "jsonpath={.status.addresses[?(@.type=='InternalIP')].address}";
        self.cluster.wait_for(&["get", "node", FIRST, "-o", address], |all| all.starts_with("10.253.62.3 "));
        self.cluster.assert_plan_is_empty();
    }

    fn token(&self, flags: &[&str]) -> Value {
        let token = self.cluster.kayak(&[&["token", "create", "--output", "json"], flags].concat());
        serde_json::from_str(&token).unwrap()
    }

    /// The arguments of the join command that `token create` prints, with further flags.
    fn join<'a>(token: &'a Value, flags: &[&'a str]) -> Vec<&'a str> {
        let command = token["join"].as_str().unwrap();
        command.split(' ').skip(1).chain(["--name", GUEST]).chain(flags.iter().copied()).collect()
    }

    /// What the cluster stores about machines that joined or tried to.
    fn records(&self) -> String {
        self.cluster.kube_system(&["get", "configmap", "kayak-joined", "-o", "jsonpath={.data}"])
            + &self.cluster.kubectl(&["get", "csr", "-o", "jsonpath={.items[*].spec.username}"])
    }

    /// Writes settings that only the second machine's node has, and returns their path.
    fn settings_of_the_guest(&self) -> String {
        let directory = empty_directory("attic");
        let at = directory.display();
        let settings = format!(
            "registries: [{{ name: 'registry.e2e.invalid:5000', username: otto, passwordFile: {at}/password }}]\n\
             nodes: [{{ name: controller-0, mounts: [{{ host: {at}, node: /srv/own }}], devices: [/dev/fuse] }}]\n"
        );
        let [path, invalid] = ["own", "invalid"].map(|name| format!("{at}/{name}.yaml"));
        std::fs::write(directory.join("password"), "of-the-attic\n").unwrap();
        std::fs::write(&path, &settings).unwrap();
        std::fs::write(&invalid, format!("{settings}workers: 1\n")).unwrap();
        let join = self.token(&[]);
        self.assert_refused(
            &Self::join(&join, &["--config", &invalid]),
            &["only the cluster's configuration may have"],
        );
        path
    }

    fn assert_guest_has_its_own_settings(&self) {
        let password = self.guest.script(GUEST, "cat /srv/own/password; test -c /dev/fuse");
        assert_eq!(password.trim(), "of-the-attic");
        let logins = self.guest.shell(GUEST, &["cat", "/var/lib/kubelet/config.json"]);
        assert!(logins.contains("registry.e2e.invalid:5000"));
        let path = "jsonpath={.metadata.labels.disk} {.spec.taints}";
        let node = self.cluster.kubectl(&["get", "node", GUEST, "-o", path]);
        assert!(node.starts_with("big ") && node.contains("night"), "{node}");
    }

    /// kubectl on the second machine, without credentials.
    fn kubectl_on_second_machine(&self) -> Command {
        let mut kubectl = self.second.command(self.cluster.kubectl_program().to_str().unwrap());
        kubectl.env("KUBECONFIG", "/dev/null").arg(format!("--server=https://{}:6443", ADDRESSES[0]));
        kubectl.arg("--certificate-authority").arg(self.cluster.assets().join("tls/ca.crt"));
        kubectl
    }

    fn assert_taken_names_are_refused(&self, token: &Value) {
        let again = self.guest.command(&Self::join(token, &[])).output().unwrap();
        assert!(show(&again).contains("has a cluster `e2e-guest` already"), "{}", show(&again));
        // Until the kubelet has a lease, the name is refused for another reason.
        self.cluster.wait_for(&["-n", "kube-node-lease", "get", "lease", GUEST], |_| true);
        let third = Cluster::new("e2e-third", 54, "").on(&self.second).with_state(guest_state());
        third.expect(2, &Self::join(token, &[]), &["the node name `attic` is taken"]);
        self.guest.expect(2, &["up"], &["another machine's"]);
    }

    fn wait_until_ready(&self, status: &str) {
        let path = "jsonpath={.status.conditions[?(@.type=='Ready')].status}";
        self.cluster.wait_for(&["get", "node", GUEST, "-o", path], |ready| ready == status);
    }

    /// With the first node's MAC address in its annotations, the second machine would receive the packets for the first
    /// node's pods.
    fn assert_guest_cannot_take_packets_of_other_nodes(&self) {
        let first = self.cluster.get(&["node", FIRST]);
        let kubelet = self.kubelet_credentials();
        for name in ["backend-data", "backend-v6-data", "public-ip", "public-ipv6"] {
            let name = format!("flannel.alpha.coreos.com/{name}");
            let value = first["metadata"]["annotations"][&name].as_str().unwrap();
            let mut annotate = self.kubectl_with_certificate(&kubelet);
            annotate.args(["annotate", "--overwrite", "node", GUEST, &format!("{name}={value}")]);
            expect(1, &mut annotate, &[FOREIGN_ENDPOINT]);
        }
    }

    /// By addresses of both families, by name, and by the NodePort of both nodes. The second machine pulls the image from the
    /// first one.
    fn assert_pods_reach_each_other(&self) {
        let nodes = [FIRST, GUEST];
        web::start_on_nodes(&self.cluster, &nodes);
        web::assert_all_found_by_name(&self.cluster, &nodes);
        for (from, to) in [(FIRST, GUEST), (GUEST, FIRST)] {
            let path = "jsonpath={.status.podIPs[*].ip}";
            let addresses = self.cluster.kubectl(&["get", "pod", &format!("web-{to}"), "-o", path]);
            for address in addresses.split(' ') {
                let address = std::net::SocketAddr::new(address.parse().unwrap(), 8080).to_string();
                web::fetch_in_pod(&self.cluster, &format!("web-{from}"), &address).unwrap();
            }
        }
        for node in ADDRESSES {
            let address = format!("{node}:{}", web::NODE_PORT);
            eventually("the NodePort", || self.first.run(|| web::fetch(&address)));
        }
    }

    fn assert_first_machine_ignores_the_guest(&self) {
        let plan = self.cluster.kayak(&["plan", "--output", "json"]);
        assert!(!plan.contains(GUEST), "{plan}");
        let init = self.guest.init_process(GUEST);
        self.cluster.up();
        assert_eq!(self.guest.init_process(GUEST), init);
        self.cluster.expect(0, &["status"], &[GUEST]);
        self.guest.expect(0, &["status"], &[FIRST]);
        self.wait_until_nothing_is_to_do();
    }

    fn wait_until_nothing_is_to_do(&self) {
        eventually("an empty plan", || {
            let plan = self.cluster.kayak(&["plan", "--output", "json"]);
            let plan: Value = serde_json::from_str(&plan).unwrap();
            if plan["plan"]["phases"] == Value::Array(Vec::new()) { Ok(()) } else { Err(plan.to_string()) }
        });
        let resumed = self.guest.expect(0, &["resume"], &[]);
        assert!(!resumed.contains('✓'), "{resumed}");
    }
}
