//! What NetworkPolicies cost. The figures are recorded, not asserted: they depend on the machine's load.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Shop, pod, policy, wait_for_table};
use crate::cluster::{Cluster, FIRST, Running, eventually};
use crate::measure::record;
use crate::netns::Netns;
use crate::processes::AGENT;

const ROUNDS: usize = 7;
const PERIOD: Duration = Duration::from_secs(2);
const NODE: &str = "simulated";

pub fn costs_of_policies_are_measured() {
    let cluster = Cluster::new("e2e-costs", 14, "storage: { enabled: false }\nmetrics: { server: false }\n");
    cluster.up();
    let (shop, api) = (Shop::new(&cluster), Api::new(&cluster));
    shop.create(&[pod("db", FIRST), pod("web", FIRST)]);
    let link = Link::between(&shop);
    let memory = || anonymous_memory(&cluster);
    let at_rest = memory();

    let mut ratios = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        let without = [link.throughput(), link.connections()];
        api.create_policies(0..100);
        link.allow(&api);
        let with = [link.throughput(), link.connections()];
        api.send("DELETE", POLICIES, &json!({}));
        wait_for_table(&cluster, FIRST, false);
        for (index, ratios) in ratios.iter_mut().enumerate() {
            ratios.push(with[index] / without[index]);
        }
    }
    let [throughput, connections] = ratios.map(median);
    record(&format!(
        "with 100 policies: {throughput:.2} of the throughput, {connections:.2} of the new connections"
    ));

    api.send("POST", "/api/v1/nodes", &json!({ "metadata": { "name": NODE } }));
    for (policies, pods) in [(0..100, 0..1_000), (100..1_000, 1_000..10_000)] {
        let size = format!("{} policies and {} pods", policies.end, pods.end);
        api.create_pods(pods);
        api.create_policies(policies);
        let times = (0..=ROUNDS).map(|_| link.allow(&api).as_secs_f64()).skip(1).collect();
        record(&format!(
            "{size}: a change applies in {:.2} s, the agent has grown by {:.1} MiB",
            median(times),
            memory() - at_rest
        ));
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// In MiB.
fn anonymous_memory(cluster: &Cluster) -> f64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.process(FIRST, AGENT).as_raw_nonzero()))
            .unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<f64>().unwrap() / 1024.0
}

const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies";

/// Requests through `kubectl proxy`, since kubectl itself sends only a few a second.
struct Api {
    address: String,
    _proxy: Running,
}

impl Api {
    fn new(cluster: &Cluster) -> Self {
        let mut proxy = Command::new(cluster.kubectl_program());
        proxy.arg("--kubeconfig").arg(cluster.assets().join("auth/kubeconfig")).args(["proxy", "--port=0"]);
        let mut proxy = Running(proxy.stdout(Stdio::piped()).spawn().unwrap());
        let mut line = [0; 100];
        let length = proxy.0.stdout.as_mut().unwrap().read(&mut line).unwrap();
        let address = String::from_utf8_lossy(&line[..length]).split_whitespace().next_back().unwrap().into();
        Self { address, _proxy: proxy }
    }

