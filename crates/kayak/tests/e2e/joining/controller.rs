//! The label makes a controller of the node that joined, and a worker again.

use std::path::Path;

use kayak_core::node::Status;
use rustix::process::Signal;

use super::{ADDRESSES, GUEST, Machines, VIP};
use crate::access::patch_node_status;
use crate::backup::Vault;
use crate::cluster::{FIRST, eventually, expect, show, succeed};
use crate::processes::AGENT;
use crate::settings::with_etcd_flag;

/// As configured by `controllerLabel`.
const LABEL: &str = "master=true";

impl Machines {
    /// Controllers receive the cluster's keys, so the API refuses the label for nodes that did not join with
    /// `--controller`.
    pub(super) fn assert_node_without_permission_cannot_be_labelled(&self) {
        let record =
            self.cluster.kube_system(&["get", "configmap", "kayak-joined", "-o", "jsonpath={.data.attic}"]);
        let write = |record: &str| {
            let patch = serde_json::json!({ "data": { GUEST: record } }).to_string();
            self.cluster.kube_system(&["patch", "configmap", "kayak-joined", "-p", &patch]);
        };
        let label = |accepted: bool| {
            eventually("the API to know the permission", || {
                let output = self.cluster.try_kubectl(&["label", "--dry-run=server", "node", GUEST, LABEL]);
                let text = show(&output);
                let is_refused = text.contains("it did not join with `--controller`");
                if output.status.success() == accepted && is_refused != accepted { Ok(()) } else { Err(text) }
            });
        };
        write(&record.replace("\"mayControl\":true", "\"mayControl\":false"));
        label(false);
        write(&record);
        label(true);
    }

