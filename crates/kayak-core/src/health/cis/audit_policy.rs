//! Evaluates an audit policy like the API server (`pkg/audit/policy/checker.go` of k8s.io/apiserver): the first rule that
//! matches a request decides.

use serde_json::Value;

use crate::object::list;

pub(crate) struct Request<'a> {
    pub(crate) user: &'a str,
    pub(crate) group: &'a str,
    pub(crate) verb: &'a str,
    pub(crate) api_group: &'a str,
    /// With the subresource, such as `pods/exec`.
    pub(crate) resource: &'a str,
}

/// Requests that matter for security: verbs, API group, resource.
const RELEVANT: [(&[&str], &str, &str); 16] = [
    (&["get", "list", "watch", "create", "update", "patch", "delete"], "", "secrets"),
    (&["create", "update", "patch", "delete"], "", "configmaps"),
    (&["create"], "", "serviceaccounts/token"),
    (&["create"], "authentication.k8s.io", "tokenreviews"),
    (&["create", "update", "patch", "delete"], "", "pods"),
    (&["create", "update", "patch", "delete"], "apps", "deployments"),
    (&["get", "create"], "", "pods/exec"),
    (&["get", "create"], "", "pods/attach"),
    (&["get", "create"], "", "pods/portforward"),
    (&["get", "create"], "", "pods/proxy"),
    (&["get", "create"], "", "services/proxy"),
    (&["get", "create"], "", "nodes/proxy"),
    (&["update", "patch"], "", "nodes/status"),
    (&["create", "update", "patch", "delete"], "", "services"),
    (&["create", "update", "patch", "delete"], "discovery.k8s.io", "endpointslices"),
    (&["create", "update", "patch", "delete"], "rbac.authorization.k8s.io", "clusterrolebindings"),
];

/// Returns the relevant requests that a policy does not log, or logs with the content of Secrets.
pub(crate) fn missed(policy: &Value) -> Vec<String> {
    let requests =
        RELEVANT.iter().flat_map(|(verbs, group, resource)| verbs.iter().map(move |v| (v, group, resource)));
    let is_missed = |&(verb, api_group, resource): &(&&str, &&str, &&str)| {
        let request = Request { user: "anna", group: "system:authenticated", verb, api_group, resource };
        let level = level(policy, &request);
        level == "None" || *resource == "secrets" && level != "Metadata"
    };
    requests.filter(is_missed).map(|(verb, _, resource)| format!("{verb} {resource}")).collect()
}

/// Returns the level at which a policy logs a request.
pub(crate) fn level<'a>(policy: &'a Value, request: &Request<'_>) -> &'a str {
    let mut matching = list(&policy["rules"]).filter(|rule| matches(rule, request));
    matching.next().and_then(|rule| rule["level"].as_str()).unwrap_or("None")
}

fn matches(rule: &Value, request: &Request<'_>) -> bool {
    let allows = |field: &str, value: &str| {
        let list = rule[field].as_array().filter(|list| !list.is_empty());
        list.is_none_or(|list| list.iter().any(|item| item == value))
    };
    let resources = rule["resources"].as_array().filter(|list| !list.is_empty());
    let matches_resource = match resources {
        Some(resources) => resources.iter().any(|resource| is_of(resource, request)),
        None => rule["nonResourceURLs"].as_array().is_none_or(Vec::is_empty),
    };
    allows("users", request.user)
        && allows("userGroups", request.group)
        && allows("verbs", request.verb)
        && matches_resource
}

fn is_of(resources: &Value, request: &Request<'_>) -> bool {
    let names = resources["resources"].as_array().filter(|names| !names.is_empty());
    let is_it = |name: &str| match request.resource.split_once('/') {
        _ if name == "*" || name == request.resource => true,
        Some((resource, subresource)) => {
            name.strip_prefix("*/") == Some(subresource) || name.strip_suffix("/*") == Some(resource)
        }
        None => false,
    };
    // Rules for single objects do not apply to all objects.
    resources["group"].as_str().unwrap_or_default() == request.api_group
        && resources["resourceNames"].as_array().is_none_or(Vec::is_empty)
        && names.is_none_or(|names| names.iter().filter_map(Value::as_str).any(is_it))
}
