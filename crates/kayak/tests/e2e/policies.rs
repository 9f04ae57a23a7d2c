//! NetworkPolicies on real nodes. The tests of `kayak-agent/src/network/policies` compare the rules with the specification.

pub mod benchmark;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::cluster::{Cluster, FIRST, eventually, succeed};
use crate::netns::Netns;
use crate::processes::AGENT;
use crate::six_nodes::WORKERS;
use crate::web;

const TABLE: &str = "kayak_policies";

/// A namespace with pods that are named after the role in their label.
struct Shop<'a>(&'a Cluster);

impl<'a> Shop<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        cluster.load_web_image();
        cluster.kubectl(&["create", "namespace", "shop"]);
        cluster.wait_for(&["-n", "shop", "get", "serviceaccount/default"], |_| true);
        Self(cluster)
    }

    /// Creates the objects in their order, with one command.
    fn create(&self, objects: &[Value]) {
        self.0.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string());
    }

    /// Returns the address and port of a pod's web server, once it runs.
    fn server(&self, name: &str) -> String {
        self.0.kubectl(&["-n", "shop", "wait", "--for=condition=Ready", "pod", name, "--timeout=90s"]);
        let pod = self.0.get(&["-n", "shop", "pod", name]);
        SocketAddr::new(pod["status"]["podIP"].as_str().unwrap().parse().unwrap(), 8080).to_string()
    }

    /// Returns whether the first request of a [`client`] was answered.
    fn first_request(&self, name: &str) -> bool {
        self.0.wait_for(&["-n", "shop", "logs", name], |log| log.contains("exit ")).contains("hello")
    }

    fn reaches(&self, client: &str, server: &str) -> bool {
        let fetch = ["-n", "shop", "exec", client, "--", "sh", "-c", &request(server)];
        self.0.kubectl(&fetch).contains("hello")
    }

    fn remove(self) {
        self.0.kubectl(&["-n", "shop", "delete", "networkpolicies,pods,services", "--all", "--now"]);
        self.0.kubectl(&["delete", "namespace", "shop", "--wait=false"]);
    }
}

fn request(server: &str) -> String {
    format!("timeout 3 wget -q -O - http://{server}/; echo exit $?")
}

fn pod(name: &str, node: &str) -> Value {
    let role = name.split('-').next();
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "namespace": "shop", "name": name, "labels": { "role": role } },
        "spec": {
            "nodeName": node,
            "terminationGracePeriodSeconds": 0,
            "containers": [{ "name": "web", "image": crate::image::WEB, "ports": [{ "name": "http", "containerPort": 8080 }] }],
        },
    })
}

/// A pod whose first act is a request.
fn client(name: &str, node: &str, server: &str) -> Value {
    let mut pod = pod(name, node);
    pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", format!("{}; sleep 3600", request(server))]);
    pod
}

fn policy(name: &str, role: &str, mut spec: Value) -> Value {
    spec["podSelector"] = json!({ "matchLabels": { "role": role } });
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "namespace": "shop", "name": name }, "spec": spec,
    })
}

fn only_web_reaches_db() -> Value {
    let from = json!([{ "podSelector": { "matchLabels": { "role": "web" } } }]);
    policy("only-web", "db", json!({ "ingress": [{ "from": from, "ports": [{ "port": "http" }] }] }))
}

/// Finds the network of a pod on the first node by its web server, without the API.
fn network_of(cluster: &Cluster, pod: &str) -> Option<Netns> {
    let read = |process: &Pid, file| {
        std::fs::read_to_string(format!("/proc/{}/{file}", process.as_raw_nonzero())).unwrap_or_default()
    };
    let is_server =
        |it: &Pid| read(it, "cmdline").starts_with("httpd") && read(it, "root/etc/hostname").trim() == pod;
    Some(Netns::of(cluster.processes(FIRST).into_iter().find(is_server)?.as_raw_nonzero()))
}

fn has_table(cluster: &Cluster, node: &str) -> bool {
    cluster.shell(node, &["nft", "list", "tables"]).contains(TABLE)
}

fn wait_for_table(cluster: &Cluster, node: &str, exists: bool) {
    eventually("the table", || {
        if has_table(cluster, node) == exists { Ok(()) } else { Err(format!("not {exists}")) }
    });
}

