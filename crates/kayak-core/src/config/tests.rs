use super::*;

fn refused(text: &str) -> ConfigError {
    Config::parse(text).unwrap_err()
}

/// Returns the findings as `line:column message (hint)`.
fn findings(text: &str) -> Vec<String> {
    let line = |finding: &Finding| {
        let at = finding.place.as_ref().map_or("no place".into(), |p| format!("{}:{}", p.line, p.column));
        format!("{at} {} ({})", finding.message, finding.hint.as_deref().unwrap_or_default())
    };
    refused(text).findings.iter().map(line).collect()
}

#[test]
fn empty_file_is_the_default_configuration() {
    assert_eq!(Config::parse("# nothing\n").unwrap(), Config::default());
    assert_eq!(Config::parse("network:\npki: {}\n").unwrap(), Config::default());
}

#[test]
fn unknown_setting_is_reported_with_its_place_and_the_nearest_name() {
    let error = refused("name: lab\nnetwork:\n  egres: false\n").in_file("cluster.yaml");
    let [finding] = error.findings.as_slice() else { panic!("{error}") };
    assert_eq!(finding.path, "network.egres");
    let place = finding.place.as_ref().unwrap();
    assert_eq!((place.line, place.column, place.length), (3, 3, 5));
    assert_eq!(place.text, "  egres: false");
    assert_eq!(finding.hint.as_deref(), Some("did you mean `egress`?"));
    assert_eq!(error.location(finding), "cluster.yaml:3:3");
}

#[test]
fn all_findings_are_reported_in_the_order_of_the_file() {
    insta::assert_snapshot!(findings(include_str!("tests/bad.yaml")).join("\n"));
}

#[test]
fn host_mode_needs_an_interface_and_ignores_the_node_range() {
    let finding = |text: &str| findings(text).join("; ");
    assert!(finding("network: { mode: host }").contains("`network.mode: host` needs `network.interface`"));
    assert!(
        finding("network: { interface: tun0 }").contains("`network.interface` needs `network.mode: host`")
    );
    for name in ["lo", "tun/0", "'tun\"0'", "sixteen-letters-"] {
        let found = finding(&format!("network: {{ mode: host, interface: {name} }}"));
        assert!(found.contains("is not a usable interface"), "{name}: {found}");
    }
    // The default node range does not conflict with pods in it.
    Config::parse("network: { mode: host, interface: tun0, pods: 10.254.0.0/16 }").unwrap();
}

