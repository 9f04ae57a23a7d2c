//! The CIS benchmark, evaluated for rendered clusters and for objects of users.

#![expect(clippy::unwrap_used, reason = "tests")]

mod common;

use std::collections::{BTreeMap, BTreeSet};

use common::{assets, cluster, keys};
use kayak_core::health::cis::facts::{SETTINGS, flags, paths, settings};
use kayak_core::health::cis::{ACCEPTED, ClusterFacts, FileFact, NodeFacts, Process, Row, Verdict, evaluate};
use kayak_core::object::Object;
use kayak_core::render::assets::Content;
use kayak_core::render::component::{self, Component};
use serde_json::{Value, json};

/// A process as it would be if the component ran.
fn process(component: &Component) -> Process {
    let flags = flags(&component.command);
    let content = |path: &str| {
        let name = path.rsplit('/').next()?;
        let secret = component.secrets.get(name).map(|secret| secret.expose().to_owned());
        secret.or_else(|| component.config.get(name).cloned())
    };
    let read = |flag: &str| Some((flag.to_owned(), settings(flag, &content(flags.get(flag)?)?)?));
    let settings: BTreeMap<_, _> = SETTINGS.into_iter().filter_map(read).collect();
    let named = flags.values().map(String::as_str).chain(settings.values().flat_map(paths));
    let file = |path: &str| Some(FileFact::new(path, 0o400, 0, 0).with_digest(content(path)?.as_bytes()));
    let files = named.filter_map(file).collect();
    Process { program: component.command[0].clone(), flags, files, settings }
}

/// What would be found of a cluster with this configuration.
fn facts(yaml: &str) -> ClusterFacts {
    let cluster = cluster(yaml);
    let keys = keys(&cluster);
    let mut components = component::self_hosted(&cluster, &keys).unwrap();
    components.push(component::member(&cluster, &cluster.nodes[0], &keys).unwrap());
    let mut processes: Vec<_> = components.iter().map(process).collect();
    for process in &mut processes {
        // `kayak instance` puts the instance's own address there.
        if let Some(address) = process.flags.get_mut("bind-address") {
            *address = "127.64.1.2".into();
        }
    }
    let assets = assets(yaml);
    let Content::File(kubelet) =
        assets.node_files("controller-0")["/etc/kubernetes/kubelet/config.yaml"].clone()
    else {
        panic!("a link")
    };
    let kubelet = settings("config", std::str::from_utf8(&kubelet).unwrap()).unwrap();
    processes.push(Process {
        program: "kubelet".into(),
        settings: [("config".to_owned(), kubelet)].into(),
        ..Process::default()
    });
    let mut facts = ClusterFacts {
        nodes: vec![NodeFacts { name: "controller-0".into(), processes, files: Vec::new() }],
        admin_groups: vec!["kayak:admins".into(), "system:authenticated".into()],
        ..ClusterFacts::default()
    };
    for object in assets.objects().unwrap() {
        add(&mut facts, &object);
    }
    facts
}

fn add(facts: &mut ClusterFacts, object: &Object) {
    let kinds =
        ["Namespace", "Pod", "ServiceAccount", "ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"];
    if let Some(kind) = kinds.into_iter().find(|kind| *kind == object.id().kind) {
        facts.objects.entry(kind).or_default().push(object.value().clone());
    }
}

fn row(facts: &ClusterFacts, id: &str) -> Row {
    evaluate(facts).into_iter().find(|row| row.id == id).unwrap()
}

#[test]
fn rendered_clusters_fail_no_check_without_a_reason() {
    for yaml in ["", "profile: home", "podSecurity: restricted", "network: { provider: none }"] {
        let rows = evaluate(&facts(yaml));
        assert_eq!(rows.len(), 131);
        assert_eq!(rows.iter().map(|row| row.id).collect::<BTreeSet<_>>().len(), 131);
        let failed: Vec<_> = rows.iter().filter(|row| row.is_unexplained()).collect();
        assert!(failed.is_empty(), "{yaml}: {failed:#?}");
    }
}

#[test]
fn settings_that_weaken_the_cluster_are_found() {
    let weak = facts(
        "components: { kube-apiserver: { extraArgs: { profiling: true, audit-log-maxage: 7, tls-cipher-suites: [TLS_RSA_WITH_AES_128_CBC_SHA] } } }\n\
         kubelet: { config: { podPidsLimit: -1, seccompDefault: null, authentication: { anonymous: { enabled: true } } } }",
    );
    let failed: Vec<_> =
        evaluate(&weak).iter().filter(|row| row.is_unexplained()).map(|row| row.id).collect();
    assert_eq!(failed, ["1.2.15", "1.2.17", "1.2.29", "4.2.1", "4.2.13", "4.2.14"]);
}

#[test]
fn files_that_others_may_read_are_found() {
    let mut facts = facts("");
    let path = "/etc/kubernetes/manifests/etcd.yaml";
    for (mode, user, expected) in [(0o600, 0, ["pass", "pass"]), (0o644, 1000, ["fail", "fail"])] {
        facts.nodes[0].files = vec![FileFact::new(path, mode, user, 0)];
        assert_eq!(["1.1.7", "1.1.8"].map(|id| row(&facts, id).result.to_string()), expected);
    }
    assert_eq!(row(&facts, "1.1.1").result, Verdict::NotApplicable);
}