    /// Kubernetes lets a kubelet write most labels of its node, also through the node's status.
    pub(super) fn assert_node_cannot_label_itself(&self) {
        let kubelet = self.kubelet_credentials();
        let kubectl = |arguments: &[&str]| {
            let mut kubectl = self.kubectl_with_certificate(&kubelet);
            kubectl.args(arguments);
            kubectl
        };
        succeed(&mut kubectl(&["label", "--dry-run=server", "node", GUEST, "colour=blue"]));
        let refusal = "a node may not change the label";
        expect(1, &mut kubectl(&["label", "node", GUEST, LABEL]), &[refusal]);
        let admin = |extension: &str| self.cluster.assets().join("tls/admin").with_extension(extension);
        let patch = |certificate: &Path, key: &Path| {
            let mut client = self.second.command("openssl");
            client.args(["s_client", "-quiet", "-connect", &format!("{}:6443", ADDRESSES[0])]);
            client.arg("-cert").arg(certificate).arg("-key").arg(key);
            patch_node_status(client, GUEST, "", r#"{"metadata":{"labels":{"master":"true"}}}"#)
        };
        for response in [patch(&kubelet, &kubelet), patch(&admin("crt"), &admin("key"))] {
            assert!(response.contains(refusal), "{response}");
        }
    }

    pub(super) fn promote(&self) {
        self.cluster.kubectl(&["label", "node", GUEST, LABEL]);
        self.wait_for_both_controllers();
        let mut kubectl = self.second.command(self.cluster.kubectl_program().to_str().unwrap());
        kubectl.arg("--kubeconfig").arg(self.cluster.assets().join("auth/kubeconfig"));
        kubectl.args([&format!("--server=https://{}:6443", ADDRESSES[1]), "--tls-server-name=kubernetes"]);
        let nodes = ["node/controller-0", "node/attic"];
        expect(0, kubectl.args(["get", "nodes", "-o", "name"]), &nodes);
        for name in ["kube-controller-manager", "kube-scheduler"] {
            let replicas = "jsonpath={.spec.replicas} {.status.availableReplicas}";
            let get = ["-n", "kube-system", "get", "deployment", name, "-o", replicas];
            self.cluster.wait_for(&get, |replicas| replicas == "2 2");
        }
        let digests = "cd /etc/kubernetes/static && sha256sum pki/* kube-*/*";
        let [first, second] = [self.cluster.script(FIRST, digests), self.guest.script(GUEST, digests)];
        assert!(
            first.contains("pki/etcd-ca.key") && first == second,
            "all controllers have all keys: {first}{second}"
        );
        self.wait_until_nothing_is_to_do();
        let down = show(&self.guest.command(&["down", "--yes"]).output().unwrap());
        assert!(down.contains("is a controller of its cluster"), "{down}");
    }

    /// An agent that ends releases the virtual address, and the other controller takes it.
    pub(super) fn assert_virtual_address_moves(&self) {
        let has_address = |status: &Status| status.vip.is_some_and(|vip| vip.to_string() == VIP);
        self.wait_for_agents(|first, second| match (has_address(first), has_address(second)) {
            (true, false) => Ok(()),
            both => Err(format!("{both:?}")),
        });
        self.cluster.signal(FIRST, AGENT, Signal::TERM);
        eventually("the virtual address on the other machine", || {
            let second = self.guest.agent_status(GUEST);
            if has_address(&second) { Ok(()) } else { Err(format!("{:?}", second.troubles)) }
        });
        let server = format!("--server=https://{VIP}:6443");
        self.cluster.wait_for(&[&server, "get", "--raw", "/readyz"], |_| true);
        self.wait_for_both_controllers();
    }

    pub(super) fn demote(&self) {
        self.cluster.kubectl(&["label", "node", GUEST, "master-"]);
        self.wait_for_agents(|first, second| {
            let remote = first.frontends.get("kube-apiserver").into_iter().flatten();
            let remote = remote.filter(|instance| instance.node.is_some()).count();
            match (&voters(first)[..], remote, &second.etcd) {
                ([FIRST], 0, None) => Ok(()),
                (voters, remote, _) => Err(format!("{voters:?}, {remote} remote; {:?}", second.troubles)),
            }
        });
        eventually("the removal of a controller's files", || {
            let files = "ls -d /etc/kubernetes/static/etcd /etc/kubernetes/static/pki \
                         /etc/kubernetes/static/kube-apiserver /etc/kubernetes/kayak/controller/agent.pem \
                         /var/lib/etcd/member /var/lib/kayak/checkpoints/kube-apiserver 2>/dev/null; true";
            let found = self.guest.script(GUEST, files);
            if found.is_empty() { Ok(()) } else { Err(found) }
        });
        let pods = ["-n", "kube-system", "get", "pods", "--field-selector=spec.nodeName=attic", "-o", "name"];
        self.cluster
            .wait_for(&pods, |pods| !pods.contains("kube-controller") && !pods.contains("kube-apiserver"));
        let replicas = "jsonpath={.spec.replicas}";
        let replicas = ["-n", "kube-system", "get", "deployment", "kube-scheduler", "-o", replicas];
        self.cluster.wait_for(&replicas, |replicas| replicas == "1");
        self.wait_until_nothing_is_to_do();
    }

    /// The second machine's agent takes over what changes on the first one, flags of its etcd member included.
    pub(super) fn pass_settings_on(&self) {
        let config = self.cluster.read_config();
        let changed = with_etcd_flag(&config, "max-wals: 3") + "kubelet: { config: { maxPods: 60 } }\n";
        self.cluster.write_config(&changed);
        self.cluster.up();
        let capacity = ["get", "node", GUEST, "-o", "jsonpath={.status.capacity.pods}"];
        self.cluster.wait_for(&capacity, |pods| pods == "60");
        let (mirror, etcd) = (format!("pod/etcd-{GUEST}"), "jsonpath={.spec.containers[0].args}");
        self.cluster
            .wait_for(&["-n", "kube-system", "get", &mirror, "-o", etcd], |it| it.contains("max-wals=3"));
        // Copies the node's new files into the assets of its machine.
        self.guest.kayak(&["resume"]);
        self.wait_for_both_controllers();
    }

    /// The second machine leaves etcd for it, and returns.
    pub(super) fn restore_backup(&self) {
        let vault = Vault::new("joined-backups");
        self.cluster.kayak(&["backup", &vault.directory, "--recipient", &vault.public_key]);
        self.cluster.kubectl(&["create", "configmap", "later"]);
        self.cluster.expect(0, &vault.restore(&["--yes"]), &["`attic` leaves etcd"]);
        self.wait_for_both_controllers();
        self.cluster.expect(1, &["kubectl", "get", "configmap", "later"], &["NotFound"]);
    }

    /// Both vote in etcd, and each knows both API servers.
    pub(super) fn wait_for_both_controllers(&self) {
        self.wait_for_agents(|first, second| {
            let voters = voters(first);
            if voters != [GUEST, FIRST] {
                return Err(format!("etcd has {voters:?}; {:?}", second.troubles));
            }
            for (status, other) in [(first, GUEST), (second, FIRST)] {
                let instances = status.frontends.get("kube-apiserver").into_iter().flatten();
                let ready = instances.filter(|instance| instance.ready);
                let nodes: Vec<_> = ready.map(|instance| instance.node.as_deref()).collect();
                // Local instances have no node.
                if !nodes.contains(&None) || !nodes.contains(&Some(other)) {
                    return Err(format!("{nodes:?} are ready; {:?}", status.troubles));
                }
            }
            Ok(())
        });
    }

    /// Waits until `check` succeeds with the status of both agents.
    fn wait_for_agents(&self, check: impl Fn(&Status, &Status) -> Result<(), String>) {
        eventually("both agents", || {
            check(&self.cluster.agent_status(FIRST), &self.guest.agent_status(GUEST))
        });
    }
}

/// The voting members of etcd that a node knows, sorted.
fn voters(status: &Status) -> Vec<&str> {
    let members = status.etcd.iter().flat_map(|own| &own.members).filter(|member| !member.learner);
    let mut names: Vec<_> = members.map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    names
}