#[test]
fn ranges_have_one_address_family_or_both() {
    let config = |nodes: &str, pods: &str, services: &str| {
        format!("network:\n  nodes: {nodes}\n  pods: {pods}\n  services: {services}\n")
    };
    let six = config("fd00:254::/64", "fd00:244::/56", "fd00:96::/112");
    assert_eq!(Config::parse(&six).unwrap().network.pods.joined(), "fd00:244::/56");
    let both = config(
        "[10.254.0.0/24, fd00:254::/64]",
        "[10.244.0.0/16, 'fd00:244::/56']",
        "[10.96.0.0/16, fd00:96::/112]",
    );
    let parsed = Config::parse(&both).unwrap();
    assert_eq!(parsed.network.services.joined(), "10.96.0.0/16,fd00:96::/112");
    assert_eq!(schema_errors(&both), Vec::<String>::new());
    // The format in the asset directory.
    let kept = serde_json::to_string(&parsed).unwrap();
    assert_eq!(serde_json::from_str::<Config>(&kept).unwrap(), parsed);
    assert!(serde_json::to_string(&Config::default()).unwrap().contains(r#""nodes":"10.254.0.0/24""#));
}

#[test]
fn mismatched_address_families_are_reported() {
    insta::assert_snapshot!(findings(include_str!("tests/families.yaml")).join("\n"));
    let finding = |text: &str| findings(text).join("; ");
    assert!(finding("network: { pods: [10.0.0.0/16, 10.1.0.0/16] }").contains("are both IPv4"));
    let order = finding("network: { nodes: [fd01::/64, 10.254.0.0/24], pods: [10.0.0.0/16, fd02::/56] }");
    assert!(
        order.contains("1:47 `network.pods: [10.0.0.0/16, fd02::/56]` is IPv4 and IPv6, but `network.nodes"),
        "{order}"
    );
    assert!(finding("network: { pods: [] }").contains("invalid length 0, expected a CIDR"));
    assert!(finding("network: { pods: [fd01::/56, 10.0.0.0/16, fd02::/56] }").contains("invalid length 3"));
    assert!(finding("network: { pods: [10.0.0.0/16, fd01::] }").contains("`network.pods[1]`: invalid"));
    // With `mode: host`, `nodes` is unused.
    Config::parse("network: { mode: host, interface: tun0, pods: fd01::/56, services: fd02::/112 }").unwrap();
}

#[test]
fn invalid_registries_and_proxies_are_reported() {
    insta::assert_snapshot!(findings(include_str!("tests/registries.yaml")).join("\n"));
}

#[test]
fn virtual_address_must_be_free() {
    let finding = |vip: &str, rest: &str| findings(&format!("api: {{ vip: {vip} }}\n{rest}")).join("; ");
    for (vip, found) in [
        ("10.1.0.1", "`api.vip: 10.1.0.1` is not in `network.nodes: 10.254.0.0/24`"),
        ("10.254.0.0", "is reserved in this range"),
        ("10.254.0.255", "is reserved in this range"),
        ("10.254.0.1", "is the machine's"),
        ("10.254.0.4", "is `controller-2`'s"),
        ("10.254.0.9", "is `worker-0`'s"),
    ] {
        let reported = finding(vip, "controllers: 3\nworkers: 1\n");
        assert!(reported.starts_with("1:13 ") && reported.contains(found), "{reported}");
    }
    Config::parse("{ api: { vip: 10.254.0.5 }, controllers: 3 }").unwrap();
    let host = "network: { mode: host, interface: tun0 }\n";
    assert!(finding("10.244.0.9", host).contains("is in `network.pods: 10.244.0.0/16`"));
    assert!(finding("127.0.0.9", host).contains("is not the address of a machine"));
    assert!(finding("'fd00:8::9'", host).contains("has an address family that pods do not have"));
    Config::parse(&format!("api: {{ vip: 10.8.0.9 }}\n{host}")).unwrap();
    let host = "network: { mode: host, interface: tun0, pods: fd01::/56, services: fd02::/112 }";
    assert!(finding("'fe80::9'", host).contains("is not the address of a machine"));
    Config::parse(&format!("api: {{ vip: 'fd00:8::9' }}\n{host}")).unwrap();
}

#[test]
fn invalid_yaml_is_reported_with_its_place() {
    let found = findings("name: [home\nnetwork: {}\n");
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].starts_with('1') || found[0].starts_with('2'), "{found:?}");
    let found = findings("name: a\nname: b\n");
    assert!(found[0].starts_with("2:1") && found[0].contains("name"), "{found:?}");
}

#[test]
fn file_without_settings_is_rejected() {
    for text in ["- a\n- b\n", "kayak\n", "5\n", "network: [a]", "nodes: [[controller-0]]"] {
        let found = findings(text);
        assert!(found.len() == 1 && found[0].contains("expected a map of settings"), "{text}: {found:?}");
    }
}

#[test]
fn invalid_value_causes_only_one_finding() {
    assert_eq!(findings("nodes: [{ name: [] }]\n").len(), 1);
    assert_eq!(findings("nodes: [{ labels: { a: b } }]\n").len(), 1, "the name is missing");
}

#[test]
fn conflict_with_a_default_is_shown_at_the_written_setting() {
    // The range of pods is a default.
    let found = findings("network:\n  services: 10.244.0.0/16\n");
    assert!(found[0].starts_with("2:13 "), "{found:?}");
}

#[test]
fn configuration_without_text_is_validated() {
    let error = Config { name: "Home".into(), ..Config::default() }.validated().unwrap_err();
    assert_eq!((error.findings[0].path.as_str(), &error.findings[0].place), ("name", &None));
}

#[test]
fn yaml_alias_is_reported_where_it_is_used() {
    let found = findings("api:\n  extraNames: [&name Home]\nname: *name\n");
    assert!(found[0].starts_with("3:7 "), "{found:?}");
}

