use super::super::ask::tests::answers;
use super::super::servers::Server;
use super::*;

const CAUSE: &str = "its Service `policy/checker` has no ready pod; its pod `checker-0` waits: ErrImagePull";

/// Returns the problems and the warnings of a cluster in which the pod of `policy/checker` cannot pull its image.
fn found(evidence: &Evidence) -> (Vec<(String, Option<Fix>)>, Vec<String>) {
    let mut api = answers(&[]).api;
    api.pods = Fact::Known(vec![json!({
        "metadata": { "namespace": "policy", "name": "checker-0", "labels": { "app": "checker" } },
        "status": { "containerStatuses": [{ "state": { "waiting": { "reason": "ErrImagePull" } } }] },
    })]);
    let problems = find(evidence, &api).into_iter().map(|problem| (problem.what, problem.fix));
    (problems.collect(), warnings(evidence, &api))
}

fn webhooks(policy: &str) -> Value {
    let service = json!({ "namespace": "policy", "name": "checker" });
    let webhook =
        |name| json!({ "name": name, "failurePolicy": policy, "clientConfig": { "service": service } });
    json!([webhook("a.example.com"), webhook("b.example.com")])
}

fn without_server(configurations: &[Value]) -> Evidence {
    let server = Server::Selects([("app".to_owned(), json!("checker"))].into_iter().collect());
    let admission = Admission {
        webhooks: rejected::webhooks("validatingwebhookconfiguration", configurations),
        down: [("policy/checker".to_owned(), server)].into(),
        ..Admission::default()
    };
    Evidence { admission, ..Evidence::default() }
}

fn configuration(policy: &str) -> Value {
    json!({ "metadata": { "name": "policies" }, "webhooks": webhooks(policy) })
}

#[test]
fn webhooks_of_an_application_are_one_warning_with_the_cause() {
    let warning = format!("webhook `a.example.com` (and 1 more) rejects its requests: {CAUSE}");
    assert_eq!(found(&without_server(&[configuration("Fail")])), (vec![], vec![warning]));
    assert_eq!(found(&without_server(&[configuration("Ignore")])), (vec![], vec![]));
}

#[test]
fn webhook_that_blocks_the_control_plane_is_suspended() {
    let response = || Some("failed calling webhook \"b.example.com\"".to_owned());
    let fix = || Some(Fix::suspend("validatingwebhookconfiguration/policies"));
    let expected =
        (vec![(format!("webhook `b.example.com` blocks the control plane: {CAUSE}"), fix())], vec![]);
    let mut evidence = without_server(&[configuration("Fail")]);
    evidence.admission.refusal = response();
    assert_eq!(found(&evidence), expected, "it rejects pods");
    (evidence.admission.refusal, evidence.refused) = (None, response());
    assert_eq!(found(&evidence), expected, "it rejects leases");
    evidence.admission.down.clear();
    let what = format!("the API accepts no writes: {}", response().unwrap());
    assert_eq!(found(&evidence), (vec![(what, fix())], vec![]));
}

#[test]
fn suspended_webhook_is_a_problem_only_when_it_could_return() {
    let annotations = json!({ "kayak/suspended-webhooks": webhooks("Fail").to_string() });
    let mut suspended = json!({ "metadata": { "name": "policies", "annotations": annotations } });
    let mut evidence = without_server(std::slice::from_ref(&suspended));
    let warning = format!("webhook `a.example.com` (and 1 more) checks nothing: {CAUSE}");
    assert_eq!(found(&evidence), (vec![], vec![warning]));
    evidence.admission.down.clear();
    assert_eq!(found(&evidence).0.into_iter().map(|(_, fix)| fix).collect::<Vec<_>>(), [Some(Fix::up())]);

    suspended["metadata"]["annotations"][crate::health::webhooks::HOLD] = json!("true");
    let (problems, warnings) = found(&without_server(&[suspended]));
    assert!(problems.is_empty() && warnings.len() == 1 && warnings[0].contains("exempt `kube-system`"));
}

#[test]
fn aggregated_api_is_deleted_only_if_its_service_is_gone() {
    let found = |status: &str, reason: &str| {
        let condition =
            json!({ "type": "Available", "status": status, "reason": reason, "message": "it is gone" });
        let api_service = json!({
            "metadata": { "name": "v1.example.com" },
            "spec": { "service": { "namespace": "policy", "name": "checker" } },
            "status": { "conditions": [condition] },
        });
        found(&Evidence { api_services: vec![api_service], ..without_server(&[]) })
    };
    let what = |cause: &str| format!("the API `v1.example.com` does not answer: {cause}");
    assert_eq!(found("True", "Passed"), (vec![], vec![]));
    assert_eq!(found("False", "MissingEndpoints"), (vec![], vec![what(CAUSE)]));
    let fix = Some(Fix::delete("apiservice/v1.example.com"));
    assert_eq!(found("False", "ServiceNotFound"), (vec![(what("it is gone"), fix)], vec![]));
}