    fn send(&self, method: &str, path: &str, body: &Value) {
        let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let (mut stream, body, mut answer) =
            (TcpStream::connect(&self.address).unwrap(), body.to_string(), String::new());
        let headers =
            format!("Host: localhost\r\nContent-Type: application/{kind}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.0 20"), "{method} {path}: {answer}");
    }

    /// All select both real pods in both directions, and none matches their connections: each packet that opens one passes them all.
    fn create_policies(&self, numbers: std::ops::Range<u16>) {
        for number in numbers {
            let peers = json!([{ "namespaceSelector": {}, "podSelector": { "matchLabels": { "group": number.to_string() } } }]);
            let spec = json!({ "ingress": [{ "from": peers }], "egress": [{ "to": peers }] });
            let mut policy = policy(&format!("group-{number}"), "", spec);
            policy["spec"]["podSelector"] = json!({});
            self.send("POST", POLICIES, &policy);
        }
    }

    /// Pods of a node that does not exist, in groups of ten.
    fn create_pods(&self, numbers: std::ops::Range<u16>) {
        let path = "/api/v1/namespaces/default/pods";
        let create = |number: u16| {
            let (mut pod, [high, low]) = (pod("", NODE), number.to_be_bytes());
            pod["metadata"] =
                json!({ "name": format!("pod-{number}"), "labels": { "group": (number / 10).to_string() } });
            pod["spec"]["tolerations"] = json!([{ "operator": "Exists" }]);
            pod["spec"]["automountServiceAccountToken"] = json!(false);
            self.send("POST", path, &pod);
            let status = json!({ "status": { "podIPs": [{ "ip": format!("198.18.{high}.{low}") }] } });
            self.send("PATCH", &format!("{path}/pod-{number}/status"), &status);
        };
        std::thread::scope(|scope| {
            for first in 0..4 {
                let own = numbers.clone().skip(first).step_by(4);
                scope.spawn(|| own.for_each(create));
            }
        });
    }
}

/// Sockets in the networks of two pods.
struct Link {
    client: Netns,
    server: Netns,
    address: SocketAddr,
}

impl Link {
    fn between(shop: &Shop<'_>) -> Self {
        let [address, _] = ["db", "web"].map(|name| shop.server(name).parse().unwrap());
        let [server, client] = ["db", "web"].map(|name| super::network_of(shop.0, name).unwrap());
        Self { client, server, address }
    }

    fn listen(&self) -> TcpListener {
        self.server.run(|| TcpListener::bind((self.address.ip(), 0))).unwrap()
    }

    /// Repeats `work` in the client's network, and returns how often a second.
    fn rate(&self, mut work: impl FnMut() + Send) -> f64 {
        self.client.run(|| {
            let (start, mut count) = (Instant::now(), 0_u32);
            while start.elapsed() < PERIOD {
                work();
                count += 1;
            }
            f64::from(count) / start.elapsed().as_secs_f64()
        })
    }

    fn throughput(&self) -> f64 {
        let listener = self.listen();
        let mut sender = self.client.run(|| TcpStream::connect(listener.local_addr().unwrap())).unwrap();
        let (mut receiver, mut bytes) = (listener.accept().unwrap().0, vec![0; 1 << 15]);
        self.rate(|| sender.write_all(&bytes).and_then(|()| receiver.read_exact(&mut bytes)).unwrap())
    }

    fn connections(&self) -> f64 {
        let listener = self.listen();
        let address = listener.local_addr().unwrap();
        self.rate(|| {
            let client = TcpStream::connect(address).unwrap();
            drop(listener.accept().unwrap());
            // A reset leaves no socket that waits, and would use up the ports.
            rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO)).unwrap();
        })
    }

    /// Creates the last policy again, which allows the pods' connections. Returns the time until they pass.
    fn allow(&self, api: &Api) -> Duration {
        let (listener, rules) = (self.listen(), json!([{ "ports": [{ "port": 1024, "endPort": 65_535 }] }]));
        let mut policy = policy("last", "", json!({ "ingress": rules, "egress": rules }));
        policy["spec"]["podSelector"] = json!({});
        api.send("DELETE", &format!("{POLICIES}?fieldSelector=metadata.name%3Dlast"), &json!({}));
        let connects = || {
            let address = listener.local_addr().unwrap();
            let is_open =
                self.client.run(|| TcpStream::connect_timeout(&address, Duration::from_millis(10))).is_ok();
            is_open && listener.accept().is_ok()
        };
        eventually("the denial", || if connects() { Err("allowed".into()) } else { Ok(()) });
        let start = Instant::now();
        api.send("POST", POLICIES, &policy);
        while !connects() {
            assert!(start.elapsed() < crate::cluster::TIMEOUT, "the policy has no effect");
        }
        start.elapsed()
    }
}
