//! Reports nodes and the cluster's own components on them.

use std::collections::BTreeMap;

use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::cluster::{Cluster, Node, Role};
use kayak_core::node::pods::{ContainerRow, PodRow, State};
use kayak_core::node::{InstanceStatus, UserPodStatus, released};
use kayak_core::plan::{ContainerState, Fact};
use serde::Serialize;
use serde_json::Value;

use super::ask::Answers;
use crate::api::rollout::{Verdict, node_ready};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeReport {
    pub name: String,
    pub role: Role,
    pub address: String,
    /// Whether the node is on another machine, which joined the cluster.
    pub joined: bool,
    /// `None` for nodes of other machines.
    pub state: Option<ContainerState>,
    pub ready: Option<bool>,
    /// Why the node is not Ready, or why that is unknown.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
    /// A version.
    pub kubelet: Option<String>,
    /// A version.
    pub containerd: Option<String>,
    /// The checkpoints of annotated pods, by `NAMESPACE/NAME`.
    #[serde(flatten, serialize_with = "released::user_pods")]
    pub user_pods: BTreeMap<String, UserPodStatus>,
    /// Problems that the agent reports, and queries that failed.
    pub troubles: Vec<String>,
}

/// A container of one of the cluster's own components.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ComponentReport {
    pub name: String,
    pub node: String,
    pub pod: String,
    /// As the container runtime reports it.
    pub state: String,
    pub restarts: u32,
    /// The image's tag.
    pub version: String,
}

pub(super) fn report(cluster: &Cluster, node: &Node, answers: &Answers) -> NodeReport {
    let mut troubles = Vec::new();
    let state = match answers.nodes.get(&node.name).map(|node| &node.state) {
        Some(Fact::Known(state)) => Some(*state),
        Some(Fact::Unknown(reason)) => {
            troubles.push(reason.clone());
            None
        }
        None => None,
    };
    let object = answers.api().and_then(|api| Ok(api.nodes.known()?.get(&node.name)));
    let (ready, reason) = match &object {
        Ok(object) => match node_ready(cluster, *object) {
            Verdict::Holds => (Some(true), None),
            Verdict::NotYet(reason) => (Some(false), Some(reason)),
        },
        Err(reason) => (None, Some(reason.clone())),
    };
    let (mut kubelet, mut containerd, mut user_pods) = (None, None, BTreeMap::new());
    if state == Some(ContainerState::Running) {
        let mut take = |answer: Result<&String, String>| answer.cloned().map_err(|e| troubles.push(e)).ok();
        match answers.look(&node.name) {
            Ok(look) => {
                kubelet = take(look.kubelet.known());
                // If the runtime is silent, the failed query for pods is reported below.
                containerd = look.containerd.known().ok().cloned();
                let parts = [look.agent.known().err(), look.pods.known().err()];
                troubles.extend(parts.into_iter().flatten());
                if let Ok(status) = look.agent.known() {
                    troubles.extend(status.troubles.iter().cloned());
                    user_pods.clone_from(&status.user_pods);
                    let refused =
                        status.user_pods.iter().filter_map(|(pod, it)| Some((pod, it.reason.as_ref()?)));
                    troubles.extend(
                        refused.map(|(pod, reason)| format!("cannot checkpoint pod `{pod}`: {reason}")),
                    );
                }
            }
            Err(reason) => troubles.push(reason),
        }
    }
    // If the node is silent, fall back to the versions in its Node object.
    let object = object.ok().flatten();
    let reported = |field: &str| reported(object?, field);
    NodeReport {
        name: node.name.clone(),
        role: node.role,
        address: node.address.to_string(),
        joined: false,
        state,
        ready,
        reason,
        kubelet: kubelet.or_else(|| reported("kubeletVersion")),
        containerd: containerd.or_else(|| reported("containerRuntimeVersion")),
        user_pods,
        troubles,
    }
}

/// Reports the nodes of other machines, as the API knows them. A machine that joined may read only its own Node, and
/// reports the controllers that its load balancer knows.
pub(super) fn joined(cluster: &Cluster, answers: &Answers) -> Vec<NodeReport> {
    if cluster.joined.is_some() {
        return controllers(cluster, answers);
    }
    let known = answers.api().and_then(|api| api.nodes.known());
    let others =
        known.into_iter().flatten().filter(|(name, _)| !cluster.nodes.iter().any(|n| n.name == **name));
    others.map(|(name, object)| of_joined(cluster, name, object)).collect()
}

fn controllers(cluster: &Cluster, answers: &Answers) -> Vec<NodeReport> {
    let agents = cluster.nodes.iter().filter_map(|node| answers.agent(&node.name).ok());
    let instances = agents.filter_map(|status| status.frontends.get(KUBE_APISERVER)).flatten();
    let report = |instance: &InstanceStatus| {
        let reason = instance.reason.as_ref().map(|reason| format!("its API server is not ready: {reason}"));
        Some(NodeReport {
            name: instance.node.clone()?,
            role: Role::Controller,
            address: instance.address.to_string(),
            joined: true,
            state: None,
            ready: Some(instance.ready),
            reason: reason.clone(),
            kubelet: None,
            containerd: None,
            user_pods: BTreeMap::new(),
            troubles: reason.into_iter().collect(),
        })
    };
    instances.filter_map(report).collect()
}

