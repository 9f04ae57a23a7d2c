//! Finds what keeps the network from doing what the configuration promises: isolation, forwarding, name servers and
//! published ports.

use std::collections::BTreeMap;
use std::sync::Arc;

use kayak_core::base::chain::chain;
use kayak_core::base::dns::is_relay;
use kayak_core::cluster::Cluster;
use kayak_core::health::fix::Fix;
use kayak_core::plan::Fact;
use kayak_core::plan::look::Probes;

use super::ask::Answers;
use super::problems::Problem;
use crate::cluster::query::{TIMEOUT, within};
use crate::driver::{Driver, NetworkFault, NetworkReport};

pub(super) async fn ask(driver: &Arc<dyn Driver>, cluster: &str) -> Fact<NetworkReport> {
    within("the driver", TIMEOUT, async { driver.network(cluster).await.map_err(|error| chain(&error)) })
        .await
}

pub(super) fn find(cluster: &Cluster, answers: &Answers) -> Vec<Problem> {
    if !answers.any_node_runs() {
        return Vec::new();
    }
    let problem = |NetworkFault { what, is_repairable }: &NetworkFault| Problem {
        fix: is_repairable.then(Fix::up),
        ..Problem::new(what.clone())
    };
    let mut found = match &answers.network {
        Fact::Known(report) => report.faults.iter().map(problem).collect(),
        // The node's own checks name a machine that does not answer.
        Fact::Unknown(_) if answers.nodes.values().any(|node| node.state.known().is_err()) => Vec::new(),
        Fact::Unknown(reason) => vec![Problem::new(format!("the firewall was not checked: {reason}"))],
    };
    let mut by_failure = BTreeMap::<_, Vec<&str>>::new();
    for node in answers.nodes.keys() {
        let Ok(look) = answers.look(node) else { continue };
        // Where the cluster's DNS does not even resolve its own names, that is the problem.
        let has_dns = look.dns == Some(Fact::Known(()));
        for failure in look.network.iter().flat_map(|probes| failures(cluster, probes, has_dns)) {
            by_failure.entry(failure).or_default().push(node);
        }
    }
    let on_nodes = |((what, advice), nodes): ((String, String), Vec<&str>)| {
        Problem::new(format!("{what}, tried from {}; {advice}", nodes.join(", ")))
    };
    found.extend(by_failure.into_iter().map(on_nodes));
    found
}

/// Returns each failure with what to do.
fn failures(cluster: &Cluster, probes: &Probes, has_dns: bool) -> Vec<(String, String)> {
    let servers = if cluster.nameservers.iter().copied().any(is_relay) {
        "the machine's name server".to_owned()
    } else {
        let addresses: Vec<_> = cluster.nameservers.iter().map(ToString::to_string).collect();
        format!("the name server at {}", addresses.join(" or "))
    };
    let forwards = has_dns && cluster.config.components.coredns.corefile.is_none();
    let dns = match (&probes.nameservers, &probes.forwarding) {
        (Some(reason), _) => Some(format!("{servers} does not answer ({reason})")),
        (None, Some(reason)) if forwards => Some(format!("{servers} does not answer pods ({reason})")),
        (None, _) => None,
    };
    let dns = dns.map(|what| (what, "check that server, or set `network.nameservers`".to_owned()));
    let published = probes.published.iter().map(|(service, reason)| {
        let what = format!("the published Service `{service}` does not answer ({reason})");
        (what, "check that its pods listen at its `targetPort`".to_owned())
    });
    dns.into_iter().chain(published).collect()
}

#[cfg(test)]
mod tests {
    use kayak_core::node::Status;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    fn found(probes: &Probes, dns: &Fact<()>) -> Vec<String> {
        let cluster = Cluster { nameservers: vec![[192, 0, 2, 53].into()], ..cluster(1, 1) };
        let mut answers = answers(&["controller-0", "worker-0"].map(|node| (node, Status::default())));
        for node in answers.nodes.values_mut() {
            let Fact::Known(look) = &mut node.look else { panic!() };
            (look.network, look.dns) = (Some(probes.clone()), Some(dns.clone()));
        }
        find(&cluster, &answers).into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn silent_name_server_is_one_problem_for_all_nodes() {
        let silent = || Some("there is no answer".to_owned());
        let probes = Probes { nameservers: silent(), forwarding: silent(), ..Probes::default() };
        let expected = "the name server at 192.0.2.53 does not answer (there is no answer), tried from controller-0, \
                        worker-0; check that server, or set `network.nameservers`";
        assert_eq!(found(&probes, &Fact::Known(())), [expected]);
        assert_eq!(found(&Probes::default(), &Fact::Known(())), [""; 0]);
    }

    #[test]
    fn name_server_is_not_blamed_while_coredns_is_down() {
        let probes = Probes { forwarding: Some("SERVFAIL".into()), ..Probes::default() };
        assert!(found(&probes, &Fact::Known(()))[0].contains("does not answer pods (SERVFAIL)"));
        assert_eq!(found(&probes, &Fact::Unknown("refused".into())), [""; 0]);
    }
}
