//! Finds nodes on which the cluster's DNS does not resolve the API's name.

use std::collections::BTreeMap;

use kayak_core::base::names::COREDNS;
use kayak_core::cluster::Cluster;
use kayak_core::health::fix::Fix;
use kayak_core::plan::Fact;

use super::ask::{Answers, ApiAnswer};
use super::problems::Problem;

pub(super) fn find(cluster: &Cluster, api: &ApiAnswer, answers: &Answers) -> Vec<Problem> {
    // With `network.provider: none`, the owner is responsible for the network of CoreDNS. If no pod of CoreDNS is
    // available, its check fails and gives the reason.
    if cluster.pod_network().is_none() || !is_available(api) {
        return Vec::new();
    }
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in answers.nodes.keys() {
        if let Ok(Some(Fact::Unknown(reason))) = answers.look(node).map(|look| &look.dns) {
            by_reason.entry(reason).or_default().push(node);
        }
    }
    let problem = |(reason, nodes): (&str, Vec<&str>)| Problem {
        what: format!("DNS does not work for pods on {}: {reason}", nodes.join(", ")),
        since: None,
        fix: Some(Fix::up()),
    };
    by_reason.into_iter().map(problem).collect()
}

/// Machines that joined cannot read the Deployment.
fn is_available(api: &ApiAnswer) -> bool {
    let Ok(workloads) = api.workloads.known() else { return true };
    let coredns = workloads.get(&("Deployment", COREDNS.to_owned()));
    coredns.is_some_and(|it| it["status"]["availableReplicas"].as_u64() > Some(0))
}

#[cfg(test)]
mod tests {
    use kayak_core::config::NetworkProvider;
    use kayak_core::node::Status;
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    #[test]
    fn dns_is_reported_where_coredns_runs_but_does_not_answer() {
        let mut cluster = cluster(2, 1);
        let nodes = ["controller-0", "controller-1", "worker-0"].map(|node| (node, Status::default()));
        let mut answers = answers(&nodes);
        let mut found = |cluster: &Cluster, available: u64, dns: [Option<Fact<()>>; 3]| {
            for (node, dns) in answers.nodes.values_mut().zip(dns) {
                let Fact::Known(look) = &mut node.look else { panic!() };
                look.dns = dns;
            }
            let coredns = json!({ "status": { "availableReplicas": available } });
            answers.api.workloads = Fact::Known([(("Deployment", COREDNS.to_owned()), coredns)].into());
            find(cluster, &answers.api, &answers).into_iter().map(|it| it.what).collect::<Vec<_>>()
        };
        let refused = || Some(Fact::Unknown("refused".into()));
        let partly = || [refused(), Some(Fact::Known(())), refused()];
        assert_eq!(found(&cluster, 1, [None, None, Some(Fact::Known(()))]), [""; 0]);
        let expected = ["DNS does not work for pods on controller-0, worker-0: refused"];
        assert_eq!(found(&cluster, 1, partly()), expected);
        assert_eq!(found(&cluster, 0, partly()), [""; 0]);
        cluster.config.network.provider = NetworkProvider::None;
        assert_eq!(found(&cluster, 1, partly()), [""; 0]);
    }
}