#[test]
fn serialized_configuration_is_read_back() {
    let text = include_str!("tests/good.yaml");
    let config = Config::parse(text).unwrap();
    let written = serde_saphyr::to_string(&config).unwrap();
    assert_eq!(Config::parse(&written).unwrap(), config);
    let json = serde_json::to_string(&config).unwrap();
    assert_eq!(serde_json::from_str::<Config>(&json).unwrap(), config);
}

#[test]
fn annotated_default_equals_the_default() {
    assert_eq!(Config::parse(&annotated()).unwrap(), Config::default());
    insta::assert_snapshot!(annotated());
}

/// In the annotated default, `#` without a space comments out a setting.
#[test]
fn examples_in_the_annotated_default_are_valid() {
    let uncomment = |line: &str| {
        let rest = line.trim_start().strip_prefix('#')?;
        let is_comment = rest.starts_with(' ') && !rest.starts_with("  ");
        (!is_comment).then(|| line.replacen('#', "", 1))
    };
    let text: String =
        annotated().lines().map(|line| uncomment(line).unwrap_or(line.to_owned()) + "\n").collect();
    // `machines` replaces the numbers of nodes at the top level.
    let machines = text.split("\n\n").find(|block| block.contains("\nmachines:")).unwrap();
    assert_eq!(Config::parse(&format!("{machines}\nnetwork: {{ publish: [eth0] }}")).unwrap().workers, 1);
    let config = Config::parse(&text.replace(machines, "")).unwrap();
    assert_eq!(config.nodes[0].name, "controller-0");
    assert_eq!(config.nodes[0].mounts[0].host, "/srv/media");
    assert!(config.pki.etcd_ca.is_some() || config.pki.kubernetes_ca.is_some());
    assert!(!config.components.kube_proxy.config.is_empty() && !config.kubelet.config.is_empty());
}

#[test]
fn examples_in_the_reference_are_valid() {
    let text = reference();
    let blocks = text.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let examples: Vec<_> = blocks.collect();
    assert!(examples.len() > 5);
    for example in examples {
        let parsed = Config::parse(example);
        assert!(parsed.as_ref().is_ok_and(|config| *config != Config::default()), "{example}\n{parsed:?}");
    }
}

/// Validates a text with a generic validator.
fn schema_errors(yaml: &str) -> Vec<String> {
    let validator = jsonschema::options().should_validate_formats(true).build(&schema()).unwrap();
    let document: serde_json::Value = serde_saphyr::from_str(yaml).unwrap();
    validator.iter_errors(&document).map(|error| format!("{} {error}", error.instance_path())).collect()
}

#[test]
fn schema_accepts_valid_configurations() {
    assert!(jsonschema::draft202012::meta::is_valid(&schema()));
    for text in [include_str!("tests/good.yaml"), &annotated()] {
        assert_eq!(schema_errors(text), Vec::<String>::new());
    }
}

#[test]
fn schema_rejects_values_of_the_wrong_type() {
    for text in [
        "netwrok: {}",
        "name: 5",
        "name: Home",
        "network: { egress: maybe }",
        "network: { pods: 10.0.0.0 }",
        "network: { nameservers: [dns.example] }",
        "api: { extraNames: [5] }",
        "pki: { kubernetesCa: { certificate: ca.crt } }",
        "components: { kube-apiserver: { extraArgs: { event-ttl: { hours: 2 } } } }",
        "components: { kube-apiserver: { resources: { requests: { cpu: lots } } } }",
        "components: { kube-apiserver: { resources: { limits: { memory: 1GB } } } }",
        "components: { kubelet: {} }",
        "nodes: [{}]",
        "nodes: [{ name: controller-0, labels: { c: true } }]",
        "nodes: [{ name: controller-0, taints: [{ key: a, effect: NoShedule }] }]",
        "nodes: [{ name: controller-0, mounts: [{ host: media }] }]",
        "nodes: [{ name: controller-0, memory: -1 }]",
    ] {
        assert!(!schema_errors(text).is_empty(), "{text}");
        assert!(Config::parse(text).is_err(), "{text}");
    }
}

