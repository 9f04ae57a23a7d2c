//! Images from a registry with its own CA, tokens and redirects: directly, through a mirror, and through a proxy.
//!
//! Registry and proxy run on the internet of [`crate::ip_families`]. The proxy leads the name of Docker Hub to the
//! registry too.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::cluster::{Cluster, FIRST, empty_directory, scratch, succeed};
use crate::image::{self, hex};
use crate::ip_families::World;
use crate::registry::{self, PASSWORD, PUBLIC, Process, USER};
use crate::status::base64;

const REGISTRY: &str = "192.0.2.2:5000";
const STORAGE: &str = "198.51.100.1:5000";
/// The host names in the registry's certificate.
const NAMES: [&str; 2] = ["registry-1.docker.io", "fallback.e2e.invalid"];
const PROXY: &str = "192.0.2.2:3128";

pub fn images_are_pulled_from_private_registry() {
    let world = World::new();
    let directory = empty_directory("registry");
    std::fs::write(directory.join("password"), format!("{PASSWORD}\n")).unwrap();
    push(&directory, &["hello", "library/hello", &format!("{PUBLIC}hello")]);
    let [api, storage] =
        [REGISTRY, STORAGE].map(|address| world.internet.run(|| TcpListener::bind(address)).unwrap());
    let _registry = registry::with_tokens(&directory, api, storage, &NAMES);
    let cluster = Cluster::with_config("e2e-registry", &config(&directory, "")).on(&world.machine);
    cluster.up();
    cluster.wait_for(&["get", "serviceaccount", "default", "-o", "name"], |name| !name.is_empty());
    let authorities = "/etc/ssl/certs/ca-certificates.crt";
    let of_machine = std::fs::read_to_string(authorities).unwrap();
    assert_eq!(cluster.shell(FIRST, &["cat", authorities]), of_machine, "`pki.trustMachine`");
    assert_pulled(&cluster, "known", "registry.e2e.invalid:5000/hello:1");
    assert_pulled(&cluster, "mirrored", "mirrored.e2e.invalid/hello:1");
    for (pod, image, reason) in [
        ("anonymous", "anonymous.e2e.invalid:5000/hello:1", "pull access denied"),
        ("untrusted", "192.0.2.2:5000/hello:1", "certificate signed by unknown authority"),
    ] {
        run(&cluster, pod, image);
        let field = format!("--field-selector=involvedObject.name={pod}");
        let events = ["get", "events", &field, "-o", "jsonpath={.items[*].message}"];
        cluster.wait_for(&events, |messages| messages.contains(reason));
        cluster.kubectl(&["delete", "pod", pod, "--now"]);
    }
    assert_password_is_private(&cluster);

    let connections = start_proxy(&world);
    cluster.write_config(&config(&directory, &format!("  proxy: {{ https: 'http://{PROXY}' }}\n")));
    cluster.up();
    assert_eq!(connections.load(Ordering::SeqCst), 0, "the cluster itself is reached directly");
    assert_pulled(&cluster, "proxied", "registry.e2e.invalid:5000/hello:2");
    assert!(connections.load(Ordering::SeqCst) > 0);
    assert_pulled(&cluster, "hub", "hello:1");
    assert_pulled(&cluster, "fallback", &format!("fallback.e2e.invalid/{PUBLIC}hello:1"));
}

fn config(directory: &Path, network: &str) -> String {
    let directory = directory.display();
    format!(
        "name: e2e-registry
network:
  egress: true
  nameservers: []
  nodes: 10.253.65.0/24
  pods: 10.165.0.0/16
  services: 10.166.0.0/16
{network}pki: {{ trustMachine: true }}
registries:
  - name: registry.e2e.invalid:5000
    endpoint: https://192.0.2.2:5000
    ca: {directory}/tls.crt
    username: {USER}
    passwordFile: {directory}/password
  - name: anonymous.e2e.invalid:5000
    endpoint: https://192.0.2.2:5000
    ca: {directory}/tls.crt
  - name: mirrored.e2e.invalid
    endpoint: https://192.0.2.2:5000/v2/{PUBLIC}
    ca: {directory}/tls.crt
  - name: fallback.e2e.invalid
    endpoint: https://192.0.2.2:5000/v2/{PUBLIC}empty
    ca: {directory}/tls.crt
  - name: docker.io
    ca: {directory}/tls.crt
    username: {USER}
    passwordFile: {directory}/password
"
    )
}

fn run(cluster: &Cluster, pod: &str, image: &str) {
    cluster.kubectl(&["run", pod, "--image", image, "--image-pull-policy=Always"]);
}

