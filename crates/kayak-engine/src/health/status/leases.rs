//! Finds leader-elected components that answer health checks although no instance leads.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kayak_core::base::names::LEADER_ELECTED;
use kayak_core::health::fix::Fix;
use serde_json::Value;

use super::ask::{Answers, list};
use super::problems::Problem;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// Leaders renew their lease every second.
const PAUSE: Duration = Duration::from_secs(2);
/// Seconds without renewal before a lease is read twice. A new leader takes over within 15 s.
const OLD: u64 = 30;

/// When each component's lease was last renewed; `None` if there is no lease.
pub(super) type Renewals = BTreeMap<&'static str, Option<String>>;

/// Returns the leases that nobody renews. The time in a lease is from the leader's clock, which may be wrong, so a lease
/// that looks old is read again after a pause.
pub(super) async fn ask(client: &kube::Client) -> Result<Renewals, String> {
    let first = suspicious(&list(client, LEASES).await?, Timestamp::now());
    if first.is_empty() {
        return Ok(first);
    }
    tokio::time::sleep(PAUSE).await;
    Ok(unchanged(first, &renewals(&list(client, LEASES).await?)))
}

fn renewals(leases: &[Value]) -> Renewals {
    let renewed = |component| {
        let lease = leases.iter().find(|lease| lease["metadata"]["name"] == component)?;
        lease["spec"]["renewTime"].as_str().map(str::to_owned)
    };
    LEADER_ELECTED.into_iter().map(|component| (component, renewed(component))).collect()
}

fn suspicious(leases: &[Value], now: Timestamp) -> Renewals {
    let is_recent = |time: &String| {
        let renewed = time.parse::<Timestamp>();
        renewed.is_ok_and(|renewed| renewed.as_second().abs_diff(now.as_second()) < OLD)
    };
    let mut renewals = renewals(leases);
    renewals.retain(|_, time| !time.as_ref().is_some_and(is_recent));
    renewals
}

fn unchanged(mut first: Renewals, second: &Renewals) -> Renewals {
    first.retain(|component, time| second.get(component) == Some(time));
    first
}

/// Skips components without a ready instance, which fail a check of their own.
pub(super) fn find(renewals: &Renewals, answers: &Answers) -> Vec<Problem> {
    let answers_checks = |component: &str| {
        let agents = answers.nodes.keys().filter_map(|node| answers.agent(node).ok());
        let mut instances = agents.filter_map(|status| status.frontends.get(component)).flatten();
        instances.any(|instance| instance.ready)
    };
    let idle = renewals.iter().filter(|(component, _)| answers_checks(component));
    let problem = |(component, renewed): (&&str, &Option<String>)| Problem {
        what: format!("no instance of `{component}` leads, although it answers: its lease is not renewed"),
        since: renewed.clone(),
        fix: Some(Fix::new(format!(
            "kayak kubectl -n kube-system delete pods -l app.kubernetes.io/name={component}"
        ))),
    };
    idle.map(problem).collect()
}

#[cfg(test)]
mod tests {
    use kayak_core::base::names::{KUBE_CONTROLLER_MANAGER as MANAGER, KUBE_SCHEDULER as SCHEDULER};
    use kayak_core::node::{InstanceStatus, Status};
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::*;

    fn lease(component: &str, renewed: &str) -> Value {
        json!({ "metadata": { "name": component }, "spec": { "renewTime": renewed } })
    }

    #[test]
    fn leases_are_old_if_they_do_not_change_whatever_their_clock_says() {
        let now = "2026-01-01T12:00:00Z".parse().unwrap();
        let fresh = "2026-01-01T11:59:59.123456Z";
        let table = [
            (fresh, fresh, false),
            ("2026-01-01T11:00:00.000000Z", "2026-01-01T11:00:00.000000Z", true),
            ("2026-01-01T13:00:00.000000Z", "2026-01-01T13:00:00.000000Z", true),
            ("2026-01-01T11:00:00.000000Z", "2026-01-01T11:00:02.000000Z", false),
        ];
        for (first, second, is_old) in table {
            let leases = |time| [lease(MANAGER, time), lease(SCHEDULER, fresh)];
            let found = unchanged(suspicious(&leases(first), now), &renewals(&leases(second)));
            assert_eq!(found.contains_key(MANAGER), is_old, "{first} {second}");
            assert!(!found.contains_key(SCHEDULER));
        }
        assert_eq!(suspicious(&[], now).len(), 2, "nobody has ever led");
    }

    #[test]
    fn only_components_that_answer_are_reported() {
        let instance = |ready| InstanceStatus {
            uid: "1".into(),
            pod: "x".into(),
            address: [127, 64, 0, 1].into(),
            node: None,
            ready,
            reason: None,
        };
        let frontends =
            [(MANAGER.to_owned(), vec![instance(false)]), (SCHEDULER.to_owned(), vec![instance(true)])];
        let status = Status { frontends: frontends.into(), ..Status::default() };
        let renewals = Renewals::from([(MANAGER, None), (SCHEDULER, Some("2026-01-01T11:00:00Z".into()))]);
        let found = find(&renewals, &answers(&[("controller-0", status)]));
        let [problem] = found.as_slice() else { panic!("{found:?}") };
        assert!(problem.what.contains("`kube-scheduler` leads"), "{problem:?}");
        assert_eq!(problem.since.as_deref(), Some("2026-01-01T11:00:00Z"));
    }
}