/// TCP repeats a lost packet, so only the counters show whether the first one passed.
fn assert_nothing_dropped(cluster: &Cluster, node: &str) {
    for direction in ["ingress", "egress"] {
        let chain =
            cluster.shell(node, &["nft", "list", "chain", "inet", TABLE, &format!("deny-{direction}")]);
        assert!(chain.contains("packets 0 "), "{node}: {chain}");
    }
}

pub fn policies_apply_from_the_first_packet_and_outlive_the_agent(cluster: &Cluster) {
    let shop = Shop::new(cluster);
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "namespace": "shop", "name": "data" },
        "spec": { "selector": { "role": "db" }, "ports": [{ "port": 80, "targetPort": "http" }] },
    });
    shop.create(&[pod("db", FIRST), service]);
    let db = shop.server("db");
    assert!(!has_table(cluster, FIRST), "a cluster without policies has rules");

    // The cluster's first policy, a moment before its pod.
    shop.create(&[
        policy("no-egress", "jailed", json!({ "policyTypes": ["Egress"] })),
        client("jailed", FIRST, &db),
    ]);
    assert!(!shop.first_request("jailed"));
    shop.create(&[only_web_reaches_db(), client("web", FIRST, "data"), client("other", FIRST, "data")]);
    assert!(shop.first_request("web") && !shop.first_request("other"));
    assert!(
        cluster.node_netns(FIRST).run(|| web::fetch(&db)).unwrap().contains("hello"),
        "probes of the kubelet pass"
    );

    cluster.expect(0, &["network", "check", "shop/web", "shop/data:80"], &["allowed by `shop/only-web`"]);
    cluster.expect(1, &["network", "check", "shop/other", "shop/db:http"], &["isolated by `shop/only-web`"]);
    cluster.expect(
        1,
        &["network", "check", "shop/jailed", "kube-system/kube-dns:53/udp"],
        &["`shop/no-egress`"],
    );
    cluster.expect(2, &["network", "check", "shop/gone", "shop/db:80"], &["no running pod `shop/gone`"]);

    // The next agent asks the runtime whose the sandboxes are.
    kill_process(cluster.process(FIRST, AGENT), Signal::KILL).unwrap();
    cluster.wait_for(&["-n", "shop", "label", "--overwrite", "pod/other", "role=web"], |_| true);
    eventually("the new label's effect", || shop.reaches("other", &db).then_some(()).ok_or("denied".into()));
    succeed(cluster.node_netns(FIRST).command("nft").args(["delete", "table", "inet", TABLE]));
    wait_for_table(cluster, FIRST, true);
    assert!(!shop.reaches("jailed", &db));
    shop.remove();
    wait_for_table(cluster, FIRST, false);
    assert_eq!(cluster.script(FIRST, "ls /var/lib/kayak | grep -c policies; true"), "0\n");
}

pub fn new_pods_wait_for_the_rules_of_other_nodes(cluster: &Cluster) {
    let (shop, [far, near, third]) = (Shop::new(cluster), WORKERS);
    shop.create(&[only_web_reaches_db(), pod("db", far), pod("free", far)]);
    let (db, free) = (shop.server("db"), shop.server("free"));
    let clients = [("web-0", near), ("web-1", near), ("web-2", third), ("web-3", third)];
    shop.create(&clients.map(|(name, node)| client(name, node, &db)));
    assert!(clients.iter().all(|(name, _)| shop.first_request(name)));
    for node in WORKERS {
        assert_nothing_dropped(cluster, node);
    }

    // A node whose rules are outdated still allows the address of `web-0`, and `host-local` gives it to the next pod.
    let (agent, former) = (cluster.process(far, AGENT), shop.server("web-0"));
    let address: Ipv4Addr = former.trim_end_matches(":8080").parse().unwrap();
    kill_process(agent, Signal::STOP).unwrap();
    cluster.kubectl(&["-n", "shop", "delete", "pod/web-0", "--now"]);
    let (reservations, before) = ("/run/kayak/cni/kayak", Ipv4Addr::from_bits(address.to_bits() - 1));
    let rewind = format!(
        "while [ -e {reservations}/{address} ]; do sleep 0.1; done; printf {before} >{reservations}/last_reserved_ip.0"
    );
    cluster.script(near, &rewind);
    shop.create(&[client("other", near, &db)]);
    let seen = (
        shop.server("other"),
        shop.first_request("other"),
        shop.reaches("other", &free),
        shop.reaches("web-1", &db),
    );
    kill_process(agent, Signal::CONT).unwrap();
    assert_eq!(seen, (former, false, true, true));

    cluster.kubectl(&["-n", "shop", "label", "--overwrite", "pod/other", "role=web"]);
    eventually("the late confirmation", || shop.reaches("other", &db).then_some(()).ok_or("denied".into()));
    shop.remove();
    wait_for_table(cluster, far, false);
}

