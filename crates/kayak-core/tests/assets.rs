//! Rendered files.

#![expect(clippy::unwrap_used, reason = "tests")]

mod common;
#[path = "assets/temporary.rs"]
mod temporary;

use std::collections::BTreeSet;
use std::fmt::Write as _;

use common::{assets, cluster, keys};
use kayak_core::base::paths::SECRETS_DIR;
use kayak_core::cluster::{Cluster, MachineFacts, Node, Role};
use kayak_core::operations::upgrade::rehearsal::api_server;
use kayak_core::pki::{Authority, certificates, use_of};
use kayak_core::render::assets::{Assets, CLUSTER_FILE, Content, RENDERED, is_secret};
use kayak_core::render::{component, workload};
use serde_json::Value;

fn text(content: &Content) -> String {
    match content {
        Content::File(bytes) => String::from_utf8(bytes.clone()).unwrap(),
        Content::Link(target) => format!("link to {target}\n"),
    }
}

/// A file without the digests of its objects, which change with every edit.
fn reviewed(content: &Content) -> String {
    let text = text(content);
    let lines = text.lines().filter(|line| !line.contains("kayak/applied: "));
    lines.fold(String::new(), |text, line| text + line + "\n")
}

#[test]
fn list_of_files() {
    let mut list = String::new();
    for path in assets("").files.keys() {
        writeln!(list, "{} {path}", if is_secret(path) { "0600" } else { "0644" }).unwrap();
    }
    insta::assert_snapshot!("files", list);
}

#[test]
fn content_of_public_files() {
    for (path, content) in &assets("").files {
        let shown = ["manifests/", "bootstrap-manifests/", "nodes/"].iter().any(|dir| path.starts_with(dir));
        if shown && !is_secret(path) {
            insta::assert_snapshot!(path.replace('/', "__"), reviewed(content));
        }
    }
}

#[test]
fn host_network_keeps_sysctls_and_listens_only_at_its_address() {
    let rendered = assets("network: { mode: host, interface: tun0 }");
    for (path, content) in &rendered.files {
        // An admission policy compares an annotation with this address.
        let text = text(content).replace("== '0.0.0.0'", "");
        let everywhere = ["0.0.0.0", "[::]"].into_iter().find(|address| text.contains(address));
        assert_eq!(everywhere, None, "{path}");
    }
    let node: Value =
        serde_json::from_str(&text(&rendered.files["nodes/controller-0/etc/kubernetes/kayak/node.json"]))
            .unwrap();
    assert_eq!(node["address"], "10.8.0.1");
    assert_eq!(node["sysctls"], serde_json::json!({}));
}

/// The API server does not start with a plugin that is both enabled and disabled.
#[test]
fn admission_plugins_can_be_disabled() {
    let plugins = |yaml: &str| {
        let cluster = cluster(yaml);
        let server = component::control_plane(&cluster, &keys(&cluster)).unwrap().remove(0);
        server.command.into_iter().find(|flag| flag.starts_with("--enable-admission-plugins=")).unwrap()
    };
    assert!(plugins("").ends_with("=NodeRestriction,DenyServiceExternalIPs,EventRateLimit"));
    let disabled = "components: { kube-apiserver: { extraArgs: { disable-admission-plugins: DenyServiceExternalIPs } } }";
    assert!(plugins(disabled).ends_with("=NodeRestriction,EventRateLimit"));
}

