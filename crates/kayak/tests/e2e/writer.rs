//! A client that creates numbered ConfigMaps, and knows which of them the API has acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::client::{Client, Poller};
use crate::cluster::{Cluster, eventually};
use crate::measure::{assert_within, record};
use crate::six_nodes::{api_addresses, raft_term};

/// How long a request may take before the writer tries the next controller.
const TIMEOUT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Written {
    /// Names of acknowledged ConfigMaps, and when they were acknowledged.
    pub acknowledged: Vec<(Instant, String)>,
    pub failures: Vec<String>,
}

/// Writes into a namespace until it is stopped or dropped.
pub struct Writer {
    namespace: String,
    /// The thread stops when this is dropped.
    running: Arc<()>,
    thread: JoinHandle<Written>,
}

impl Writer {
    /// Creates the namespace, and writes to all controllers in turn.
    pub fn start(cluster: &Cluster, namespace: &str) -> Self {
        Self::at(cluster, namespace, api_addresses(cluster), TIMEOUT)
    }

    /// The same with other addresses, and another limit for each request.
    pub fn at(cluster: &Cluster, namespace: &str, addresses: Vec<String>, timeout: Duration) -> Self {
        cluster.kubectl(&["create", "namespace", namespace]);
        let client = Client::new(cluster);
        let (running, into) = (Arc::new(()), namespace.to_owned());
        let running_here = Arc::downgrade(&running);
        let thread = std::thread::spawn(move || {
            let mut written = Written::default();
            let mut number = 1;
            for address in addresses.iter().cycle() {
                if running_here.strong_count() == 0 {
                    break;
                }
                let name = format!("n-{number:06}");
                match create(&client, address, &into, &name, timeout) {
                    Ok(()) => {
                        written.acknowledged.push((Instant::now(), name));
                        number += 1;
                    }
                    Err(error) => written.failures.push(format!("{address}: {error}")),
                }
                std::thread::sleep(INTERVAL);
            }
            written
        });
        let writer = Self { namespace: namespace.into(), running, thread };
        writer.wait_for_progress(cluster);
        writer
    }

    /// Waits until another ConfigMap exists.
    pub fn wait_for_progress(&self, cluster: &Cluster) {
        let list = ["-n", &self.namespace, "get", "configmaps", "-o", "name"];
        let count = || cluster.try_kubectl(&list).stdout.len();
        let before = count();
        eventually("writes", || if count() > before { Ok(()) } else { Err("none".into()) });
    }

    /// Stops, and checks that the cluster has everything that it acknowledged.
    pub fn stop(self, cluster: &Cluster) -> Written {
        drop(self.running);
        let written = self.thread.join().unwrap();
        written.assert_kept(cluster, &self.namespace, Instant::now());
        written
    }
}

impl Written {
    /// Checks that the cluster has everything that it acknowledged before a time.
    pub fn assert_kept(&self, cluster: &Cluster, namespace: &str, before: Instant) {
        let names = ["-n", namespace, "get", "configmaps", "-o", "jsonpath={.items[*].metadata.name}"];
        let names = cluster.kubectl(&names);
        let names: BTreeSet<_> = names.split(' ').collect();
        let is_lost = |(at, name): &&(Instant, String)| *at < before && !names.contains(name.as_str());
        let lost: Vec<_> = self.acknowledged.iter().filter(is_lost).collect();
        assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    }
}

/// Creates a ConfigMap. If it exists, an earlier attempt succeeded without a response.
pub fn create(
    client: &Client,
    address: &str,
    namespace: &str,
    name: &str,
    timeout: Duration,
) -> Result<(), String> {
    let request = format!("POST /api/v1/namespaces/{namespace}/configmaps");
    let body = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}}}}"#);
    let response = client.send(address, &request, &body, timeout)?;
    match response.status {
        201 | 409 => Ok(()),
        status => Err(format!("{status} {}", response.body().unwrap_or_default())),
    }
}

/// Runs `change` while one client reads and another writes. Records what they saw. No request may fail, except one write
/// for each change between etcd's leaders, which drop writes meanwhile (docs/upgrading.md).
pub fn without_failed_requests(cluster: &Cluster, namespace: &str, change: impl FnOnce()) {
    let address = cluster.api();
    let term = (api_addresses(cluster).len() > 1).then(|| raft_term(cluster));
    let writer = Writer::at(cluster, namespace, vec![address.clone()], Duration::from_secs(20));
    let (reader, start) = (Poller::start(cluster, None, &address), Instant::now());
    change();
    let (seconds, read, written) = (start.elapsed().as_secs(), reader.stop(), writer.stop(cluster));
    let result = json!({
        "cluster": cluster.name,
        "change": namespace,
        "seconds": seconds,
        "reads": read.requests,
        "writes": written.acknowledged.len(),
        "failedRequests": read.failures.len() + written.failures.len(),
        "longestSecondsWithoutAnswer": read.gap.as_secs_f64(),
    });
    record(&result.to_string());
    read.assert_no_failures(namespace);
    let leaders = term.map_or(0, |before| raft_term(cluster) - before);
    let dropped = written.failures.iter().filter(|failure| failure.contains("etcdserver: request timed out"));
    let tolerated = dropped.take(usize::try_from(leaders).unwrap()).count();
    assert!(
        written.failures.len() == tolerated,
        "{namespace}, {leaders} new leaders: {:?}",
        written.failures
    );
}

/// Writes while `fault` runs, which returns when the fault began. Checks how long no write succeeded.
pub fn while_writing(cluster: &Cluster, namespace: &str, fault: impl FnOnce() -> Instant) {
    let writer = Writer::start(cluster, namespace);
    let since = fault();
    writer.wait_for_progress(cluster);
    let written = writer.stop(cluster);
    cluster.kubectl(&["delete", "namespace", namespace, "--wait=false"]);
    let times = || written.acknowledged.iter().map(|(time, _)| *time);
    let gaps = times().zip(times().skip(1)).filter(|(_, to)| *to >= since).map(|(from, to)| to - from);
    assert_within(&format!("{namespace}: without writes"), gaps.max().unwrap(), Duration::from_secs(10));
}
