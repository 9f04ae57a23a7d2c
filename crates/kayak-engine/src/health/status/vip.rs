//! Reports which controller holds the API's virtual address.

use kayak_core::cluster::Cluster;
use kayak_core::node::{Status, released};
use serde::Serialize;

use super::ask::Answers;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct VipReport {
    pub address: String,
    pub holder: Option<String>,
    /// Why `holder` is `None`.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
}

/// Uses the agents' status, which needs no API. Returns `None` if no virtual address is configured.
pub(super) fn report(cluster: &Cluster, answers: &Answers) -> Option<VipReport> {
    let address = cluster.config.api.vip?.to_string();
    let agents: Vec<_> = cluster.controllers().map(|node| (&node.name, answers.agent(&node.name))).collect();
    let holds = |agent: &Result<&Status, String>| agent.as_ref().is_ok_and(|status| status.vip.is_some());
    let holder = agents.iter().find(|(_, agent)| holds(agent)).map(|(node, _)| (*node).clone());
    let silent = agents.iter().find_map(|(node, agent)| Some(format!("{node}: {}", agent.as_ref().err()?)));
    let reason = match &holder {
        Some(_) => None,
        None => Some(silent.unwrap_or_else(|| no_holder(cluster).into())),
    };
    Some(VipReport { address, holder, reason })
}

fn no_holder(cluster: &Cluster) -> &'static str {
    if cluster.config.join {
        "no controller on this machine holds it; a remote controller may"
    } else {
        "no controller holds it: it needs a ready API server"
    }
}

#[cfg(test)]
mod tests {
    use kayak_core::plan::Fact;

    use super::super::ask::tests::answers;
    use super::super::tests::cluster;
    use super::*;

    #[test]
    fn holder_is_the_controller_whose_agent_reports_the_address() {
        let mut cluster = cluster(2, 0);
        let holds = Status { vip: Some([10, 254, 0, 250].into()), ..Status::default() };
        let mut answers = answers(&[("controller-0", Status::default()), ("controller-1", holds)]);
        assert_eq!(report(&cluster, &answers), None, "no virtual address is configured");
        cluster.config.api.vip = Some([10, 254, 0, 250].into());
        let reported = report(&cluster, &answers).unwrap();
        assert_eq!((reported.holder.as_deref(), reported.reason), (Some("controller-1"), None));
        answers.nodes.get_mut("controller-1").unwrap().look = Fact::Unknown("no answer".into());
        let reported = report(&cluster, &answers).unwrap();
        assert_eq!((reported.holder, reported.reason.as_deref()), (None, Some("controller-1: no answer")));
    }
}