#[test]
fn flannel_gets_the_nodes_addresses_of_both_families() {
    let both = "pods: [10.244.0.0/16, 'fd00:244::/56'], services: [10.96.0.0/16, 'fd00:96::/112']";
    let cluster = cluster(&format!("network: {{ mode: host, interface: tun0, {both} }}"));
    let flannel = (component::flannel::NETWORK.component)(&cluster, &keys(&cluster)).unwrap();
    let object = workload::workload(&flannel, &cluster.config.controller_label).unwrap();
    let container = &object.value()["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["command"], serde_json::json!(["sh"]));
    assert_eq!(container["env"][1]["valueFrom"]["fieldRef"]["fieldPath"], "status.hostIPs");
    // Runs the container's command with `echo` instead of flannel.
    let words = container["args"].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
    let words: Vec<_> = words.map(|word| word.replace("exec flanneld", "exec echo")).collect();
    for (own, pattern) in
        [("10.8.0.1,fd00:8::1", "^(10.8.0.1|fd00:8::1)$"), ("fd00:8::1", "^(fd00:8::1|fd00:8::1)$")]
    {
        let output = std::process::Command::new("sh").args(&words).env("NODE_IPS", own).output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        assert!(output.starts_with(&format!("--iface-regex={pattern} --kube-subnet-mgr ")), "{output}");
        assert!(!output.contains("--iface="), "{output}");
    }
}

#[test]
fn single_node_opens_no_tunnel_port() {
    let mut cluster = cluster("network: { mode: host, interface: tun0 }");
    let backend = |cluster: &Cluster| {
        let flannel = (component::flannel::NETWORK.component)(cluster, &keys(cluster)).unwrap();
        serde_json::from_str::<Value>(&flannel.config["net-conf.json"]).unwrap()["Backend"]["Type"].clone()
    };
    assert_eq!(backend(&cluster), "alloc");
    assert!(cluster.host_network().unwrap().wildcard_ports.is_empty());
    cluster.nodes.push(Node {
        name: "worker-0".into(),
        role: Role::Worker,
        address: [10, 8, 0, 2].into(),
        second_address: None,
    });
    assert_eq!(backend(&cluster), "vxlan");
    assert_eq!(cluster.host_network().unwrap().wildcard_ports, [8472]);
}

#[test]
fn rendering_twice_gives_the_same_bytes() {
    assert!(assets("") == assets(""));
}

#[test]
fn assets_round_trip() {
    let rendered = assets("");
    let read = Assets::from_files(rendered.files.clone()).unwrap();
    assert!(read == rendered);
}

/// A change would restart the static pod.
#[test]
fn etcds_pod_does_not_depend_on_the_number_of_nodes() {
    let (one, three) = (assets(""), assets("controllers: 3\nworkers: 1\n"));
    let pod = "nodes/controller-0/etc/kubernetes/manifests/etcd.yaml";
    assert_eq!(text(&one.files[pod]), text(&three.files[pod]));
    let members =
        |assets: &Assets| text(&assets.files["nodes/controller-0/etc/kubernetes/etcd/members.json"]);
    assert_ne!(members(&one), members(&three));
    let on_worker = |path: &&String| path.starts_with("nodes/worker-0/") && path.contains("etcd");
    assert_eq!(three.files.keys().find(on_worker), None);
}

#[test]
fn private_keys_are_only_in_secret_files() {
    let rendered = assets("");
    for (path, content) in &rendered.files {
        if text(content).contains("PRIVATE KEY") || text(content).contains("ENCRYPTION KEY") {
            assert!(is_secret(path), "{path} has a key and is not secret");
        }
    }
}

/// Users who may read Secrets or pods must not control the cluster.
#[test]
fn objects_contain_no_private_keys() {
    for yaml in ["", "join: true\ncontrollers: 1\nnetwork: { mode: host, interface: tun0 }"] {
        for object in assets(yaml).objects().unwrap() {
            assert_ne!(object.id().kind, "Secret");
            let text = object.value().to_string();
            assert!(!text.contains("PRIVATE KEY") && !text.contains("ENCRYPTION KEY"), "{}", object.id());
        }
    }
}

#[test]
fn only_controllers_have_the_control_planes_keys() {
    let rendered = assets("controllers: 2\nworkers: 1\n");
    let keys = |node: &str| {
        let files = rendered.node_files(node);
        let shared = files.keys().filter_map(|path| path.strip_prefix(&format!("{SECRETS_DIR}/")));
        shared.filter(|path| !path.starts_with("etcd/")).map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let (one, other) = (keys("controller-0"), keys("controller-1"));
    for key in ["ca", "etcd-ca", "front-proxy-ca", "service-account", "encryption"] {
        assert!(one.contains(&format!("pki/{key}.key")), "{key}: {one:?}");
    }
    assert_eq!(one, other);
    assert_eq!(keys("worker-0"), BTreeSet::new());
}

#[test]
fn directory_without_cluster_file_is_refused() {
    assert!(Assets::from_files(std::collections::BTreeMap::new()).is_err());
}

/// Overrides of all kinds.
const OVERRIDES: &str = r#"
components:
  kube-apiserver:
    extraArgs: { audit-log-maxsize: 33, runtime-config: [a/v1=true, b/v1=false], profiling: true, event-ttl: 2h }
    env: { GOGC: 70 }
    resources: { requests: { cpu: 1 }, limits: { memory: 200Mi } }
  kube-scheduler: { extraArgs: { v: 4 }, resources: { limits: { cpu: 1 } } }
  etcd: { extraArgs: { quota-backend-bytes: 4294967296 }, env: { GOGC: 80 }, resources: { limits: { memory: 1Gi } } }
  kube-proxy: { extraArgs: { v: 2 }, config: { nftables: { masqueradeAll: true }, nodePortAddresses: null } }
  flannel: { env: { EVENT_QUEUE_DEPTH: 100 } }
  coredns: { extraArgs: { quiet: true }, corefile: ".:53 { whoami }" }
kubelet:
  config: { maxPods: 50, evictionHard: { nodefs.available: 5%, imagefs.available: null } }
  extraArgs: { v: 4 }
  env: { GOGC: 90 }
nodes:
  - name: controller-0
    labels: { example.com/disk: ssd }
    taints: [{ key: example.com/quiet, effect: PreferNoSchedule }]
"#;

#[test]
fn overrides_change_only_their_settings() {
    let (plain, desired) = (assets(""), assets(OVERRIDES));
    assert!(plain.files.keys().eq(desired.files.keys()));
    let mut changes = String::new();
    let reported = |path: &&String| ![CLUSTER_FILE, RENDERED].contains(&path.as_str());
    for path in desired.files.keys().filter(reported) {
        let (before, after) = (reviewed(&plain.files[path]), reviewed(&desired.files[path]));
        let lacks = |text: &str, line: &str| !text.lines().any(|other| other == line);
        let gone = before.lines().filter(|line| lacks(&after, line)).map(|line| format!("-{line}"));
        let new = after.lines().filter(|line| lacks(&before, line)).map(|line| format!("+{line}"));
        let lines: Vec<_> = gone.chain(new).filter(|line| !line.contains("kayak/inputs")).collect();
        if !lines.is_empty() {
            writeln!(changes, "{path}\n{}", lines.join("\n")).unwrap();
        }
    }
    insta::assert_snapshot!("overrides", changes);
}

#[test]
fn former_version_gets_no_feature_gate_that_it_does_not_know() {
    let mut cluster = cluster("");
    let mut gates = |version: &str| {
        cluster.images.kubernetes_version = version.into();
        let components = component::control_plane(&cluster, &keys(&cluster)).unwrap();
        let flags = components.iter().flat_map(|component| &component.command);
        flags.filter(|flag| flag.starts_with("--feature-gates=ControllerManagerRelease")).count()
    };
    assert_eq!((gates("v1.35.12"), gates("v1.36.7")), (0, 1));
}

#[test]
fn configuration_overrides_the_profile() {
    let yaml = "profile: home\ncomponents:\n  kube-apiserver:\n    env: { GOGC: 80 }\n    extraArgs: { max-requests-inflight: 7 }\nkubelet:\n  env: { GOGC: 90 }\n";
    let rendered = assets(yaml);
    let file = |path: &str| text(&rendered.files[path]);
    let api: Value = serde_saphyr::from_str(&file("manifests/20-kube-apiserver.yaml")).unwrap();
    let container = api.pointer("/spec/template/spec/containers/0").unwrap();
    let garbage: Vec<_> =
        container["env"].as_array().unwrap().iter().filter(|env| env["name"] == "GOGC").collect();
    assert_eq!(garbage, [&serde_json::json!({ "name": "GOGC", "value": "80" })]);
    let arguments = container["args"].to_string();
    assert!(arguments.contains("--max-requests-inflight=7\""), "{arguments}");
    assert!(arguments.contains("--max-mutating-requests-inflight=50\""), "{arguments}");
    let node: Value =
        serde_json::from_str(&file("nodes/controller-0/etc/kubernetes/kayak/node.json")).unwrap();
    let units: Vec<_> =
        node["units"].as_array().unwrap().iter().map(|unit| (&unit["name"], &unit["env"]["GOGC"])).collect();
    let words = ["containerd", "25", "kubelet", "90"].map(Value::from);
    assert_eq!(units, [(&words[0], &words[1]), (&words[2], &words[3])]);
}

#[test]
fn table_of_certificates() {
    let mut table = String::new();
    for c in certificates(&cluster("api:\n  extraNames: [k.example]\n  extraAddresses: [192.0.2.7]\n")) {
        let (groups, names) = (c.organizations.join(","), c.names.join(","));
        let addresses: Vec<_> = c.addresses.iter().map(ToString::to_string).collect();
        let (id, ca, user, usage) = (c.id, c.authority, c.common_name, c.usage);
        writeln!(
            table,
            "{id}: {ca:?} {usage:?} CN={user} O={groups} {names} {} {}d",
            addresses.join(","),
            c.days
        )
        .unwrap();
    }
    insta::assert_snapshot!("certificates", table);
}

#[test]
fn user_of_every_certificate_is_listed() {
    let cluster = cluster("controllers: 1\nworkers: 1\n");
    let roots = Authority::ALL.map(|ca| ca.id().to_owned()).into_iter();
    for id in roots.chain(certificates(&cluster).into_iter().map(|spec| spec.id)) {
        assert!(use_of(&id).is_some(), "{id}");
    }
    assert_eq!(use_of("worker-0-kubelet-serving").unwrap().renewed_by, "the kubelet");
}

#[test]
fn coredns_forwards_only_with_egress() {
    let corefile = |yaml| text(&assets(yaml).files["manifests/11-config.yaml"]);
    assert!(corefile("").contains("forward . 192.0.2.53 {"), "loopback addresses are skipped");
    assert!(!corefile("network:\n  egress: false\n").contains("forward"));
    for servers in ["[127.0.0.1]", "['::1', 192.0.2.53]", "['2001:db8::53']"] {
        let corefile = text(
            &assets(&format!("network: {{ nameservers: {servers} }}")).files["manifests/11-config.yaml"],
        );
        assert!(corefile.contains("forward . 169.254.53.53 {"), "only the machine reaches {servers}");
    }
}

#[test]
fn kept_assets_follow_the_name_servers_of_the_machine() {
    let machine = |nameservers: &[[u8; 4]]| MachineFacts {
        nameservers: nameservers.iter().copied().map(Into::into).collect(),
        ..MachineFacts::default()
    };
    let mut kept = assets("");
    kept.follow_nameservers(&machine(&[]));
    assert!(kept == assets(""), "the machine has no network yet");

    let new = machine(&[[192, 0, 2, 99], [192, 0, 2, 98]]);
    kept.follow_nameservers(&new);
    let cluster = Cluster { nameservers: new.nameservers, ..cluster("") };
    let rendered = Assets::render(&cluster, &keys(&cluster)).unwrap();
    assert!(kept.cluster == cluster);
    assert!(kept.node_files("controller-0") == rendered.node_files("controller-0"));
    let values = |assets: &Assets| {
        assets.objects().unwrap().iter().map(|object| object.value().clone()).collect::<Vec<_>>()
    };
    assert_eq!(values(&kept), values(&rendered));
}

#[test]
fn controllers_serve_the_api_at_the_virtual_ip() {
    let vip = "10.254.0.250";
    let assets = assets(&format!("controllers: 3\nworkers: 1\napi: {{ vip: {vip} }}\n"));
    assert!(assets.cluster.api_url().contains(vip));
    for node in &assets.cluster.nodes {
        let path = format!("nodes/{}{}", node.name, kayak_core::base::paths::NODE_CONFIG);
        let config: Value = serde_json::from_str(&text(&assets.files[&path])).unwrap();
        let served = config["frontends"][0]["own"].to_string().contains(&format!("{vip}:6443"));
        assert_eq!(served, node.role == Role::Controller, "{config}");
        assert_eq!(config["controller"]["vip"] == vip, served, "{config}");
    }
    let api = certificates(&assets.cluster).into_iter().find(|c| c.id == "kube-apiserver").unwrap();
    assert!(api.addresses.iter().any(|address| address.to_string() == vip));
}

#[test]
fn rehearsed_api_server_uses_its_own_directory_and_no_real_etcd() {
    let program = api_server(&assets("{}"), "/tmp/x".into(), 1234).unwrap();
    assert_eq!(program.command[0], "kube-apiserver");
    let files =
        program.command.iter().filter_map(|argument| argument.split_once("=/")?.1.strip_prefix("tmp/x/"));
    let missing: Vec<_> = files.filter(|name| !program.files.contains_key(*name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
    let others: Vec<_> =
        program.command.iter().filter(|it| it.contains("=/etc") || it.contains("2379")).collect();
    assert!(others.is_empty(), "{others:?}");
}
