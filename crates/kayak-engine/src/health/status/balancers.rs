//! Reports the API servers behind each node's load balancer.

use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::cluster::Node;
use kayak_core::node::released;
use serde::Serialize;

use super::ask::Answers;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct BalancerReport {
    pub node: String,
    pub servers: Option<Vec<ServerReport>>,
    /// Why `servers` is unknown.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
}

/// An API server, as a node's load balancer sees it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ServerReport {
    pub node: String,
    pub pod: String,
    /// Whether it gets new connections.
    pub ready: bool,
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
}

pub(super) fn report(node: &Node, answers: &Answers) -> BalancerReport {
    let servers = answers.agent(&node.name).and_then(|status| {
        let instances = status.frontends.get(KUBE_APISERVER);
        instances.ok_or_else(|| "the agent has not discovered API servers yet".to_owned())
    });
    let node = node.name.clone();
    match servers {
        Ok(instances) => {
            let servers = instances.iter().map(|instance| ServerReport {
                node: instance.node.clone().unwrap_or_else(|| node.clone()),
                pod: instance.pod.clone(),
                ready: instance.ready,
                reason: instance.reason.clone(),
            });
            BalancerReport { servers: Some(servers.collect()), node: node.clone(), reason: None }
        }
        Err(reason) => BalancerReport { node, servers: None, reason: Some(reason) },
    }
}

#[cfg(test)]
mod tests {
    use kayak_core::node::{InstanceStatus, Status};

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    #[test]
    fn servers_without_a_node_are_on_the_load_balancers_node() {
        let instance = |node: Option<&str>, reason: Option<&str>| InstanceStatus {
            uid: "1".into(),
            pod: "kube-apiserver-x".into(),
            address: [127, 64, 0, 1].into(),
            node: node.map(str::to_owned),
            ready: reason.is_none(),
            reason: reason.map(str::to_owned),
        };
        let instances = vec![instance(None, None), instance(Some("controller-1"), Some("refused"))];
        let status =
            Status { frontends: [(KUBE_APISERVER.to_owned(), instances)].into(), ..Status::default() };
        let answers = answers(&[("controller-0", status), ("controller-1", Status::default())]);
        let cluster = cluster(2, 1);
        let reported: Vec<_> = cluster.nodes.iter().map(|node| report(node, &answers)).collect();
        let servers = reported[0].servers.as_ref().unwrap();
        assert_eq!((servers[0].node.as_str(), servers[0].ready), ("controller-0", true));
        assert_eq!(
            (servers[1].node.as_str(), servers[1].reason.as_deref()),
            ("controller-1", Some("refused"))
        );
        assert_eq!(reported[1].reason.as_deref(), Some("the agent has not discovered API servers yet"));
        assert_eq!(
            (reported[2].servers.as_ref(), reported[2].reason.as_deref()),
            (None, Some("the node was not queried"))
        );
    }
}
