//! The compiled rules in a real kernel.

mod network;
mod random;

use std::sync::Arc;

use kayak_core::policy::{Connection, End, Protocol, Unconfirmed, evaluate};
use serde_json::json;

use self::network::{FAMILIES, LOCAL, NODE, Network, OUTSIDE, Packet, REMOTE, address};
use super::*;
use crate::testing::runs_in_network_namespace;

const PROTOCOLS: [Protocol; 3] = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];

fn sandboxes() -> Vec<Sandbox> {
    let sandbox = |host: u8| Sandbox {
        link: network::link(host),
        addresses: FAMILIES.map(|is_ipv4| address(host, is_ipv4)).into(),
        owner: Some(Owner { namespace: random::namespace_of(host), name: format!("pod-{host}"), uid: None }),
    };
    LOCAL.map(sandbox).into()
}

fn api() -> Api {
    Api { address: address(NODE, true), controllers: Vec::new() }
}

async fn load(view: &View<'_>, api: &Api, unconfirmed: &Unconfirmed, current: Option<&Table>) -> Table {
    let table = policy::compile(view, api, unconfirmed);
    let script = table.script(current);
    nftables::run(&["--file", "-"], &script).await.unwrap_or_else(|error| panic!("{error}\n{script}"));
    table
}

/// All pods are in the namespace `a` or `b`, and have the label `app: web`.
fn objects(policies: &[Value]) -> Objects {
    let pods: Vec<_> = LOCAL
        .iter()
        .chain(&REMOTE)
        .map(|host| random::pod(*host, &json!({ "app": "web" }), &json!([])))
        .collect();
    let namespaces = ["a", "b"].map(|name| json!({ "metadata": { "name": name } }));
    let policy = |spec| json!({ "metadata": { "namespace": "a", "name": "test" }, "spec": spec });
    Objects::of(&policies.iter().map(policy).collect::<Vec<_>>(), &namespaces, &pods)
}

fn tcp(from: u8, to: u8, port: u16) -> Packet {
    Packet { sender: from, from: address(from, true), to: address(to, true), protocol: Protocol::Tcp, port }
}

#[tokio::test]
async fn kernel_agrees_with_the_specification_after_every_change() {
    if !runs_in_network_namespace(
        "network::policies::tests::kernel_agrees_with_the_specification_after_every_change",
    ) {
        return;
    }
    let (network, sandboxes, mut table, mut verdicts) = (Network::new(), sandboxes(), None, [0; 2]);
    let hosts = || LOCAL.into_iter().chain(REMOTE).chain(OUTSIDE);
    let pairs = hosts().flat_map(|from| hosts().chain([NODE]).map(move |to| (from, to)));
    let mut packets = Vec::new();
    for (from, to) in pairs.filter(|(from, to)| from != to && (LOCAL.contains(from) || LOCAL.contains(to))) {
        for (is_ipv4, protocol) in FAMILIES.into_iter().flat_map(|family| PROTOCOLS.map(|it| (family, it))) {
            let (sender, from, to) = (from, address(from, is_ipv4), address(to, is_ipv4));
            packets.extend(random::PORTS.map(|port| Packet { sender, from, to, protocol, port }));
        }
    }
    for seed in 0..100 {
        let objects = random::objects(seed);
        table = Some(
            load(&View::new("here", &objects, &sandboxes), &api(), &Unconfirmed::new(), table.as_ref()).await,
        );
        let end = |address| End {
            address,
            pod: objects.pods.iter().map(Arc::as_ref).find(|it| it.addresses.contains(&address)),
        };
        for (packet, has_passed) in packets.iter().zip(network.send(&packets).await) {
            let connection = Connection {
                from: end(packet.from),
                to: end(packet.to),
                protocol: packet.protocol,
                port: packet.port,
            };
            // The other node judges its own pods.
            let allows = |end: End<'_>, direction| {
                end.pod.is_none_or(|pod| pod.node != "here")
                    || evaluate(&objects, &connection, direction).allows()
            };
            let is_allowed =
                allows(connection.from, Direction::Egress) && allows(connection.to, Direction::Ingress);
            assert_eq!(has_passed, is_allowed, "seed {seed}: {connection:?}\n{:#?}", objects.policies);
            verdicts[usize::from(is_allowed)] += 1;
        }
    }
    assert!(verdicts.iter().all(|count| *count > 20_000), "too few of one verdict: {verdicts:?}");
    load(&View::new("here", &Objects::default(), &sandboxes), &api(), &Unconfirmed::new(), table.as_ref())
        .await;
    assert!(!nftables::has_table(TABLE).await.unwrap());
}

