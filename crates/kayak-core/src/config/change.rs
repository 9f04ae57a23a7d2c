//! What a changed setting does to a running cluster.

use std::fmt::Write as _;

use serde_json::Value;

use super::Config;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Objects change, and programs restart with new flags or files. Nodes stay up.
    Rollout,
    /// The nodes restart, one after another.
    Restart,
    /// The node restarts with another address. Refused if other nodes run or may have joined: they would lose it.
    Move,
    /// `up` creates another cluster, and this one stays as it is.
    NewCluster,
    /// The change is refused, for this reason.
    Refused(&'static str),
}

const ADDRESSES: &str = "pods and Services have addresses of this range";
const VOLUMES: &str = "kayak cannot check that the volumes on `machines` were moved";
const JOINED: &str =
    "machines that joined would not find this one; only a cluster with `join: false` can move";
const LABEL: &str = "a worker with `mayControl` could give itself the new label before the API guards it";
const RUNNING: &str = "several nodes can only move together; run `kayak stop` first, which keeps all data";

/// Every setting. A group stands for all settings in it; [`settings`](super::settings) lists groups of one type once.
pub const EFFECTS: &[(&str, Effect)] = &[
    ("name", Effect::NewCluster),
    ("kubernetes", Effect::Rollout),
    ("profile", Effect::Rollout),
    ("controllers", Effect::Rollout),
    ("workers", Effect::Rollout),
    ("controllersRunPods", Effect::Rollout),
    ("driver", Effect::Refused("the nodes' data would stay behind; restore a backup instead")),
    ("machines[]", Effect::Rollout),
    ("join", Effect::Rollout),
    ("controllerLabel", Effect::Rollout),
    ("podSecurity", Effect::Rollout),
    ("network.mode", Effect::Move),
    ("network.interface", Effect::Move),
    ("network.egress", Effect::Rollout),
    ("network.nodes", Effect::Move),
    ("network.pods", Effect::Refused(ADDRESSES)),
    ("network.services", Effect::Refused(ADDRESSES)),
    ("network.provider", Effect::Rollout),
    ("network.backend", Effect::Rollout),
    ("network.policies", Effect::Rollout),
    ("network.domain", Effect::Refused("running pods and their tokens contain the domain")),
    ("network.nameservers", Effect::Rollout),
    ("network.proxy", Effect::Rollout),
    ("api.name", Effect::Rollout),
    ("api.vip", Effect::Rollout),
    ("api.extraNames", Effect::Rollout),
    ("api.extraAddresses", Effect::Rollout),
    ("network.tunnelPort", Effect::Rollout),
    ("network.firewall", Effect::Rollout),
    ("network.publish", Effect::Restart),
    ("network.loadBalancer.enabled", Effect::Rollout),
    ("network.loadBalancer.addresses", Effect::Rollout),
    ("api.oidc", Effect::Rollout),
    ("api.authentication.jwt", Effect::Rollout),
    ("storage.enabled", Effect::Rollout),
    ("storage.path", Effect::Restart),
    ("metrics.server", Effect::Rollout),
    ("metrics.prometheusNamespace", Effect::Rollout),
    ("ingress.enabled", Effect::Rollout),
    ("pki.etcdCa", Effect::Refused("all certificates depend on the CAs")),
    ("pki.trustMachine", Effect::Restart),
    ("backup.directory", Effect::Restart),
    ("backup.s3", Effect::Rollout),
    ("backup.s3CredentialsFile", Effect::Rollout),
    ("backup.s3Profile", Effect::Rollout),
    ("backup.recipients", Effect::Rollout),
    ("backup.every", Effect::Rollout),
    ("backup.keep", Effect::Rollout),
    ("components.etcd.extraArgs", Effect::Rollout),
    ("components.etcd.env", Effect::Rollout),
    ("components.kube-proxy.extraArgs", Effect::Rollout),
    ("components.kube-proxy.env", Effect::Rollout),
    ("components.kube-proxy.config", Effect::Rollout),
    ("components.coredns.extraArgs", Effect::Rollout),
    ("components.coredns.env", Effect::Rollout),
    ("components.coredns.resources", Effect::Rollout),
    ("components.coredns.corefile", Effect::Rollout),
    ("kubelet.config", Effect::Rollout),
    ("kubelet.extraArgs", Effect::Rollout),
    ("kubelet.env", Effect::Rollout),
    ("registries[]", Effect::Rollout),
    ("nodes[].name", Effect::Rollout),
    ("nodes[].labels", Effect::Rollout),
    ("nodes[].taints[]", Effect::Rollout),
    ("nodes[].mounts[]", Effect::Restart),
    ("nodes[].devices", Effect::Restart),
    ("nodes[].packages", Effect::Rollout),
    ("nodes[].packageSources", Effect::Rollout),
    ("nodes[].memory", Effect::Restart),
    ("nodes[].mayControl", Effect::Rollout),
];

