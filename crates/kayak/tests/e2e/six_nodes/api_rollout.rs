//! API servers are replaced while clients of every kind are connected.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{LOAD_BALANCER, api_addresses};
use crate::client::{Client, Poller, Response};
use crate::cluster::{Cluster, Running};
use crate::control_plane::API_SERVER;
use crate::measure::{is_soak, record};
use crate::power_loss::api_servers;
use crate::writer::{Writer, create};

/// The name of the ConfigMap that ends [`watch`].
const LAST: &str = "last";
/// How long a watch may be silent while a [`Writer`] runs.
const SILENCE: Duration = Duration::from_secs(20);

pub fn clients_lose_no_request_while_api_servers_roll_out(cluster: &Cluster) {
    let addresses = api_addresses(cluster);
    let mut pollers: Vec<_> =
        addresses.iter().map(|it| (it.clone(), Poller::start(cluster, None, it))).collect();
    for node in ["worker-0", "controller-1"] {
        let poller = Poller::start(cluster, Some(cluster.node_netns(node)), LOAD_BALANCER);
        pollers.push((format!("the load balancer on {node}"), poller));
    }
    let service = cluster.kubectl(&["get", "service", "kubernetes", "-o", "jsonpath={.spec.clusterIP}:443"]);
    let pod = cluster.pod_netns("web-worker-1");
    pollers.push(("the Service in a pod".into(), Poller::start(cluster, Some(pod), &service)));
    let writer = Writer::start(cluster, "rollout");
    let (client, netns) = (Client::new(cluster), cluster.node_netns("worker-0"));
    let watcher = std::thread::spawn(move || {
        netns.enter();
        watch(&client, LOAD_BALANCER, "GET /api/v1/namespaces/rollout/configmaps")
    });
    // A terminating API server waits a minute for such streams.
    let stream = is_soak().then(|| follow_log(cluster));

    for rollout in 1..=if is_soak() { 10 } else { 1 } {
        let (before, start) = (api_servers(cluster), Instant::now());
        cluster.kube_system(&["rollout", "restart", API_SERVER]);
        cluster.kube_system(&["rollout", "status", API_SERVER, "--timeout=180s"]);
        let after = api_servers(cluster);
        assert!(!after.iter().any(|server| before.contains(server)), "{before:?} {after:?}");
        record(&format!("rollout {rollout}: {:.1?}", start.elapsed()));
    }

    if let Some(stream) = stream {
        let lasted = stream.join().unwrap();
        assert!(lasted >= Duration::from_mins(1), "`kubectl logs` was cut off after {lasted:?}");
    }
    let written = writer.stop(cluster);
    create(&Client::new(cluster), &addresses[0], "rollout", LAST, SILENCE).unwrap();
    let seen = watcher.join().unwrap();
    cluster.kubectl(&["delete", "namespace", "rollout", "--wait=false"]);
    assert!(written.failures.is_empty(), "{:?}", written.failures);
    let missed: Vec<_> = written.acknowledged.iter().filter(|(_, name)| !seen.contains(name)).collect();
    assert!(missed.is_empty(), "the watch missed {missed:?}");
    for (target, poller) in pollers {
        poller.stop().assert_no_failures(&format!("the client of {target}"));
    }
}

/// Lists and watches ConfigMaps as controllers do, until [`LAST`] is added. Returns the names of all.
fn watch(client: &Client, address: &str, path: &str) -> BTreeSet<String> {
    let name = |object: &Value| object["metadata"]["name"].as_str().unwrap().to_owned();
    let version = |object: &Value| Some(object["metadata"]["resourceVersion"].as_str().unwrap().to_owned());
    let (mut names, mut since) = (BTreeSet::new(), None);
    while !names.contains(LAST) {
        let Some(from) = &since else {
            let list = client.send(address, path, "", SILENCE).and_then(Response::body).unwrap();
            let list: Value = serde_json::from_str(&list).unwrap();
            names.extend(list["items"].as_array().unwrap().iter().map(name));
            since = version(&list);
            continue;
        };
        let request = format!("{path}?watch=1&allowWatchBookmarks=true&resourceVersion={from}");
        let mut events = client.send(address, &request, "", SILENCE).unwrap();
        // The stream ends with its API server, and the next one continues from the same version.
        while let Some(event) = next_event(&mut events) {
            // The version is too old, or was from the start.
            if event["type"] == "ERROR" || event["kind"] == "Status" {
                since = None;
                break;
            }
            since = version(&event["object"]);
            if event["type"] == "ADDED" {
                names.insert(name(&event["object"]));
            }
            if names.contains(LAST) {
                break;
            }
        }
    }
    names
}

fn next_event(events: &mut Response) -> Option<Value> {
    match events.line() {
        Ok(line) => line.map(|line| serde_json::from_str(&line).unwrap()),
        // EAGAIN is the timeout of a read.
        Err(error) => {
            assert!(!error.contains("os error 11"), "no event within {SILENCE:?}");
            None
        }
    }
}

/// Returns how long the stream of a pod's log lasted.
fn follow_log(cluster: &Cluster) -> JoinHandle<Duration> {
    let mut logs = cluster.kubectl_command(&["logs", "--follow", "web-worker-2"]);
    let (mut logs, start) = (Running(logs.stdout(Stdio::null()).spawn().unwrap()), Instant::now());
    std::thread::spawn(move || logs.0.wait().map(|_| start.elapsed()).unwrap())
}