fn assert_pulled(cluster: &Cluster, pod: &str, image: &str) {
    run(cluster, pod, image);
    cluster.kubectl(&["wait", "--for=condition=Ready", "pod", pod, "--timeout=60s"]);
}

/// In the node only root can read the password. No output, object, log or support archive contains it.
fn assert_password_is_private(cluster: &Cluster) {
    const LOGINS: &str = "/var/lib/kubelet/config.json";
    assert_eq!(cluster.shell(FIRST, &["stat", "-c", "%a %U", LOGINS]).trim(), "600 root");
    let login = base64(&format!("{USER}:{PASSWORD}"));
    assert!(cluster.shell(FIRST, &["cat", LOGINS]).contains(&login));
    let archive = scratch().join("registry-support.tar.zst");
    cluster.kayak(&["support", "-o", archive.to_str().unwrap()]);
    let archive = zstd::decode_all(File::open(&archive).unwrap()).unwrap();
    // The plan that writes the file again does not show it.
    cluster.shell(FIRST, &["rm", LOGINS]);
    let plan = cluster.expect(0, &["plan", "--config", cluster.config(), "--diff"], &[LOGINS]);
    let outputs = [
        plan,
        String::from_utf8_lossy(&archive).into_owned(),
        cluster.up(),
        cluster.kubectl(&["get", "configmaps,secrets,nodes,pods", "-A", "-o", "yaml"]),
        cluster.script(FIRST, "cat /var/log/kayak/*.log"),
    ];
    for (index, output) in outputs.iter().enumerate() {
        assert!(!output.contains(PASSWORD) && !output.contains(&login), "output {index} has the password");
    }
}

/// Fills the storage through a registry without protection: each repository gets the image with the tags 1 and 2.
pub fn push(directory: &Path, repositories: &[&str]) {
    let config = "{ version: 0.1, log: { accesslog: { disabled: true } }, \
        storage: { filesystem: { rootdirectory: storage } }, http: { addr: '127.0.0.1:0', secret: test } }";
    let (_registry, address) = Process::start(directory, config);
    let send = |method: &str, url: &str, kind: &str, body: &[u8]| {
        std::fs::write(directory.join("body"), body).unwrap();
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--noproxy", "*", "--data-binary", "@body", "--write-out", "%header{location}"]);
        succeed(
            curl.args(["--request", method, "--header", &format!("Content-Type: {kind}"), url])
                .current_dir(directory),
        )
    };
    let (blobs, octets) = (image::blobs(), "application/octet-stream");
    let manifest = image::manifest(&blobs);
    for url in repositories.iter().map(|name| format!("http://{address}/v2/{name}")) {
        for blob in &blobs {
            let location = send("POST", &format!("{url}/blobs/uploads/"), octets, &[]);
            send("PUT", &format!("{location}&digest=sha256:{}", hex(blob)), octets, blob);
        }
        for tag in ["1", "2"] {
            let kind = manifest["mediaType"].as_str().unwrap();
            send("PUT", &format!("{url}/manifests/{tag}"), kind, manifest.to_string().as_bytes());
        }
    }
}

/// Starts an HTTP proxy that runs until the tests end. Returns the number of its connections so far.
fn start_proxy(world: &World) -> Arc<AtomicUsize> {
    let listener = world.internet.run(|| TcpListener::bind(PROXY)).unwrap();
    let (count, netns) = (Arc::new(AtomicUsize::new(0)), world.internet.clone());
    let connections = Arc::clone(&count);
    std::thread::spawn(move || {
        netns.enter();
        for client in listener.incoming().flatten() {
            count.fetch_add(1, Ordering::SeqCst);
            std::thread::spawn(move || forward(client));
        }
    });
    connections
}

/// Answers `CONNECT HOST:PORT`, then copies bytes in both directions.
fn forward(mut client: TcpStream) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head).into_owned();
    let target = head.strip_prefix("CONNECT ").and_then(|rest| rest.split(' ').next()).unwrap_or_default();
    let is_known = NAMES.iter().any(|name| target == format!("{name}:443"));
    let address: SocketAddr =
        if is_known { REGISTRY } else { target }.parse().map_err(std::io::Error::other)?;
    let mut server = TcpStream::connect(address)?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let (mut from_client, mut to_server) = (client.try_clone()?, server.try_clone()?);
    let sending = std::thread::spawn(move || {
        let _ = std::io::copy(&mut from_client, &mut to_server);
        to_server.shutdown(Shutdown::Write)
    });
    std::io::copy(&mut server, &mut client)?;
    client.shutdown(Shutdown::Write)?;
    drop(sending.join());
    Ok(())
}