/// The node loses power, and etcd does not start with it.
pub fn checkpoints_are_isolated_without_an_api(cluster: &Cluster) {
    let shop = Shop::new(cluster);
    let checkpointed = ["db", "web", "other"].map(|name| {
        let mut pod = pod(name, FIRST);
        pod["metadata"]["annotations"] = json!({ "kayak/checkpoint": "true" });
        pod["spec"]["automountServiceAccountToken"] = json!(false);
        pod
    });
    shop.create(&[&[only_web_reaches_db()], &checkpointed[..]].concat());
    crate::checkpoints::wait_until_kept(cluster);
    eventually("the checkpoints", || {
        let pods = cluster.agent_status(FIRST).user_pods;
        (pods.values().filter(|it| it.generation.is_some()).count() == 3)
            .then_some(())
            .ok_or(format!("{pods:?}"))
    });
    let (etcd, parked) = ("/etc/kubernetes/manifests/etcd.yaml", "/var/lib/kayak/etcd.yaml");
    cluster.shell(FIRST, &["mv", etcd, parked]);
    cluster.cut_power(&[FIRST]);
    cluster.start_node(FIRST);

    let [db, web, other] = ["db", "web", "other"]
        .map(|name| eventually(name, || network_of(cluster, name).ok_or("absent".into())));
    let addresses: Value = serde_json::from_str(&db.ip("-json -4 address show eth0")).unwrap();
    let server = format!("{}:8080", addresses[0]["addr_info"][0]["local"].as_str().unwrap());
    let reaches = |network: Netns| network.run(|| web::fetch_within(&server, Duration::from_secs(3))).is_ok();
    assert!(reaches(web) && !reaches(other));
    drop(db);

    let since = cluster.shell(FIRST, &["date", "-u", "+%Y-%m-%dT%H:%M:%SZ"]);
    cluster.shell(FIRST, &["mv", parked, etcd]);
    crate::power_loss::resume(cluster, since.trim(), || Ok(()));
    shop.remove();
}

pub fn setting_turns_enforcement_off_and_on() {
    let cluster = Cluster::dual_stack(
        "e2e-policies",
        13,
        true,
        "  policies: true\nworkers: 1\nmetrics: { server: false }\n",
    );
    cluster.up();
    let shop = Shop::new(&cluster);
    shop.create(&[only_web_reaches_db(), pod("db", FIRST)]);
    let db = shop.server("db");
    shop.create(&[client("web", "worker-0", &db), client("other", "worker-0", &db)]);
    assert!(shop.first_request("web") && !shop.first_request("other"));
    let nodes_read_pods = || {
        cluster
            .try_kubectl(&["auth", "can-i", "list", "namespaces", "--as=any", "--as-group=system:nodes"])
            .status
            .success()
    };

    cluster.write_config(&cluster.read_config().replace("policies: true", "policies: false"));
    cluster.up();
    wait_for_table(&cluster, FIRST, false);
    assert!(shop.reaches("other", &db) && !nodes_read_pods());
    cluster.expect(0, &["status"], &["not enforced (shop/only-web)"]);
    cluster.expect(1, &["network", "check", "shop/other", "shop/db:http"], &["nothing enforces"]);
    let second = policy("second", "none", json!({})).to_string();
    crate::cluster::expect(0, &mut cluster.apply_command(&second), &["Warning", "not enforced"]);

    cluster.write_config(&cluster.read_config().replace("policies: false", "policies: true"));
    cluster.expect(
        0,
        &["upgrade", "plan", "--config", cluster.config()],
        &["begin to apply: shop/only-web, shop/second"],
    );
    cluster.up();
    wait_for_table(&cluster, FIRST, true);
    assert!(shop.reaches("web", &db) && !shop.reaches("other", &db) && nodes_read_pods());
}
