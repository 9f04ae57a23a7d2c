use super::*;
use crate::node::sockets::Protocol;

fn ip(last: u8) -> IpAddr {
    [192, 0, 2, last].into()
}

fn object(name: &str, port: u16) -> Value {
    json!({
        "metadata": { "namespace": "web", "name": name, "creationTimestamp": name },
        "spec": { "ipFamilies": ["IPv4"], "ports": [{ "port": port, "protocol": "TCP", "nodePort": 30080 }] },
    })
}

fn service(name: &str, port: u16) -> Service {
    Service::of(&object(name, port)).unwrap()
}

fn ready(addresses: &[u8], node: Option<&str>) -> Assignment {
    Assignment::Ready {
        addresses: addresses.iter().copied().map(ip).collect(),
        node: node.map(str::to_owned),
    }
}

/// Two nodes. A program listens at port 81 on both, and at 82 on the first.
fn facts(services: &[Service]) -> Facts {
    let listener = |at: &str| Listener { protocol: Protocol::Tcp, address: at.parse().unwrap(), inode: 0 };
    let listeners = ["[::]:81", "192.0.2.1:82", "127.0.0.1:80"].map(listener);
    let host = |last| Host::new(vec![ip(last)], &listeners, services);
    let node = |last| Node {
        name: format!("n{last}"),
        host: host(last),
        is_ready: true,
        is_cordoned: false,
        is_excluded: false,
    };
    Facts { nodes: vec![node(1), node(2)], machine: host(9), ..Facts::default() }
}

fn assigned(mode: &Mode, services: &[Service], facts: &Facts) -> BTreeMap<String, Assignment> {
    assign(mode, services, facts).into_iter().map(|(it, assignment)| (it.name.clone(), assignment)).collect()
}

fn assert_pending(assignment: &Assignment, reason: &str) {
    assert!(matches!(assignment, Assignment::Pending(it) if it.contains(reason)), "{assignment:?}");
}

#[test]
fn services_share_only_free_ports_of_nodes() {
    let services = [("a", 80), ("b", 80), ("c", 81), ("d", 82), ("e", 22), ("f", 6443), ("g", 83)]
        .map(|(name, port)| service(name, port));
    let all = assigned(&Mode::Nodes, &services, &facts(&services[..6]));
    assert_eq!((&all["a"], &all["d"]), (&ready(&[1, 2], None), &ready(&[2], None)));
    for (name, reason) in
        [("b", "web/a"), ("c", "uses port 81"), ("e", "reserved"), ("f", "reserved"), ("g", "not checked")]
    {
        assert_pending(&all[name], reason);
    }
}

#[test]
fn addresses_of_the_pool_are_kept_and_never_shared() {
    let mut services = ["a", "b", "c", "d", "e"].map(|name| service(name, 22));
    (services[1].requested, services[2].requested) = (Some(ip(11)), Some(ip(10)));
    services[4].assignment = ready(&[10], Some("n1"));
    let all = assigned(&Mode::Pool([1, 10, 11, 12].map(ip).into()), &services, &facts(&[]));
    assert_eq!(["a", "b", "e"].map(|name| all[name].addresses()[0]), [12, 11, 10].map(ip));
    assert_pending(&all["c"], "in use");
    assert_pending(&all["d"], "no free address");
}

#[test]
fn address_moves_only_to_a_better_node() {
    let services = [Service { is_local: true, assignment: ready(&[10], Some("n1")), ..service("a", 80) }];
    let moves = |change: fn(&mut Facts)| {
        let mut facts = facts(&[]);
        change(&mut facts);
        assigned(&Mode::Pool(vec![ip(10)]), &services, &facts)["a"].node().unwrap() == "n2"
    };
    assert!(!moves(|_| ()));
    assert!(!moves(|facts| facts.dead = ["n1".into(), "n2".into()].into()));
    assert!(moves(|facts| facts.dead = ["n1".into()].into()));
    assert!(moves(|facts| facts.nodes[0].is_cordoned = true));
    assert!(moves(|facts| facts
        .endpoints
        .push(Endpoints { service: "web/a".into(), nodes: ["n2".into()].into() })));
}

#[test]
fn assignments_are_read_as_written_and_foreign_ones_are_skipped() {
    let mut object = object("a", 80);
    for assignment in [Assignment::Pending("why".into()), ready(&[1, 2], None), ready(&[10], Some("n1"))] {
        object["status"] = service("a", 80).patch_and_event(&assignment, "").0["status"].take();
        assert_eq!(Service::of(&object).unwrap().assignment, assignment);
    }
    object["status"]["conditions"].take();
    assert_eq!(Service::of(&object), None);
}

#[test]
fn published_ports_are_closed_to_other_sources() {
    let rules = |range: &str| {
        let service = Service { sources: Some(vec![range.parse().unwrap()]), ..service("a", 80) };
        let services = [(&service, ready(&[9], Some("n1")))];
        publish_rules("home", &["eth0".into()], &services, &facts(&[]).nodes)
    };
    assert!(
        rules("10.0.0.0/8")
            .contains("ip saddr { 10.0.0.0/8 } ip daddr 192.0.2.9 tcp dport 80 dnat ip to 192.0.2.1:30080")
    );
    assert!(!rules("fd00::/8").contains("dnat"));
}

#[test]
fn older_service_cannot_take_the_port_of_another() {
    let edited = |name, before| {
        let mut object = object(name, 443);
        object["status"] =
            service(name, before).patch_and_event(&ready(&[1, 2], None), "").0["status"].take();
        Service::of(&object).unwrap()
    };
    let services = [edited("a", 8080), edited("b", 443)];
    let all = assigned(&Mode::Nodes, &services, &facts(&services));
    assert_pending(&all["a"], "web/b");
    assert!(services[1].has(&all["b"]));
}