#[test]
fn hints_show_a_valid_form_of_what_was_meant() {
    let node = |setting: &str| format!("nodes:\n- name: controller-0\n  {setting}");
    let of_nodes = [
        ("mounts: ['/a:/b']", "mounts: [{ host: /a, node: /b, writable: true }]"),
        ("mounts: /a:/b:ro", "mounts: [{ host: /a, node: /b }]"),
        ("mounts: [/a]", "mounts: [{ host: /a }]"),
        ("taints: ['a=b:NoSchedule']", "taints: [{ effect: NoSchedule, key: a, value: b }]"),
        ("devices: /dev/dri", "devices: [/dev/dri]"),
        ("labels: [disk=ssd]", "labels: { disk: ssd }"),
    ];
    let others = [
        ("ingress: true", "ingress: { enabled: true }"),
        ("metrics: false", "metrics: { server: false }"),
        ("storage: /mnt/data", "storage: { path: /mnt/data }"),
        ("network:\n  publish: eth0, eth1", "publish: [eth0, eth1]"),
        ("nodes: { name: controller-0 }", "nodes: [{ name: controller-0 }]"),
        ("nodes: 3", "nodes: [{ name: controller-0 }]"),
        ("workers: '2'", "workers: 2"),
        ("kubernetes: 1.30", "kubernetes: \"1.30\""),
        ("network.egress: false", "network: { egress: false }"),
        (
            "tls-san: [home.example, 192.0.2.7]",
            "api: { extraAddresses: [192.0.2.7], extraNames: [home.example] }",
        ),
        ("disable: [traefik]", "ingress: { enabled: false }"),
        ("disable: traefik,servicelb", "network: { loadBalancer: { enabled: false } }"),
        ("cluster-cidr: 10.42.0.0/16", "network: { pods: 10.42.0.0/16 }"),
        ("kubelet-arg: [max-pods=50]", "kubelet: { extraArgs: { max-pods: \"50\" } }"),
        ("workers:2", "workers: 2"),
        ("name: lab\nworkers = 2\njoin: false", "workers: 2"),
    ];
    let valid = |right: &str| {
        if right.starts_with("publish") { format!("network:\n  {right}") } else { right.into() }
    };
    let of_nodes = of_nodes.map(|(wrong, right)| (node(wrong), right, node(right)));
    for (wrong, right, text) in
        of_nodes.into_iter().chain(others.map(|(wrong, right)| (wrong.into(), right, valid(right))))
    {
        let found = findings(&wrong).join("\n");
        assert!(found.contains(&format!("`{right}`")), "{wrong}: {found}");
        assert_eq!(Config::parse(&text).err(), None, "{text}");
    }
}

#[test]
fn no_break_space_is_named_instead_of_its_effects() {
    for (text, place) in [
        ("name:\u{a0}home", "1:6"),
        ("network:\n  egress:\u{a0}false\n  mode: bridge", "2:10"),
        ("network:\n\u{a0}\u{a0}egress: false # \u{a0}", "2:1"),
    ] {
        let found = findings(text);
        assert!(
            found.len() == 1 && found[0].starts_with(&format!("{place} this is a no-break space")),
            "{found:?}"
        );
    }
    let other = "# a\u{a0}comment\nkubelet: { env: { A: 'a\u{a0}b' } }\n";
    Config::parse(other).unwrap();
    assert_eq!(findings(&format!("{other}worker: 1")).len(), 1);
    assert_eq!(findings("name:\u{a0}home\nworker: 1").len(), 2);
    assert!(findings("network:\n\tegress: false")[0].contains("indent with spaces"));
}

#[test]
fn unknown_version_of_kubernetes_is_reported_with_the_other_errors() {
    let parse = |text| Config::parse_for(text, Some(&["1.36", "1.35"]));
    parse("kubernetes: '1.35'").unwrap();
    let error = parse("worker: 1\nkubernetes: '1.99'").unwrap_err().to_string();
    let expected =
        "line 2, column 13: this kayak has no Kubernetes 1.99 (write one of `\"1.36\"`, `\"1.35\"`";
    assert!(error.contains(expected) && error.contains("`workers`"), "{error}");
}
