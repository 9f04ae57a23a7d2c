//! Finds what makes the API reject requests: admission webhooks, and settings of `kube-system` that reject the control
//! plane's pods.

use std::collections::BTreeMap;

use kayak_core::health::cause::{lacks_pods, rejection};
use kayak_core::health::fix::Fix;
use kayak_core::object::Object;
use serde_json::Value;
use tokio::time::timeout;

use super::ask::ApiAnswer;
use super::problems::{Problem, items, text};
use super::servers::Server;
use crate::cluster::query::TIMEOUT;
use crate::health::webhooks::{HOLD, is_held, judge_pod, suspended};

#[derive(Debug, Clone, Default)]
pub(super) struct Admission {
    pub(super) webhooks: Vec<Webhook>,
    /// The Services of webhooks and aggregated APIs that have no ready pod, by `NAMESPACE/NAME`.
    pub(super) down: BTreeMap<String, Server>,
    /// Why the API would reject another pod of an API server.
    pub(super) refusal: Option<String>,
    /// `FailedCreate` events of `kube-system`.
    pub(super) not_created: Vec<Value>,
    /// The quotas and limits of `kube-system`, as `KIND/NAME`.
    pub(super) limits: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Webhook {
    name: String,
    /// `NAMESPACE/NAME`, if it rejects requests while the Service has no pod.
    pub(super) needs: Option<String>,
    /// `validatingwebhookconfiguration/NAME`.
    configuration: String,
    since: Value,
    is_suspended: bool,
    /// Whether a suspension lasts although the server runs.
    is_held: bool,
}

pub(super) fn webhooks(kind: &str, configurations: &[Value]) -> Vec<Webhook> {
    let of = |configuration: &Value| {
        let name = text(configuration, "/metadata/name");
        let since = &configuration["metadata"]["creationTimestamp"];
        let suspended = suspended(configuration);
        let is_suspended = suspended.is_some();
        let all = suspended.unwrap_or_else(|| items(configuration, "/webhooks").cloned().collect());
        let webhooks = all.iter().map(|webhook| {
            let service = webhook.pointer("/clientConfig/service").filter(|service| service.is_object());
            let service = service.filter(|_| webhook["failurePolicy"] != "Ignore");
            Webhook {
                name: text(webhook, "/name").into(),
                needs: service.map(|it| format!("{}/{}", text(it, "/namespace"), text(it, "/name"))),
                configuration: format!("{kind}/{name}"),
                since: since.clone(),
                is_suspended,
                is_held: is_suspended && is_held(configuration),
            }
        });
        webhooks.collect::<Vec<_>>()
    };
    configurations.iter().flat_map(of).collect()
}

/// Asks the API whether it would accept another pod of an API server. If not, the next restart or rollout fails.
pub(super) async fn refusal(client: &kube::Client, objects: &[Object]) -> Option<String> {
    let api_server = objects.iter().find(|object| object.id().is_called("daemonset/kube-apiserver"))?;
    let spec = api_server.value().pointer("/spec/template/spec")?;
    // A busy API says nothing about the pod.
    let refusal = timeout(TIMEOUT, judge_pod(client, spec)).await.ok()?.err()?;
    (!refusal.contains("does not support dry run")).then_some(refusal)
}

impl Admission {
    /// Finds webhooks whose servers are down, and which therefore reject what the cluster itself needs. `refused` is the
    /// response to a test write.
    pub(super) fn blocking_webhooks(&self, refused: Option<&str>, api: &ApiAnswer) -> Vec<Problem> {
        let problem = |(webhook, service, server): (&Webhook, &String, &Server)| {
            let what = format!(
                "webhook `{}` blocks the control plane: {}",
                webhook.name,
                server.cause(service, api)
            );
            Problem::new(what).since(&webhook.since).fixed_by(Fix::suspend(&webhook.configuration))
        };
        self.dead().filter(|(webhook, ..)| self.blocks(webhook, refused, api)).map(problem).collect()
    }

    fn blocks(&self, webhook: &Webhook, refused: Option<&str>, api: &ApiAnswer) -> bool {
        let events = self.rejected(api).map(|(_, event)| text(event, "/message"));
        let mut responses = refused.into_iter().chain(self.refusal.as_deref()).chain(events);
        !webhook.is_suspended && responses.any(|response| names(response, webhook))
    }