fn of_joined(cluster: &Cluster, name: &str, object: &Value) -> NodeReport {
    let (ready, reason) = match node_ready(cluster, Some(object)) {
        Verdict::Holds => (true, None),
        Verdict::NotYet(reason) => (false, Some(reason)),
    };
    let addresses = object.pointer("/status/addresses").and_then(Value::as_array);
    let internal = addresses.into_iter().flatten().find(|address| address["type"] == "InternalIP");
    let label = &cluster.config.controller_label;
    let controls = object["metadata"]["labels"][label.name.as_str()] == label.value.as_str();
    NodeReport {
        name: name.into(),
        role: if controls { Role::Controller } else { Role::Worker },
        address: internal.and_then(|it| it["address"].as_str()).unwrap_or("?").into(),
        joined: true,
        state: None,
        ready: Some(ready),
        reason: reason.clone(),
        kubelet: reported(object, "kubeletVersion"),
        containerd: reported(object, "containerRuntimeVersion"),
        user_pods: BTreeMap::new(),
        troubles: reason.into_iter().collect(),
    }
}

/// Reads a version from a Node object.
fn reported(node: &Value, field: &str) -> Option<String> {
    let version = node.pointer("/status/nodeInfo")?.get(field)?;
    let version = version.as_str().filter(|version| !version.is_empty())?;
    Some(version.trim_start_matches("containerd://").to_owned())
}

/// Lists the containers in `kube-system`. Returns none if the runtime is silent, which is among the node's troubles.
pub(super) fn components(node: &Node, answers: &Answers) -> Vec<ComponentReport> {
    let pods = answers.pods(&node.name).map(Vec::as_slice).unwrap_or_default();
    let system = pods.iter().filter(|pod| pod.namespace == "kube-system");
    let containers = system.flat_map(|pod| current(pod).map(move |container| (pod, container)));
    containers
        .map(|(pod, container)| ComponentReport {
            name: container.name.clone(),
            node: node.name.clone(),
            pod: pod.name.clone(),
            state: container.state.to_string(),
            restarts: container.restarts,
            version: version_of_image(&container.image),
        })
        .collect()
}

/// Skips pods whose sandbox has ended, of which the runtime only keeps the logs, and completed init containers.
fn current(pod: &PodRow) -> impl Iterator<Item = &ContainerRow> {
    let pod_runs = pod.containers.iter().any(|container| container.state == State::Running);
    let completed = move |container: &ContainerRow| {
        pod_runs && container.state == State::Exited && container.exit.as_ref().is_some_and(|it| it.code == 0)
    };
    pod.containers.iter().filter(move |container| pod.running && !completed(container))
}

/// Returns the tag of an image reference, or the whole reference if it has none.
fn version_of_image(reference: &str) -> String {
    let reference = reference.split('@').next().unwrap_or(reference);
    let name = reference.rsplit('/').next().unwrap_or(reference);
    name.split_once(':').map_or(reference, |(_, tag)| tag).to_owned()
}

#[cfg(test)]
mod tests {
    use kayak_core::cluster::Joined;
    use kayak_core::node::Status;
    use kayak_core::node::pods::Exit;
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    fn node() -> Node {
        Node {
            name: "worker-0".into(),
            role: Role::Worker,
            address: [10, 0, 0, 9].into(),
            second_address: None,
        }
    }

    #[test]
    fn version_is_the_tag_of_the_image() {
        assert_eq!(version_of_image("kayak.local/etcd:v3.6.5"), "v3.6.5");
        assert_eq!(version_of_image("kayak.local/etcd:v3.6.5@sha256:00"), "v3.6.5");
        assert_eq!(version_of_image("localhost:5000/a/b"), "localhost:5000/a/b");
    }

    #[test]
    fn ended_sandboxes_and_completed_init_containers_are_not_components() {
        let container = |name: &str, state, code: Option<i32>| ContainerRow {
            name: name.into(),
            id: "1".into(),
            state,
            restarts: 0,
            age_seconds: 0,
            image: "flannel:v1".into(),
            exit: code.map(|code| Exit { code, reason: String::new(), message: String::new() }),
            log: Vec::new(),
        };
        let pod = |name: &str, running, containers| PodRow {
            namespace: "kube-system".into(),
            name: name.into(),
            uid: name.into(),
            running,
            age_seconds: 0,
            containers,
        };
        let mut answers = answers(&[("worker-0", Status::default())]);
        let Fact::Known(look) = &mut answers.nodes.get_mut("worker-0").unwrap().look else { panic!() };
        look.pods = Fact::Known(vec![
            pod("temporary-etcd", false, vec![container("etcd", State::Exited, Some(0))]),
            pod(
                "flannel",
                true,
                vec![
                    container("install", State::Exited, Some(0)),
                    container("flannel", State::Running, None),
                    container("helper", State::Exited, Some(1)),
                ],
            ),
            pod("coredns", true, vec![container("coredns", State::Exited, Some(0))]),
        ]);
        let listed: Vec<_> = components(&node(), &answers).into_iter().map(|it| it.name).collect();
        assert_eq!(listed, ["flannel", "helper", "coredns"]);
    }