#[tokio::test]
async fn forged_unknown_and_unconfirmed_pods_are_denied() {
    if !runs_in_network_namespace("network::policies::tests::forged_unknown_and_unconfirmed_pods_are_denied")
    {
        return;
    }
    // Even hosts are in `a`. Its pods may only reach the API of a controller, and all may reach them.
    let controller =
        json!({ "to": [{ "ipBlock": { "cidr": "192.0.2.1/32" } }], "ports": [{ "port": 6443 }] });
    let objects = objects(&[json!({ "policyTypes": ["Egress"], "egress": [controller] })]);
    let api = Api { controllers: vec![[192, 0, 2, 1].into()], ..api() };
    let ([isolated, free, unknown, new], [far_isolated, far_free, ..]) = (LOCAL, REMOTE);
    let (network, mut sandboxes) = (Network::new(), sandboxes());
    sandboxes[2].owner = Some(Owner { namespace: "a".into(), name: "not-in-the-api".into(), uid: None });
    let unconfirmed = [("there".into(), [network::link(new)].into())].into();
    load(&View::new("here", &objects, &sandboxes), &api, &unconfirmed, None).await;
    network.forge(isolated, OUTSIDE[0]);
    network.forge(free, OUTSIDE[0]);

    let expected = [
        (tcp(isolated, NODE, 6443), true),
        (tcp(isolated, NODE, 22), false),
        (tcp(free, isolated, 80), true),
        (Packet { sender: isolated, ..tcp(OUTSIDE[0], far_free, 80) }, false),
        (Packet { sender: free, ..tcp(OUTSIDE[0], new, 80) }, false),
        (tcp(free, unknown, 80), false),
        (tcp(unknown, free, 80), false),
        (tcp(new, far_isolated, 80), false),
        (tcp(far_isolated, new, 80), false),
        (tcp(new, far_free, 80), true),
        (tcp(free, far_isolated, 80), true),
    ];
    let packets = expected.map(|(packet, _)| packet);
    assert_eq!(packets.into_iter().zip(network.send(&packets).await).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn node_confirms_only_the_pods_that_its_rules_have() {
    if !runs_in_network_namespace("network::policies::tests::node_confirms_only_the_pods_that_its_rules_have")
    {
        return;
    }
    let (network, sandboxes) = (Network::new(), sandboxes());
    let objects = objects(&[json!({ "policyTypes": ["Ingress", "Egress"] })]);
    load(&View::new("here", &objects, &sandboxes), &api(), &Unconfirmed::new(), None).await;
    let owner = Owner { namespace: "a".into(), name: format!("pod-{}", REMOTE[0]), uid: None };
    let addresses = FAMILIES.map(|is_ipv4| address(REMOTE[0], is_ipv4)).into();
    let far = [Sandbox { link: "far".into(), addresses, owner: Some(owner) }];
    let Progress::Published(token) = View::new("there", &objects, &far).progress("far") else { panic!() };

    // Twice: the second pings belong to an established flow.
    for target in [true, true, false, false].map(|is_ipv4| address(LOCAL[0], is_ipv4)) {
        let mut pinger = Pinger::default();
        network.within(REMOTE[0], || pinger.send(&[(target, token ^ 1), (target, token)])).unwrap();
        let answers = pace::timeout(Duration::from_secs(20), Pinger::answers(Some(&pinger))).await;
        assert_eq!(answers.unwrap().unwrap(), [(target, token)]);
    }
}

#[tokio::test]
async fn flows_of_a_former_pod_are_removed() {
    if !runs_in_network_namespace("network::policies::tests::flows_of_a_former_pod_are_removed") {
        return;
    }
    let (network, [server, former, ..]) = (Network::new(), LOCAL);
    let sandboxes = sandboxes();
    let [open, closed] = [json!([{}]), json!([])]
        .map(|rules| objects(&[json!({ "policyTypes": ["Ingress"], "ingress": rules })]));
    let table = load(&View::new("here", &open, &sandboxes), &api(), &Unconfirmed::new(), None).await;
    let [server, client] = [server, former]
        .map(|host| network.within(host, || std::net::UdpSocket::bind((address(host, true), 53))).unwrap());
    let passes = |from: &std::net::UdpSocket, to: &std::net::UdpSocket| {
        from.send_to(b"hello", to.local_addr().unwrap()).unwrap();
        to.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        to.recv(&mut [0; 8]).unwrap() > 0
    };
    assert!(passes(&client, &server) && passes(&server, &client));
    load(&View::new("here", &closed, &sandboxes), &api(), &Unconfirmed::new(), Some(&table)).await;
    assert!(passes(&client, &server), "a policy ends no established flow");

    conntrack::remove_flows_of(&[address(former, true)].into()).unwrap();
    client.send_to(b"hello", server.local_addr().unwrap()).unwrap();
    let is_dropped = async { while network::dropped().await == 0 {} };
    pace::timeout(Duration::from_secs(20), is_dropped).await.unwrap();
}