    /// Describes the webhooks that concern only applications: one line for each server that is down.
    pub(super) fn warnings(&self, refused: Option<&str>, api: &ApiAnswer) -> Vec<String> {
        let mut warnings = Vec::new();
        for (service, server) in &self.down {
            let own = self.dead().filter(|(_, needed, _)| *needed == service).map(|(webhook, ..)| webhook);
            let own: Vec<_> = own.filter(|webhook| !webhook.is_held).collect();
            let Some(first) = own.first().filter(|_| !own.iter().any(|it| self.blocks(it, refused, api)))
            else {
                continue;
            };
            let more = if own.len() > 1 { format!(" (and {} more)", own.len() - 1) } else { String::new() };
            let effect =
                if own.iter().all(|it| it.is_suspended) { "checks nothing" } else { "rejects its requests" };
            warnings.push(format!("webhook `{}`{more} {effect}: {}", first.name, server.cause(service, api)));
        }
        let mut held: Vec<_> =
            self.webhooks.iter().filter(|it| it.is_held).map(|it| &it.configuration).collect();
        held.dedup();
        warnings.extend(held.into_iter().map(|configuration| {
            format!(
                "`{configuration}` is suspended, since it rejected the control plane; exempt `kube-system` and apply it \
                 again, or remove its annotation `{HOLD}`"
            )
        }));
        warnings
    }

    /// Finds webhooks that kayak has suspended, and whose servers run by now.
    pub(super) fn suspended_webhooks(&self) -> impl Iterator<Item = Problem> {
        let is_due = |webhook: &&Webhook| {
            let is_down = self.dead().any(|(dead, ..)| dead.configuration == webhook.configuration);
            webhook.is_suspended && !webhook.is_held && !is_down
        };
        let mut due: Vec<_> = self.webhooks.iter().filter(is_due).collect();
        due.dedup_by_key(|webhook| &webhook.configuration);
        due.into_iter().map(|webhook| {
            let what = format!(
                "webhook `{}` checks nothing: it is suspended, and its server runs again",
                webhook.name
            );
            Problem::new(what).fixed_by(Fix::up())
        })
    }

    fn dead(&self) -> impl Iterator<Item = (&Webhook, &String, &Server)> {
        self.webhooks.iter().filter_map(|webhook| {
            let (service, server) = self.down.get_key_value(webhook.needs.as_ref()?)?;
            Some((webhook, service, server))
        })
    }

    /// The workloads in `kube-system` whose pods the API rejects, each with its newest event.
    pub(super) fn rejected<'a>(
        &'a self,
        api: &'a ApiAnswer,
    ) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
        let workloads = api.workloads.known().into_iter().flatten();
        let lacking = workloads.filter(|(_, workload)| lacks_pods(workload));
        lacking.filter_map(|((_, name), _)| Some((name.as_str(), rejection(name, &self.not_created)?)))
    }

    /// Reports the rejected workloads of each cause together, unless a dead webhook is the cause.
    pub(super) fn rejections(&self, api: &ApiAnswer) -> Vec<Problem> {
        let mut causes: BTreeMap<Fix, (Vec<String>, &Value)> = BTreeMap::new();
        for (workload, event) in self.rejected(api) {
            let message = text(event, "/message");
            if !self.is_of_dead(message) {
                let (workloads, _) = causes.entry(self.fix(message)).or_insert((Vec::new(), event));
                workloads.push(format!("`{workload}`"));
            }
        }
        let problem = |(fix, (workloads, event)): (Fix, (Vec<String>, &Value))| {
            let what =
                format!("the API rejects pods of {}: {}", workloads.join(", "), text(event, "/message"));
            Problem::new(what).since(&event["firstTimestamp"]).fixed_by(fix)
        };
        // The events are about the same cause.
        let is_known = !causes.is_empty();
        let refusal = self.refusal.iter().filter(|refusal| !is_known && !self.is_of_dead(refusal));
        let refusal = refusal.map(|refusal| {
            let what = format!("the API would reject the next pods of the control plane: {refusal}");
            Problem::new(what).fixed_by(self.fix(refusal))
        });
        refusal.chain(causes.into_iter().map(problem)).collect()
    }

    pub(super) fn is_of_dead(&self, message: &str) -> bool {
        self.dead().any(|(webhook, ..)| !webhook.is_suspended && names(message, webhook))
    }

    /// Returns the command that suspends the webhook which a message names.
    pub(super) fn fix_of_webhook(&self, message: &str) -> Option<Fix> {
        let webhook =
            self.webhooks.iter().find(|webhook| !webhook.is_suspended && names(message, webhook))?;
        Some(Fix::suspend(&webhook.configuration))
    }

    /// If the cause is gone, `kayak up` makes the controllers retry at once.
    fn fix(&self, message: &str) -> Fix {
        if let Some(fix) = self.fix_of_webhook(message) {
            return fix;
        }
        if message.contains("violates PodSecurity") {
            return Fix::revert("namespace/kube-system");
        }
        if self.limits.is_empty() {
            return Fix::up();
        }
        Fix::delete(&format!("-n kube-system {}", self.limits.join(" ")))
    }
}