    #[test]
    fn remote_nodes_are_reported_from_the_api() {
        let mut answers = answers(&[("controller-0", Status::default())]);
        let Fact::Known(nodes) = &mut answers.api.nodes else { panic!() };
        nodes.insert("controller-0".into(), json!({}));
        nodes.insert(
            "attic".into(),
            json!({ "status": {
                "addresses": [{ "type": "InternalIP", "address": "192.0.2.7" }],
                "conditions": [{ "type": "Ready", "status": "Unknown", "message": "no heartbeat" }],
            } }),
        );
        let found = joined(&super::super::tests::cluster(1, 0), &answers);
        let [attic] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!(
            (attic.name.as_str(), attic.address.as_str(), attic.ready),
            ("attic", "192.0.2.7", Some(false))
        );
        assert_eq!(attic.reason.as_deref(), Some("no heartbeat"));
    }

    #[test]
    fn machine_that_joined_reports_the_controllers_of_its_load_balancer() {
        let instance = |node: Option<&str>, reason: Option<&str>| InstanceStatus {
            uid: "1".into(),
            pod: String::new(),
            address: [192, 0, 2, 1].into(),
            node: node.map(str::to_owned),
            ready: reason.is_none(),
            reason: reason.map(str::to_owned),
        };
        let instances =
            vec![instance(None, None), instance(Some("a"), None), instance(Some("b"), Some("refused"))];
        let frontends = [(KUBE_APISERVER.to_owned(), instances)].into();
        let answers = answers(&[("controller-0", Status { frontends, ..Status::default() })]);
        let mut cluster = cluster(1, 0);
        let (controllers, labels, taints) = (Vec::new(), Vec::new(), Vec::new());
        cluster.joined = Some(Joined { controllers, labels, taints, may_control: true, moved: Vec::new() });
        let found: Vec<_> =
            joined(&cluster, &answers).into_iter().map(|it| (it.name, it.ready, it.reason)).collect();
        let reason = Some("its API server is not ready: refused".to_owned());
        assert_eq!(found, [("a".into(), Some(true), None), ("b".into(), Some(false), reason)]);
    }

    #[test]
    fn pod_that_cannot_be_checkpointed_is_reported() {
        let checkpointed = UserPodStatus { generation: Some("000001-ab".into()), ..UserPodStatus::default() };
        let reason = "the volume `data` is a csi".to_owned();
        let refused = UserPodStatus { reason: Some(reason), ..UserPodStatus::default() };
        let user_pods =
            BTreeMap::from([("home/web".to_owned(), checkpointed), ("home/disk".to_owned(), refused)]);
        let status = Status { user_pods: user_pods.clone(), ..Status::default() };
        let report = report(&cluster(1, 1), &node(), &answers(&[("worker-0", status)]));
        assert_eq!(report.user_pods, user_pods);
        assert_eq!(report.troubles, ["cannot checkpoint pod `home/disk`: the volume `data` is a csi"]);
    }

    #[test]
    fn silent_nodes_are_reported_with_a_reason() {
        let mut answers = answers(&[("worker-0", Status::default())]);
        let Fact::Known(nodes) = &mut answers.api.nodes else { panic!() };
        nodes.insert(
            "worker-0".into(),
            json!({ "status": {
                "conditions": [{ "type": "Ready", "status": "True" }],
                "nodeInfo": { "kubeletVersion": "v1", "containerRuntimeVersion": "containerd://2" },
            } }),
        );
        let healthy = report(&cluster(1, 1), &node(), &answers);
        assert_eq!((healthy.ready, healthy.kubelet.as_deref()), (Some(true), Some("v1.36.3")));
        assert!(healthy.troubles.is_empty() && healthy.reason.is_none(), "{healthy:?}");

        answers.nodes.get_mut("worker-0").unwrap().look = Fact::Unknown("no answer from the node".into());
        let silent = report(&cluster(1, 1), &node(), &answers);
        assert_eq!(silent.troubles, ["no answer from the node"]);
        assert_eq!((silent.kubelet.as_deref(), silent.containerd.as_deref()), (Some("v1"), Some("2")));

        answers.api.nodes = Fact::Unknown("no answer from the API".into());
        let unknown = report(&cluster(1, 1), &node(), &answers);
        assert_eq!((unknown.ready, unknown.kubelet), (None, None));
        assert_eq!(unknown.reason.as_deref(), Some("no answer from the API"));
    }
}