#[test]
fn podsecurity_setting_decides_what_namespaces_enforce() {
    let results =
        |yaml: &str| ["5.2.1", "5.2.2", "5.2.7"].map(|id| row(&with_namespace(facts(yaml)), id).result);
    assert_eq!(results(""), [Verdict::Pass, Verdict::Fail, Verdict::Fail]);
    assert_eq!(results("podSecurity: baseline"), [Verdict::Pass, Verdict::Pass, Verdict::Fail]);
    assert_eq!(results("podSecurity: restricted"), [Verdict::Pass; 3]);
}

#[test]
fn namespace_that_allows_more_than_the_setting_is_not_excused() {
    let unexplained = |setting: &str, label: &str| {
        let mut facts = with_namespace(facts(&format!("podSecurity: {setting}")));
        let metadata = json!({ "name": "lab", "labels": { "pod-security.kubernetes.io/enforce": label } });
        add(&mut facts, &object(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata })));
        ["5.2.2", "5.2.7"].map(|id| row(&facts, id).is_unexplained())
    };
    assert_eq!(unexplained("privileged", "privileged"), [false, false]);
    assert_eq!(unexplained("baseline", "baseline"), [false, false]);
    assert_eq!(unexplained("baseline", "privileged"), [true, true]);
    assert_eq!(unexplained("restricted", "baseline"), [false, true]);
}

#[test]
fn failures_with_another_cause_are_not_excused() {
    let mut facts = with_namespace(facts(""));
    for (user, is_unexplained) in [(0, false), (1000, true)] {
        facts.nodes[0].files = vec![FileFact::new(kayak_core::base::paths::ETCD_DATA_DIR, 0o700, user, 0)];
        let row = row(&facts, "1.1.12");
        assert_eq!((row.result, row.is_unexplained()), (Verdict::Fail, is_unexplained));
    }
    let unexplained =
        |facts: &ClusterFacts| ["1.2.11", "5.2.2", "5.2.7"].map(|id| row(facts, id).is_unexplained());
    assert_eq!(unexplained(&facts), [false; 3]);
    for process in &mut facts.nodes[0].processes {
        process.flags.insert("disable-admission-plugins".into(), "PodSecurity".into());
    }
    assert_eq!(unexplained(&facts), [false, true, true]);
    facts.nodes[0].processes.retain(|process| process.program != "kube-apiserver");
    assert_eq!(unexplained(&facts), [true; 3]);
}

#[test]
fn every_spelling_of_zero_and_false_is_understood() {
    for (value, expected) in
        [("0", "fail"), ("0s", "fail"), ("0h0m0.0s", "fail"), ("4h0m0s", "pass"), ("0.5s", "pass")]
    {
        let facts = facts(&format!("kubelet: {{ config: {{ streamingConnectionIdleTimeout: '{value}' }} }}"));
        assert_eq!(row(&facts, "4.2.5").result.to_string(), expected, "{value}");
    }
    let mut facts = facts("");
    for process in &mut facts.nodes[0].processes {
        process.flags.extend(
            [("auto-tls", "1"), ("profiling", "False")].map(|(flag, value)| (flag.into(), value.into())),
        );
    }
    assert_eq!(["2.3", "1.2.15"].map(|id| row(&facts, id).result), [Verdict::Fail, Verdict::Pass]);
}

fn with_namespace(mut facts: ClusterFacts) -> ClusterFacts {
    add(
        &mut facts,
        &object(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "web" } })),
    );
    facts
}

fn object(value: Value) -> Object {
    Object::new(value).unwrap()
}

#[test]
fn rights_of_people_are_shown_and_those_of_everybody_fail() {
    const RBAC: &str = "rbac.authorization.k8s.io";
    let mut facts = facts("");
    assert_eq!(row(&facts, "5.1.2").result, Verdict::Pass);
    add(
        &mut facts,
        &object(json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": { "name": "reader", "namespace": "web" },
            "rules": [{ "apiGroups": [""], "resources": ["secrets"], "verbs": ["get"] }],
        })),
    );
    for (name, subject, expected) in [
        ("anna", json!({ "kind": "User", "apiGroup": RBAC, "name": "anna" }), (Verdict::Manual, "user anna")),
        (
            "all",
            json!({ "kind": "Group", "apiGroup": RBAC, "name": "system:authenticated" }),
            (Verdict::Fail, "group system:"),
        ),
    ] {
        add(
            &mut facts,
            &object(json!({
                "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": { "name": name, "namespace": "web" },
                "roleRef": { "apiGroup": RBAC, "kind": "Role", "name": "reader" }, "subjects": [subject],
            })),
        );
        let row = row(&facts, "5.1.2");
        assert!(row.result == expected.0 && row.found.contains(expected.1), "{row:?}");
    }
}

#[test]
fn reasons_are_the_documented_ones() {
    let document = include_str!("../../../docs/security.md");
    for (id, reason) in ACCEPTED.iter().flat_map(|it| it.checks.iter().map(|id| (id, it.reason))) {
        assert!(
            document.contains(&format!("| {id} | {reason} |")),
            "docs/security.md lacks: | {id} | {reason} |"
        );
    }
}
