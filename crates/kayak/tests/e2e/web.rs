//! Web servers in pods, and clients that ask for their page.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::cluster::{Cluster, show};

/// The port of every node for the service `web`, and for that of the first node in [`start_on_nodes`].
pub const NODE_PORT: u16 = 30080;

const DEPLOYMENT: &str = r"
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 2
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: e2e.local/web:docker
        ports: [{ containerPort: 8080 }]
        readinessProbe: { httpGet: { path: /, port: 8080 }, periodSeconds: 1 }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec:
  type: NodePort
  selector: { app: web }
  ports: [{ port: 80, targetPort: 8080, nodePort: 30080 }]
";

/// Creates the Deployment and the Service `web` if there are none, and waits for them.
pub fn deploy(cluster: &Cluster) {
    cluster.apply(DEPLOYMENT);
    cluster.kubectl(&["rollout", "status", "deployment/web", "--timeout=60s"]);
}

/// Creates a pod `web-NODE` on each node, and a Service of the same name.
pub fn start_on_nodes(cluster: &Cluster, nodes: &[&str]) {
    cluster.load_web_image();
    let manifest = |(index, node): (usize, &&str)| {
        let port = usize::from(NODE_PORT) + index;
        format!(
            r"
---
apiVersion: v1
kind: Pod
metadata: {{ name: web-{node}, namespace: default, labels: {{ app: web-on-node, node: {node} }} }}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 0
  automountServiceAccountToken: false
  tolerations: [{{ operator: Exists }}]
  containers:
  - {{ name: web, image: 'e2e.local/web:docker', ports: [{{ containerPort: 8080 }}] }}
---
apiVersion: v1
kind: Service
metadata: {{ name: web-{node}, namespace: default }}
spec:
  type: NodePort
  ipFamilyPolicy: PreferDualStack
  selector: {{ node: {node} }}
  ports: [{{ port: 80, targetPort: 8080, nodePort: {port} }}]
"
        )
    };
    cluster.apply(&nodes.iter().enumerate().map(manifest).collect::<String>());
    wait_until_ready(cluster);
}

/// Waits for the pods of [`start_on_nodes`].
pub fn wait_until_ready(cluster: &Cluster) {
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod", "-l", "app=web-on-node", "--timeout=90s"]);
}

/// Asks a web server from this thread.
pub fn fetch(address: &str) -> Result<String, String> {
    fetch_within(address, Duration::from_secs(10))
}

pub fn fetch_within(address: &str, timeout: Duration) -> Result<String, String> {
    let mut stream =
        TcpStream::connect_timeout(&address.parse().unwrap(), timeout).map_err(|e| e.to_string())?;
    stream.set_read_timeout(Some(timeout)).unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").map_err(|e| e.to_string())?;
    let mut page = String::new();
    stream.read_to_string(&mut page).map_err(|e| e.to_string())?;
    Ok(page)
}

/// Asks a web server from a pod, or one of a deployment.
pub fn fetch_in_pod(cluster: &Cluster, pod: &str, host: &str) -> Result<(), String> {
    let url = format!("http://{host}/");
    let output = cluster.try_kubectl(&["exec", pod, "--", "timeout", "5", "wget", "-q", "-O", "-", &url]);
    let page = String::from_utf8_lossy(&output.stdout);
    if page.contains("hello") { Ok(()) } else { Err(format!("{url} from {pod}: {}", show(&output))) }
}

/// Asks the Service `web` by name from one of its pods.
pub fn answers_by_name(cluster: &Cluster) -> Result<(), String> {
    fetch_in_pod(cluster, "deployment/web", "web.default.svc.cluster.local")
}

/// Asks the web server of each node by name from the pods of all nodes.
pub fn assert_all_found_by_name(cluster: &Cluster, nodes: &[&str]) {
    let names = nodes.join(" ");
    let script = format!(
        "for node in {names}; do timeout 5 wget -q -O - http://web-$node.default.svc.cluster.local/ || echo not $node; done"
    );
    for node in nodes {
        let pages = cluster.kubectl(&["exec", &format!("web-{node}"), "--", "sh", "-c", &script]);
        let found = pages.lines().filter(|line| line.starts_with("hello")).count();
        assert_eq!(found, nodes.len(), "from {node}: {pages}");
    }
}