/// A changed setting that a running cluster cannot take over.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{setting}` cannot change from {from} to {to}: {reason}")]
pub struct RefusedChange {
    pub setting: &'static str,
    pub from: String,
    pub to: String,
    pub reason: &'static str,
}

impl Config {
    /// Returns the first change from a running cluster's configuration to this one that is refused.
    pub fn refused_change(&self, running: &Self, is_stopped: bool) -> Option<RefusedChange> {
        let is_alone = running.controllers + running.workers == 1;
        // Configurations always serialize.
        let [new, old] = [self, running].map(|config| serde_json::to_value(config).unwrap_or_default());
        EFFECTS.iter().find_map(|&(setting, effect)| {
            let reason = match effect {
                // The files of a CA may move: `up` compares the CAs. `driver` may become `machines`: `up` compares the machines.
                Effect::Refused(reason) if !setting.starts_with("pki.") && setting != "driver" => reason,
                Effect::Restart if setting == "storage.path" && !running.machines.is_empty() => VOLUMES,
                Effect::Rollout
                    if setting == "controllerLabel"
                        && self.nodes.iter().chain(&running.nodes).any(|it| it.may_control) =>
                {
                    LABEL
                }
                Effect::Move if running.join => JOINED,
                Effect::Move if !is_alone && !is_stopped => RUNNING,
                Effect::Rollout
                | Effect::Restart
                | Effect::Move
                | Effect::NewCluster
                | Effect::Refused(_) => {
                    return None;
                }
            };
            let value = |config: &Value| {
                let value = config.pointer(&format!("/{}", setting.replace('.', "/")));
                value.map_or_else(String::new, |value| {
                    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
                })
            };
            let (from, to) = (value(&old), value(&new));
            (from != to).then_some(RefusedChange { setting, from, to, reason })
        })
    }
}

/// Returns the table of settings that do not just roll out.
pub(super) fn table() -> String {
    let mut text = String::from("| setting | what a change does |\n| --- | --- |\n");
    for (setting, effect) in EFFECTS {
        let effect = match effect {
            Effect::Rollout => continue,
            Effect::Restart => "restarts the nodes concerned, one after another".to_owned(),
            Effect::Move => {
                "restarts the node with another address; several nodes need `kayak stop` first; is refused with `join: true`".to_owned()
            }
            Effect::NewCluster => "creates another cluster beside this one".to_owned(),
            Effect::Refused(reason) => format!("is refused: {reason}"),
        };
        let _ = writeln!(text, "| `{setting}` | {effect} |");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings;

    #[test]
    fn every_setting_has_one_effect() {
        let covers = |row: &str, setting: &str| {
            setting.strip_prefix(row).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let all = settings();
        for setting in &all {
            let rows: Vec<_> = EFFECTS.iter().filter(|(row, _)| covers(row, setting)).collect();
            assert_eq!(rows.len(), 1, "`{setting}` needs one row in `EFFECTS`, and has {rows:?}");
        }
        for (row, _) in EFFECTS {
            assert!(all.iter().any(|setting| covers(row, setting)), "there is no setting `{row}`");
        }
    }

    #[test]
    fn only_a_single_node_moves() {
        let refused = |old: &str, new: &str| {
            let [old, new] = [old, new].map(|text| Config::parse(text).unwrap());
            new.refused_change(&old, false).map(|refused| refused.setting)
        };
        assert_eq!(refused("", "profile: home"), None);
        assert_eq!(refused("", "network: { pods: 10.9.0.0/16 }"), Some("network.pods"));
        assert_eq!(refused("", "network: { domain: home.arpa }"), Some("network.domain"));
        assert_eq!(refused("", "network: { mode: host, interface: eth0 }"), None);
        assert_eq!(refused("", "network: { nodes: 10.9.0.0/24 }"), None);
        assert_eq!(refused("workers: 1", "network: { nodes: 10.9.0.0/24 }"), Some("network.nodes"));
        let candidate = "workers: 1\nnodes: [{ name: worker-0, mayControl: true }]";
        assert_eq!(refused("", &format!("{candidate}\ncontrollerLabel: a")), Some("controllerLabel"));
        let joined = "join: true\nnetwork: { mode: host, interface: eth0 }";
        assert_eq!(refused(joined, ""), Some("network.mode"));
    }
}
