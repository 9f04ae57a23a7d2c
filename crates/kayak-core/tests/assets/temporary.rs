//! How the temporary control plane may differ from the self-hosted one.

use std::collections::BTreeSet;

use kayak_core::config::ControllerLabel;
use kayak_core::object::Object;
use kayak_core::render::component::{self, Component};
use kayak_core::render::workload;
use serde_json::Value;

use crate::common::{assets, cluster, keys};
use crate::{OVERRIDES, text};

#[test]
fn temporary_and_self_hosted_control_plane_differ_only_in_allowed_fields() {
    for yaml in ["", OVERRIDES] {
        let cluster = cluster(yaml);
        let temporary = component::temporary(&cluster, &keys(&cluster)).unwrap();
        let own = component::control_plane(&cluster, &keys(&cluster)).unwrap();
        temporary.iter().zip(&own).for_each(|(temporary, own)| differs_as_allowed(temporary, own));
    }
}

fn differs_as_allowed(temporary: &Component, component: &Component) {
    let temporary_command = temporary.command.clone();
    let temporary = workload::temporary_pod(temporary)["spec"].clone();
    let workload = workload::workload(component, &ControllerLabel::default()).unwrap();
    let own = workload.value().pointer("/spec/template/spec").unwrap().clone();
    let mut differing = BTreeSet::new();
    differences("", &temporary, &own, &mut differing);
    let allowed = [
        "/containers/0/livenessProbe",
        "/automountServiceAccountToken",
        "/containers/0/resources/limits",
        "/containers/0/resources/requests/cpu",
        "/containers/0/resources/requests/memory",
        "/containers/0/startupProbe",
        "/nodeSelector",
        "/terminationGracePeriodSeconds",
        "/topologySpreadConstraints",
    ];
    // Flags are compared below.
    for path in differing.iter().filter(|path| !path.starts_with("/containers/0/args")) {
        assert!(allowed.contains(&path.as_str()), "{} differs in {path}", component.name);
    }
    let temporary_flags = component::temporary_flags(component.name);
    let in_common = |command: &[String]| -> Vec<String> {
        let flag = |argument: &str| argument.trim_start_matches("--").split('=').next().unwrap().to_owned();
        let is_common = |argument: &&String| temporary_flags.iter().all(|(name, _)| *name != flag(argument));
        command.iter().filter(is_common).cloned().collect()
    };
    assert_eq!(
        in_common(&temporary_command),
        in_common(&component.command),
        "{} has other flags",
        component.name
    );
    for (name, value) in temporary_flags {
        assert!(temporary_command.contains(&format!("--{name}={value}")), "{temporary_command:?}");
    }
}

fn differences(path: &str, a: &Value, b: &Value, found: &mut BTreeSet<String>) {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            for key in a.keys().chain(b.keys()).collect::<BTreeSet<_>>() {
                let null = &Value::Null;
                differences(
                    &format!("{path}/{key}"),
                    a.get(key).unwrap_or(null),
                    b.get(key).unwrap_or(null),
                    found,
                );
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (index, (a, b)) in a.iter().zip(b).enumerate() {
                differences(&format!("{path}/{index}"), a, b, found);
            }
        }
        _ if a == b => {}
        _ => {
            found.insert(path.to_owned());
        }
    }
}

#[test]
fn temporary_control_plane_references_no_objects_and_has_requests_but_no_limits() {
    for (path, content) in assets("").files.iter().chain(&assets(OVERRIDES).files) {
        if path.starts_with("bootstrap-manifests/") {
            let pod = Object::parse_all(&text(content)).unwrap().remove(0);
            let requests = &pod.value()["spec"]["containers"][0]["resources"]["requests"];
            assert!(requests["cpu"].is_string() && requests["memory"].is_string(), "{path}: {requests}");
            let pod = pod.value().to_string();
            for word in ["secretName", "configMap", "serviceAccountName", "limits"] {
                assert!(!pod.contains(word), "{path} has {word}");
            }
        }
    }
}
