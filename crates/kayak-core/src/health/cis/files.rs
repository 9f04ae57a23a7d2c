//! Checks of files: permissions and owners (sections 1.1 and 4.1).

use std::path::Path;

use super::facts::{ClusterFacts, FileFact};
use super::{Check, Outcome, Test, Verdict, check};
use crate::base::paths::{CNI_CONFIG_DIR, ETCD_DATA_DIR, MANIFEST_DIR, NODE_CONFIG};

#[derive(Clone, Copy)]
pub(super) enum Files {
    /// The file at this path.
    At(&'static str),
    /// The files in a directory whose names contain a text.
    In(&'static str, &'static str),
    /// The file that a flag of a program names.
    Flag(&'static str, &'static str),
    /// The file that a field in a program's configuration file names.
    Setting(&'static str, &'static str),
    /// The administrator's kubeconfig files on this machine.
    Administrator,
    /// Certificates and keys.
    Pki,
    Certificates,
    Keys,
}

impl Files {
    /// Checks every file. Reports the first one that fails.
    pub(super) fn check(
        self,
        facts: &ClusterFacts,
        holds: impl Fn(&FileFact) -> bool,
        show: impl Fn(&FileFact) -> String,
    ) -> Outcome {
        let files = self.find(facts);
        if let Some(wrong) = files.iter().find(|file| !holds(file)) {
            return Outcome::new(Verdict::Fail, format!("{} of {}", show(wrong), wrong.path));
        }
        match files.first() {
            Some(first) => Outcome::new(Verdict::Pass, format!("{} of {}", show(first), first.path)),
            None => Outcome::new(Verdict::NotApplicable, "there is no such file"),
        }
    }

    fn find(self, facts: &ClusterFacts) -> Vec<&FileFact> {
        let on_nodes = || facts.nodes.iter().flat_map(|node| &node.files);
        let of_processes =
            || facts.nodes.iter().flat_map(|node| &node.processes).flat_map(|process| &process.files);
        let with = |endings: &'static [&'static str]| {
            let has = move |file: &&FileFact| {
                let ending = Path::new(&file.path).extension().and_then(|ending| ending.to_str());
                ending.is_some_and(|ending| endings.contains(&ending))
            };
            on_nodes().chain(of_processes()).filter(has).collect()
        };
        match self {
            Self::At(path) => on_nodes().filter(|file| file.path == path).collect(),
            Self::In(directory, name) => {
                let is_in = |file: &&FileFact| {
                    let rest = file.path.strip_prefix(directory);
                    rest.is_some_and(|rest| rest.starts_with('/') && rest.contains(name))
                };
                on_nodes().filter(is_in).collect()
            }
            Self::Flag(program, flag) => {
                facts.processes(program).filter_map(|(_, process)| process.file(flag)).collect()
            }
            Self::Setting(program, field) => {
                let named = facts.processes(program).filter_map(|(_, process)| {
                    let path = process.setting("", field)?;
                    process.files.iter().find(|file| file.path == path)
                });
                named.collect()
            }
            Self::Administrator => facts.admin_files.iter().collect(),
            Self::Pki => with(&["crt", "key", "pem"]),
            Self::Certificates => with(&["crt"]),
            Self::Keys => with(&["key", "pem"]),
        }
    }
}

const fn mode(id: &'static str, title: &'static str, files: Files, allowed: u32) -> Check {
    check(id, title, Test::Mode(files, allowed))
}

const fn owner(id: &'static str, title: &'static str, files: Files) -> Check {
    check(id, title, Test::Owner(files, "root:root"))
}

