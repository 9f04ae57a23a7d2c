//! Decides from the status of a cluster which commands may repair it.

use std::collections::BTreeSet;

use kayak_core::base::chain::chain;
use kayak_core::health::fix::{Cost, Fix};
use kayak_core::plan::{Check, ContainerState, DataSeen, lost_for_good};

use crate::cluster::{ClusterHandle, recover};
use crate::health::status::{CheckReport, Problem, Report};

/// Returns the fixes that the status names, and general ones if something fails without a known cause.
pub fn fixes(report: &Report) -> BTreeSet<Fix> {
    if report.has_full_disk() {
        // Stopped nodes start with their reserve. Anything else would only write more.
        let is_stopped = report.nodes.iter().any(|node| node.state == Some(ContainerState::Stopped));
        return is_stopped.then(Fix::resume).into_iter().collect();
    }
    let failed = || report.checks.iter().filter(|check| check.holds != Some(true));
    let mut fixes: BTreeSet<_> = failed().flat_map(|check| &check.fixes).cloned().collect();
    fixes.extend(report.problems.iter().filter_map(|problem| problem.fix.clone()));
    if report.certificates.iter().any(|certificate| certificate.days.is_some_and(|days| days < 0)) {
        fixes.insert(Fix::up());
    }
    let is_unexplained = |check: &&CheckReport| check.fixes.is_empty() && !check.has_problem();
    if failed().filter(is_unexplained).any(|failed| is_of_control_plane(&failed.check)) {
        let holds =
            |is: fn(&Check) -> bool| report.checks.iter().any(|it| it.holds == Some(true) && is(&it.check));
        let has_data = holds(|check| matches!(check, Check::Member(_)));
        // No control plane can start without etcd. With etcd, but without an API, `resume` would only wait.
        fixes.extend(has_data.then(Fix::rebuild));
        fixes.extend((!has_data || holds(|check| *check == Check::ApiServes)).then(Fix::resume));
    }
    // Other commands need an API that accepts writes, and so a majority of etcd.
    if report.rejects_writes {
        fixes.retain(|fix| matches!(fix.cost(), Cost::Webhook | Cost::Object));
        // It suspends webhooks that are too slow for the status to name them.
        if fixes.is_empty() {
            fixes.insert(Fix::resume());
        }
    }
    if fixes.iter().any(|fix| fix.cost() == Cost::Writes) {
        fixes.retain(|fix| fix.cost() == Cost::Writes);
    }
    // Cheaper fixes need controllers.
    if report.problems.iter().any(|problem| problem.fix == Some(Fix::rebuild())) {
        fixes.retain(|fix| *fix == Fix::rebuild());
    }
    fixes
}

/// Whether another control plane may pass the check. It would have the same nodes, data and images.
fn is_of_control_plane(check: &Check) -> bool {
    match check {
        Check::ApiServes
        | Check::Answers(_)
        | Check::SelfHostedInstance { .. }
        | Check::TemporaryServes(_)
        | Check::TemporaryGone(_)
        | Check::CheckpointsIdle(_) => true,
        Check::UnitsReady(_)
        | Check::Member(_)
        | Check::MemberUpdated(_)
        | Check::Registered(_)
        | Check::NodeUpdated(_)
        | Check::PodsRestarted(_)
        | Check::NodeReady(_)
        | Check::RolledOut(_)
        | Check::Absent(_) => false,
    }
}

/// Finds out whether so many controllers have lost etcd's data that waiting for a majority is useless.
pub(crate) async fn lost_majority(cluster: &ClusterHandle, report: &Report) -> Option<Problem> {
    let is_member_or_api = |check: &Check| matches!(check, Check::Member(_) | Check::ApiServes);
    let mut signs = report.checks.iter().filter(|check| is_member_or_api(&check.check));
    let runs = report.nodes.iter().any(|node| node.state == Some(ContainerState::Running));
    if !runs || signs.any(|check| check.holds == Some(true)) {
        return None;
    }
    let controllers = recover::controllers(cluster).await;
    no_majority(&controllers.inspect_err(|error| tracing::debug!("{}", chain(error))).ok()?)
}

fn no_majority(controllers: &[DataSeen]) -> Option<Problem> {
    if let Some(lost) = lost_for_good(controllers) {
        let what = format!("etcd has no majority any more: {} lost its data", lost.join(", "));
        return Some(Problem { what, since: None, fix: Some(Fix::lost(&lost)) });
    }
    let remote = controllers.iter().filter(|controller| controller.is_remote);
    let remote: Vec<_> = remote.map(|controller| controller.node.clone()).collect();
    // Nobody here knows whether these machines return.
    let what = format!(
        "etcd has no majority: start {}, or name those that are lost for ever: `{}`",
        remote.join(", "),
        Fix::lost(&remote)
    );
    (!remote.is_empty()).then_some(Problem { what, since: None, fix: None })
}

