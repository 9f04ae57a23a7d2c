//! Machines that join another machine's cluster.

use std::collections::BTreeSet;

use kayak_core::base::names::{INPUTS, SHARED_SECRETS_CONFIG_MAP, SHARED_SECRETS_KEY};
use kayak_core::cluster::Cluster;
use kayak_core::config::{Taint, TaintEffect};
use kayak_core::node::NodeConfig;
use kayak_core::pki::{KeyStore, Pair, Secret};
use kayak_core::plan::{
    ApiSeen, Check, ContainerState, Desired, Fact, Named, NodeSeen, Observed, Phase, Plan, Step, lint, plan,
};
use kayak_core::render::assets::{Assets, Content};
use kayak_core::render::invitation::{Invitation, JoiningNode, MachineSettings};

use crate::common::{assets, cluster, keys};
use crate::fleet::{node_seen, observed, steps};

const OPEN: &str = "join: true\nnetwork: { mode: host, interface: tun0 }";

fn joined(settings: &str, may_control: bool) -> Cluster {
    let joining = JoiningNode {
        cluster: "there".into(),
        node: "attic".into(),
        interface: "tun0".into(),
        labels: vec!["disk=big".into()],
        taints: vec![Taint { key: "quiet".into(), value: String::new(), effect: TaintEffect::NoSchedule }],
        may_control,
        settings: MachineSettings::default(),
    };
    let invitation = Invitation::of(&cluster(&format!("{OPEN}\n{settings}")));
    let config = invitation.configure(&joining).validated().unwrap();
    invitation.join(cluster(&serde_json::to_string(&config).unwrap()), &joining)
}

/// Renders a joined machine, which has the CA's certificate and one key.
fn render(cluster: &Cluster) -> Assets {
    let pair = |id: &str, key: &str| Pair {
        certificate: format!("CERTIFICATE {id}\n"),
        key: Secret::new(key.into()),
    };
    let pairs = [("ca", pair("ca", "")), ("attic-kubelet", pair("attic", "PRIVATE KEY\n"))];
    let pairs = pairs.map(|(id, pair)| (id.to_owned(), pair)).into();
    Assets::render(cluster, &KeyStore { pairs, ..KeyStore::default() }).unwrap()
}

fn text(content: &Content) -> String {
    match content {
        Content::File(text) => String::from_utf8(text.clone()).unwrap(),
        Content::Link(target) => target.clone(),
    }
}

fn files_with_keys(assets: &Assets) -> BTreeSet<&str> {
    let with_keys = assets.files.iter().filter(|(_, content)| text(content).contains("PRIVATE KEY"));
    with_keys.map(|(path, _)| path.as_str()).collect()
}

#[test]
fn tokens_are_enabled_only_if_machines_may_join() {
    let (open, closed) = (assets(OPEN), assets(""));
    let has = |assets: &Assets, word: &str| assets.files.values().any(|content| text(content).contains(word));
    for word in
        ["--enable-bootstrap-token-auth=true", "token-cleaner-controller", "system:bootstrappers:kayak"]
    {
        assert!(has(&open, word) && !has(&closed, word), "{word}");
    }
}

#[test]
fn joined_machine_has_one_key_and_no_objects() {
    let assets = render(&joined("", false));
    assert!(assets.objects().unwrap().is_empty());
    let first = "nodes/attic/var/lib/kubelet/pki/kubelet-client-first.pem";
    assert_eq!(files_with_keys(&assets), [first, "tls/attic-kubelet.key"].into());
    assert!(!assets.files.contains_key("tls/ca.key"));
    assert!(!assets.files.keys().any(|path| path.contains("etcd")));
    let node = text(&assets.files["nodes/attic/etc/kubernetes/kayak/node.json"]);
    assert!(node.contains("--node-labels=disk=big"), "{node}");
    assert!(node.contains("\"controller-0\": \"10.8.0.1:6443\""), "{node}");
    let kubelet = text(&assets.files["nodes/attic/etc/kubernetes/kubelet/config.yaml"]);
    assert!(kubelet.contains("key: quiet"));
}