const API_SERVER: Files = Files::In(MANIFEST_DIR, "kube-apiserver");
const CONTROLLER_MANAGER: Files = Files::In(MANIFEST_DIR, "kube-controller-manager");
const SCHEDULER: Files = Files::In(MANIFEST_DIR, "kube-scheduler");
const ETCD: Files = Files::In(MANIFEST_DIR, "etcd");
const CNI: Files = Files::In(CNI_CONFIG_DIR, "");
const SCHEDULER_KUBECONFIG: Files = Files::Flag("kube-scheduler", "kubeconfig");
const MANAGER_KUBECONFIG: Files = Files::Flag("kube-controller-manager", "kubeconfig");
const PROXY_KUBECONFIG: Files = Files::Setting("kube-proxy", "/clientConnection/kubeconfig");
const KUBELET_KUBECONFIG: Files = Files::Flag("kubelet", "kubeconfig");
const KUBELET_CA: Files = Files::Setting("kubelet", "/authentication/x509/clientCAFile");
const KUBELET_CONFIG: Files = Files::Flag("kubelet", "config");

pub(super) const CONTROL_PLANE: &[Check] = &[
    mode("1.1.1", "manifest of the API server: permissions", API_SERVER, 0o600),
    owner("1.1.2", "manifest of the API server: owner", API_SERVER),
    mode("1.1.3", "manifest of the controller manager: permissions", CONTROLLER_MANAGER, 0o600),
    owner("1.1.4", "manifest of the controller manager: owner", CONTROLLER_MANAGER),
    mode("1.1.5", "manifest of the scheduler: permissions", SCHEDULER, 0o600),
    owner("1.1.6", "manifest of the scheduler: owner", SCHEDULER),
    mode("1.1.7", "manifest of etcd: permissions", ETCD, 0o600),
    owner("1.1.8", "manifest of etcd: owner", ETCD),
    mode("1.1.9", "CNI configuration: permissions", CNI, 0o600),
    owner("1.1.10", "CNI configuration: owner", CNI),
    mode("1.1.11", "data directory of etcd: permissions", Files::At(ETCD_DATA_DIR), 0o700),
    check("1.1.12", "data directory of etcd: owner", Test::Owner(Files::At(ETCD_DATA_DIR), "etcd:etcd")),
    mode("1.1.13", "kubeconfig of the administrator: permissions", Files::Administrator, 0o600),
    owner("1.1.14", "kubeconfig of the administrator: owner", Files::Administrator),
    mode("1.1.15", "kubeconfig of the scheduler: permissions", SCHEDULER_KUBECONFIG, 0o600),
    owner("1.1.16", "kubeconfig of the scheduler: owner", SCHEDULER_KUBECONFIG),
    mode("1.1.17", "kubeconfig of the controller manager: permissions", MANAGER_KUBECONFIG, 0o600),
    owner("1.1.18", "kubeconfig of the controller manager: owner", MANAGER_KUBECONFIG),
    owner("1.1.19", "certificates and keys: owner", Files::Pki),
    mode("1.1.20", "certificates: permissions", Files::Certificates, 0o644),
    mode("1.1.21", "private keys: permissions", Files::Keys, 0o600),
];

pub(super) const WORKER: &[Check] = &[
    mode("4.1.1", "service file of the kubelet: permissions", Files::At(NODE_CONFIG), 0o600),
    owner("4.1.2", "service file of the kubelet: owner", Files::At(NODE_CONFIG)),
    mode("4.1.3", "kubeconfig of kube-proxy: permissions", PROXY_KUBECONFIG, 0o600),
    owner("4.1.4", "kubeconfig of kube-proxy: owner", PROXY_KUBECONFIG),
    mode("4.1.5", "kubeconfig of the kubelet: permissions", KUBELET_KUBECONFIG, 0o600),
    owner("4.1.6", "kubeconfig of the kubelet: owner", KUBELET_KUBECONFIG),
    mode("4.1.7", "client CA of the kubelet: permissions", KUBELET_CA, 0o644),
    owner("4.1.8", "client CA of the kubelet: owner", KUBELET_CA),
    mode("4.1.9", "configuration of the kubelet: permissions", KUBELET_CONFIG, 0o600),
    owner("4.1.10", "configuration of the kubelet: owner", KUBELET_CONFIG),
];
