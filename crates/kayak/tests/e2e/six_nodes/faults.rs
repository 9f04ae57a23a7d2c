//! Links, disks and processes fail while clients read and write.

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process};

use super::{
    CONTROLLERS, LOAD_BALANCER, READS_RESUME, VIP, api_addresses, leader, other_controllers,
    wait_until_complete,
};
use crate::client::{Client, Poller};
use crate::cluster::{Cluster, eventually, succeed};
use crate::drill::drill;
use crate::measure::{assert_within, is_soak, record};
use crate::web;
use crate::writer::{create, while_writing};

/// How long a link is down or a process hangs.
fn fault_duration() -> Duration {
    Duration::from_secs(if is_soak() { 60 } else { 10 })
}

/// Clients that read through the load balancers of a worker and of a controller that survives.
fn readers(cluster: &Cluster, lost: &str) -> [(&'static str, Poller); 2] {
    ["worker-0", other_controllers(lost)[0]]
        .map(|node| (node, Poller::start(cluster, Some(cluster.node_netns(node)), LOAD_BALANCER)))
}

fn assert_reads_resumed(readers: [(&str, Poller); 2]) {
    for (node, poller) in readers {
        let polled = poller.stop();
        record(&format!("failures through {node}: {:?}", polled.failures));
        assert_within(&format!("responses through {node}"), polled.gap, READS_RESUME);
    }
}

/// The controller with the virtual address loses power and its data. It joins etcd as a new member, and another controller
/// has taken the address.
pub fn clients_continue_when_a_controller_loses_its_disk(cluster: &Cluster) {
    let holder = || {
        let path = "jsonpath={.spec.holderIdentity}";
        let lease = ["-n", "kube-system", "get", "lease", "kayak-vip", "-o", path];
        cluster.wait_for(&lease, |holder| !holder.is_empty())
    };
    let lost = holder();
    cluster.expect(0, &["status"], &[VIP]);
    let readers = readers(cluster, &lost);
    let timeout = Duration::from_secs(1);
    let by_vip = Poller::with_timeout(cluster, None, &format!("{VIP}:6443"), timeout);
    drill(cluster, &["member-loss", "--node", &lost]);
    assert_reads_resumed(readers);
    let polled = by_vip.stop();
    record(&format!("failures at the virtual address: {:?}", polled.failures));
    // The lease lasts 3 s, and the others have to agree on the next holder.
    assert_within("responses at the virtual address", polled.gap, Duration::from_secs(5));
    assert_ne!(holder(), lost);
    wait_until_complete(cluster);
    cluster.assert_plan_is_empty();
    web::wait_until_ready(cluster);
}

/// The machine's end of a node's link, which is like a cable.
fn cable(cluster: &Cluster, node: &str) -> String {
    let index = cluster.shell(node, &["cat", "/sys/class/net/eth0/iflink"]);
    let mut links = std::fs::read_dir("/sys/class/net").unwrap().flatten();
    let is_end = |link: &std::fs::DirEntry| {
        std::fs::read_to_string(link.path().join("ifindex")).is_ok_and(|own| own.trim() == index.trim())
    };
    links.find(is_end).expect("the node has a link").file_name().into_string().unwrap()
}

const SERVICE: &str = "10.253.50.240:80";

fn wait_for_service_address(cluster: &Cluster, node: &str, is_there: bool) {
    eventually("the Service's address", || {
        let addresses = cluster.shell(node, &["ip", "address"]);
        if addresses.contains("10.253.50.240") == is_there { Ok(()) } else { Err(addresses) }
    });
}

/// Creates a Service whose only pod is on a node, which therefore gets its address. Then it gets the pods of all nodes.
fn announce_service_on(cluster: &Cluster, node: &str) {
    let local = r#"--overrides={"spec":{"externalTrafficPolicy":"Local"}}"#;
    cluster.kubectl(&[
        "expose",
        "pod",
        &format!("web-{node}"),
        "--name=announced",
        "--type=LoadBalancer",
        "--port=80",
        "--target-port=8080",
        local,
    ]);
    eventually("the Service", || web::fetch_within(SERVICE, Duration::from_secs(1)));
    wait_for_service_address(cluster, node, true);
    cluster.kubectl(&["set", "selector", "service/announced", "app=web-on-node"]);
    let nodes = [
        "get",
        "endpointslices",
        "-l",
        "kubernetes.io/service-name=announced",
        "-o",
        "jsonpath={..nodeName}",
    ];
    cluster.wait_for(&nodes, |nodes| nodes.contains("worker"));
}

/// The leader also has the address of a Service, so another controller must take over before that can move.
pub fn partitioned_leader_accepts_no_writes(cluster: &Cluster) {
    let (isolated, old_leader) = leader(cluster);
    let (client, cable, netns) =
        (Client::new(cluster), cable(cluster, isolated), cluster.node_netns(isolated));
    let set_link = |state| succeed(Command::new("ip").args(["link", "set", "dev", &cable, state]));
    let write =
        |name: &str| netns.run(|| create(&client, "127.0.0.1:6443", "default", name, Duration::from_secs(5)));
    announce_service_on(cluster, isolated);
    while_writing(cluster, "partition", || {
        let start = Instant::now();
        set_link("down");
        eventually("the Service on another node", || web::fetch_within(SERVICE, Duration::from_millis(200)));
        assert_within("the move of a Service's address", start.elapsed(), Duration::from_secs(5));
        eventually("another leader", || {
            let leader =
                cluster.agent_status(other_controllers(isolated)[0]).etcd.and_then(|etcd| etcd.leader);
            let is_new = leader.as_ref().is_some_and(|leader| *leader != format!("{old_leader:x}"));
            if is_new { Ok(()) } else { Err(format!("{leader:?}")) }
        });
        while start.elapsed() < fault_duration() {
            let name = format!("split-{}", start.elapsed().as_secs());
            assert!(write(&name).is_err(), "{isolated} accepted {name} without a majority");
            std::thread::sleep(Duration::from_secs(1));
        }
        let member = cluster.agent_status(isolated).etcd.unwrap();
        assert!(!member.healthy, "{member:?}");
        set_link("up");
        start
    });
    wait_until_complete(cluster);
    eventually("writes on the controller that was isolated", || write("reconnected"));
    let names = cluster.kubectl(&["get", "configmaps", "-o", "name"]);
    assert!(!names.contains("split-"), "{names}");
    wait_for_service_address(cluster, isolated, false);
    cluster.kubectl(&["delete", "configmap/reconnected", "service/announced"]);
}

/// A hung API server accepts connections and answers none.
pub fn clients_leave_a_hung_api_server_within_seconds(cluster: &Cluster) {
    let node = CONTROLLERS[0];
    let address = &api_addresses(cluster)[0];
    let client = Client::new(cluster);
    let readers = readers(cluster, node);
    let api_server = cluster.process(node, "kube-apiserver");
    while_writing(cluster, "hang", || {
        let start = Instant::now();
        kill_process(api_server, Signal::STOP).unwrap();
        // The node's load balancer notices, and refuses clients that another controller can serve.
        eventually("the refusal", || {
            let request = Instant::now();
            let response = client.send(address, "GET /livez", "", Duration::from_secs(4));
            let is_refused = response.is_err() && request.elapsed() < Duration::from_secs(2);
            if is_refused { Ok(()) } else { Err("connections are held".into()) }
        });
        assert_within("the refusal of clients", start.elapsed(), Duration::from_secs(5));
        let mut slowest = Duration::ZERO;
        while start.elapsed() < fault_duration() {
            let command = Instant::now();
            cluster.kubectl(&["get", "namespace", "default"]);
            slowest = slowest.max(command.elapsed());
        }
        assert_within("the slowest kubectl beside a hung API server", slowest, Duration::from_secs(4));
        cluster.expect(1, &["status", "--verbose"], &["✓ the API answers"]);
        kill_process(api_server, Signal::CONT).unwrap();
        start
    });
    assert_reads_resumed(readers);
    eventually("the response of the API server", || {
        client.send(address, "GET /livez", "", READS_RESUME).map(drop)
    });
    wait_until_complete(cluster);
}

const DEPLOYMENT: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: { name: movers, namespace: default }
spec:
  replicas: 6
  selector: { matchLabels: { app: movers } }
  template:
    metadata: { labels: { app: movers } }
    spec:
      terminationGracePeriodSeconds: 0
      automountServiceAccountToken: false
      tolerations:
      - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5 }
      - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5 }
      containers:
      - { name: web, image: "e2e.local/web:docker" }
"#;

pub fn pods_of_lost_workers_move_to_the_last_one(cluster: &Cluster) {
    cluster.apply(DEPLOYMENT);
    cluster.kubectl(&["rollout", "status", "deployment/movers", "--timeout=60s"]);
    while_writing(cluster, "workers", || {
        let start = Instant::now();
        cluster.cut_power(&["worker-1", "worker-2"]);
        eventually("the pods", || {
            let pods = cluster.list(&["pods", "-l", "app=movers", "--field-selector=spec.nodeName=worker-0"]);
            let ready =
                pods.iter().filter(|pod| pod["status"]["containerStatuses"][0]["ready"] == true).count();
            if ready == 6 { Ok(()) } else { Err(format!("{ready} of 6 run")) }
        });
        assert_within("the move of pods from lost workers", start.elapsed(), Duration::from_mins(1));
        start
    });
    cluster.kubectl(&["delete", "deployment", "movers"]);
    cluster.up();
    wait_until_complete(cluster);
    web::wait_until_ready(cluster);
    cluster.assert_plan_is_empty();
}