#[cfg(test)]
mod tests {
    use kayak_core::object::ObjectId;

    use super::*;
    use crate::health::status::EtcdReport;

    /// Returns the fixes of a cluster whose etcd is healthy.
    fn found(rejects_writes: bool, failed: Vec<(Check, Option<Fix>)>, fix: Option<Fix>) -> Vec<Fix> {
        let check = |(check, fix): (Check, Option<Fix>)| CheckReport {
            text: check.to_string(),
            check,
            holds: Some(false),
            reason: Some("a reason".into()),
            since: None,
            fixes: fix.into_iter().collect(),
        };
        let held = [Check::Member("controller-0".into()), Check::ApiServes].map(|check| (check, None));
        let held = held.into_iter().filter(|(check, _)| failed.iter().all(|(failed, _)| failed != check));
        let held: Vec<_> = held.map(|it| CheckReport { holds: Some(true), ..check(it) }).collect();
        let report = Report {
            applications: crate::health::status::ApplicationsReport::default(),
            cluster: "home".into(),
            healthy: false,
            nodes: Vec::new(),
            etcd: EtcdReport::default(),
            balancers: Vec::new(),
            vip: None,
            components: Vec::new(),
            rejects_writes,
            problems: vec![Problem { what: "a cause".into(), since: None, fix }],
            checks: failed.into_iter().map(check).chain(held).collect(),
            certificates: Vec::new(),
            disks: Vec::new(),
            seconds: 0.0,
        };
        fixes(&report).into_iter().collect()
    }

    #[test]
    fn fixes_of_causes_are_collected_and_general_ones_added_for_the_control_plane() {
        let coredns = || Check::RolledOut(ObjectId::in_system("apps/v1", "Deployment", "coredns"));
        let scheduler = || Check::Answers("kube-scheduler".into());
        let webhook = || Fix::suspend("validatingwebhookconfiguration/policies");
        assert_eq!(found(false, vec![(coredns(), None)], None), [], "no node has room");
        assert_eq!(found(false, vec![(coredns(), Some(Fix::up()))], Some(webhook())), [Fix::up(), webhook()]);
        assert_eq!(found(false, vec![(scheduler(), None)], None), [Fix::resume(), Fix::rebuild()]);
        assert_eq!(found(false, vec![(scheduler(), Some(Fix::up()))], None), [Fix::up()]);
        assert_eq!(found(false, vec![(scheduler(), None), (Check::ApiServes, None)], None), [Fix::rebuild()]);
        let etcd = || Check::Member("controller-0".into());
        assert_eq!(found(false, vec![(etcd(), None), (Check::ApiServes, None)], None), [Fix::resume()]);
        let lost = || Fix::lost(&["controller-1".to_owned()]);
        assert_eq!(
            found(false, vec![(etcd(), Some(Fix::resume())), (Check::ApiServes, None)], Some(lost())),
            [lost()]
        );
        assert_eq!(found(true, vec![(scheduler(), None)], Some(webhook())), [webhook()]);
        let rebuild = Some(Fix::rebuild());
        assert_eq!(found(false, vec![(coredns(), Some(Fix::up()))], rebuild), [Fix::rebuild()]);
        assert_eq!(found(true, vec![(scheduler(), None)], None), [Fix::resume()]);
    }

    #[test]
    fn only_controllers_without_data_are_given_up_without_a_question() {
        let controller =
            |node: &str, is_remote, has_data| DataSeen { node: node.into(), is_remote, has_data };
        let own = || controller("controller-0", false, true);
        let problem = |others: [DataSeen; 2]| no_majority(&[&[own()], &others[..]].concat());
        let empty = problem(["controller-1", "controller-2"].map(|node| controller(node, false, false)));
        let lost = ["controller-1", "controller-2"].map(str::to_owned);
        assert_eq!(empty.unwrap().fix, Some(Fix::lost(&lost)));
        let remote = problem(["cp-2", "cp-3"].map(|node| controller(node, true, true))).unwrap();
        assert!(
            remote.fix.is_none() && remote.what.contains("`kayak recover --lost cp-2,cp-3`"),
            "{remote:?}"
        );
        assert_eq!(problem(["controller-1", "controller-2"].map(|node| controller(node, false, true))), None);
    }
}