fn names(message: &str, webhook: &Webhook) -> bool {
    message.contains(&format!("\"{}\"", webhook.name))
}

#[cfg(test)]
mod tests {
    use kayak_core::plan::Fact;
    use serde_json::json;

    use super::super::ask::tests::answers;
    use super::*;

    fn configuration(policy: &str) -> Value {
        json!({
            "metadata": { "name": "policies" },
            "webhooks": [{
                "name": "check.example.com",
                "failurePolicy": policy,
                "clientConfig": { "service": { "namespace": "policy", "name": "checker" } },
            }],
        })
    }

    #[test]
    fn cause_of_rejected_pods_is_one_line_with_its_fix() {
        let mut api = answers(&[]).api;
        let deployment =
            |updated: u32| json!({ "spec": { "replicas": 1 }, "status": { "updatedReplicas": updated } });
        let workloads = [("coredns", 0), ("kube-scheduler", 0), ("kube-controller-manager", 1)];
        api.workloads =
            Fact::Known(workloads.map(|(n, u)| (("Deployment", n.to_owned()), deployment(u))).into());
        let revert = Fix::revert("namespace/kube-system");
        let suspend = Fix::suspend("validatingwebhookconfiguration/policies");
        let limits = Fix::delete("-n kube-system limitrange/small resourcequota/few");
        let limited = vec!["limitrange/small".to_owned(), "resourcequota/few".into()];
        let table = [
            ("pods \"a\" is forbidden: exceeded quota: few", "Fail", limited, Some(limits)),
            ("pods \"a\" is forbidden: exceeded quota: few", "Fail", Vec::new(), Some(Fix::up())),
            ("pods \"a\" is forbidden: violates PodSecurity \"baseline\"", "Fail", Vec::new(), Some(revert)),
            ("admission webhook \"check.example.com\" denied it", "Ignore", Vec::new(), Some(suspend)),
            // The line about the dead webhook names the cause already.
            ("failed calling webhook \"check.example.com\"", "Fail", Vec::new(), None),
        ];
        for (message, policy, limits, fix) in table {
            let event = |name: &str| json!({ "involvedObject": { "name": format!("{name}-7d9") }, "message": message });
            let mut admission = Admission {
                webhooks: webhooks("validatingwebhookconfiguration", &[configuration(policy)]),
                refusal: Some(message.into()),
                not_created: workloads.map(|(name, _)| event(name)).into(),
                limits,
                down: [("policy/checker".to_owned(), Server::Absent)].into(),
            };
            let pods = [
                "rejects pods of `coredns`, `kube-scheduler`",
                "would reject the next pods of the control plane",
            ];
            for pods in pods {
                let found = admission.rejections(&api).into_iter().map(|it| (it.what, it.fix));
                let expected = fix.clone().map(|fix| (format!("the API {pods}: {message}"), Some(fix)));
                assert_eq!(found.collect::<Vec<_>>(), expected.into_iter().collect::<Vec<_>>(), "{message}");
                admission.not_created.clear();
            }
        }
    }
}