#[test]
fn future_controller_has_its_settings_but_no_keys() {
    let settings = "controllerLabel: master=true\napi: { vip: 10.8.0.9 }\n\
                    components: { etcd: { extraArgs: { quota-backend-bytes: 7 }, env: { PROXY: hidden } } }";
    let assets = render(&joined(settings, true));
    assert!(files_with_keys(&assets).iter().all(|path| path.contains("kubelet")));
    let read = |path: &str| text(&assets.files[&format!("nodes/attic/etc/kubernetes/kayak/{path}")]);
    let config = |path: &str| serde_json::from_str::<NodeConfig>(&read(path)).unwrap();
    let (worker, controller) = (config("node.json"), config("controller/node.json"));
    assert!(worker.controller.is_none() && worker.kubeconfig.contains("kubelet"));
    assert_eq!((&worker.candidate, &worker.units), (&controller.candidate, &controller.units));
    assert_eq!(worker.candidate.unwrap().label.to_string(), "master=true");
    let listeners: Vec<_> = controller.frontends[0].own.iter().map(ToString::to_string).collect();
    assert!(listeners.contains(&"10.8.0.1:6443".to_owned()), "{listeners:?}");
    assert!(controller.kubeconfig.contains("kayak"));
    let role = controller.controller.unwrap();
    assert_eq!(role.vip.unwrap().to_string(), "10.8.0.9");
    let signer = role.signer.unwrap();
    assert!(!assets.files.keys().any(|path| path.ends_with(&signer.key_file)), "the key comes later");
    let member = read("controller/etcd.yaml");
    assert!(member.contains(INPUTS) && member.contains("--name=attic"), "{member}");
    assert!(member.contains("--quota-backend-bytes=7") && !member.contains("hidden"), "{member}");

    let worker = render(&joined(settings, false));
    let node = text(&worker.files["nodes/attic/etc/kubernetes/kayak/node.json"]);
    assert!(!node.contains("10.8.0.9"), "workers never hold the virtual IP");
}

#[test]
fn changed_keys_and_names_are_announced_to_remote_controllers_but_not_renewals() {
    let digest = |assets: &Assets| {
        let objects = assets.objects().unwrap();
        let map = objects.iter().find(|object| object.id().name == SHARED_SECRETS_CONFIG_MAP)?;
        Some(map.value()["data"][SHARED_SECRETS_KEY].as_str().unwrap().to_owned())
    };
    assert_eq!(digest(&assets("")), None, "no machine may join");
    let mut cluster = cluster(OPEN);
    let mut keys = keys(&cluster);
    let before = digest(&Assets::render(&cluster, &keys).unwrap()).unwrap();
    keys.pairs.get_mut("kube-apiserver").unwrap().certificate = "RENEWED".into();
    assert_eq!(digest(&Assets::render(&cluster, &keys).unwrap()).unwrap(), before);
    cluster.config.api.extra_names.push("k.example".into());
    let named = digest(&Assets::render(&cluster, &keys).unwrap()).unwrap();
    assert_ne!(named, before);
    keys.pairs.get_mut("etcd-ca").unwrap().key = Secret::new("NEW".into());
    assert_ne!(digest(&Assets::render(&cluster, &keys).unwrap()).unwrap(), named);
}

#[test]
fn joined_machine_plans_only_its_own_node() {
    let plan_for = |may_control, seen: &Observed| -> Plan {
        let cluster = joined("", may_control);
        let plan = plan(&Desired { cluster: &cluster, objects: &[], named: &Named::default() }, seen);
        assert_eq!(lint(&plan, seen), []);
        plan
    };
    let seen = |container, stale_files| {
        let node = NodeSeen { stale_files, ..node_seen(container, false) };
        observed([("attic".to_owned(), node)].into(), Fact::Unknown("no node runs".into()))
    };
    let node = || "attic".to_owned();
    let first = plan_for(false, &seen(ContainerState::Absent, vec!["/etc/x".into()]));
    let create = [
        &Step::PrepareNetwork,
        &Step::CreateNode(node()),
        &Step::WriteFiles { node: node(), paths: vec!["/etc/x".into()] },
        &Step::StartNode(node()),
    ];
    assert_eq!(steps(&first), create);

    // After a power loss the API may need a controller's node, so only workers wait for the API.
    let stopped = seen(ContainerState::Stopped, vec![]);
    let waits_for_api = |plan: &Plan| {
        let starts = |phase: &&Phase| phase.steps.contains(&Step::StartNode(node()));
        let mut before = plan.phases.iter().take_while(|phase| !starts(phase));
        before.any(|phase| phase.gate.contains(&Check::ApiServes))
    };
    assert!(waits_for_api(&plan_for(false, &stopped)));
    let candidate = plan_for(true, &stopped);
    assert!(!waits_for_api(&candidate));
    let start = [&Step::PrepareNetwork, &Step::CreateNode(node()), &Step::StartNode(node())];
    assert_eq!(steps(&candidate), start);

    let mut running = seen(ContainerState::Running, vec![]);
    (running.guarded, running.api) = (true, Fact::Known(ApiSeen::default()));
    running.holding = [Check::ApiServes, Check::UnitsReady(node()), Check::NodeReady(node())].into();
    assert!(plan_for(false, &running).is_empty());
}
