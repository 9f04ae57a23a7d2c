//! Images from a registry with its own CA and a password, directly and through a proxy.
//!
//! The registry is CNCF's distribution, built from its Go module. Registry and proxy run on the internet of
//! [`crate::ip_families`].

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::cluster::{Cluster, FIRST, Running, empty_directory, eventually, scratch, succeed};
use crate::image::{self, hex};
use crate::ip_families::World;
use crate::status::base64;

const MODULE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/registry");
const USER: &str = "puller";
const PASSWORD: &str = "open-sesame-65-and-more";
/// The password in the form of htpasswd (bcrypt, cost 5).
const HASH: &str = "$2a$05$vAt11xpZr/MR9S/jnhRh8OUq.w6g1Ic8a5PeP5qQIabY2ozIv.Am.";
const PROXY: &str = "192.0.2.2:3128";

pub fn images_are_pulled_from_private_registry() {
    let world = World::new();
    let (directory, _registry) = start_registry(&world);
    let cluster = Cluster::with_config("e2e-registry", &config(&directory, "")).on(&world.machine);
    cluster.up();
    cluster.wait_for(&["get", "serviceaccount", "default", "-o", "name"], |name| !name.is_empty());
    let authorities = "/etc/ssl/certs/ca-certificates.crt";
    let of_machine = std::fs::read_to_string(authorities).unwrap();
    assert_eq!(cluster.shell(FIRST, &["cat", authorities]), of_machine, "`pki.trustMachine`");
    assert_pulled(&cluster, "known", "registry.e2e.invalid:5000/hello:1");
    for (pod, image, reason) in [
        ("anonymous", "anonymous.e2e.invalid:5000/hello:1", "no basic auth credentials"),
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

/// Starts the registry with an image in it. Returns the directory of its certificate and password.
fn start_registry(world: &World) -> (PathBuf, Running) {
    let directory = empty_directory("registry");
    let pair = rcgen::generate_simple_self_signed(["192.0.2.2".to_owned()]).unwrap();
    for (name, text) in [
        ("tls.crt", pair.cert.pem()),
        ("tls.key", pair.signing_key.serialize_pem()),
        ("htpasswd", format!("{USER}:{HASH}\n")),
        ("password", format!("{PASSWORD}\n")),
    ] {
        std::fs::write(directory.join(name), text).unwrap();
    }
    let program = scratch().join("distribution");
    let mut go = Command::new("go");
    go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(&program).arg(".").current_dir(MODULE);
    succeed(go.env("CGO_ENABLED", "0").env("GOFLAGS", "-mod=readonly").env("GOWORK", "off"));
    let open = serve(world, &program, &directory, "127.0.0.1:5001", "");
    push(world, &["1", "2"]);
    drop(open);
    let at = directory.display();
    let protection = format!(
        "  tls: {{ certificate: '{at}/tls.crt', key: '{at}/tls.key' }}\nauth:\n  htpasswd: {{ realm: e2e, path: '{at}/htpasswd' }}\n"
    );
    let server = serve(world, &program, &directory, "192.0.2.2:5000", &protection);
    (directory, server)
}

fn serve(world: &World, program: &Path, directory: &Path, address: &str, more: &str) -> Running {
    let config = directory.join("config.yaml");
    let images = directory.join("images");
    let text = format!(
        "version: 0.1\nlog: {{ level: error }}\nstorage: {{ filesystem: {{ rootdirectory: '{}' }} }}\nhttp:\n  addr: {address}\n  secret: e2e\n{more}",
        images.display()
    );
    std::fs::write(&config, text).unwrap();
    let mut command = world.internet.command(program.to_str().unwrap());
    command.arg("serve").arg(&config).env("OTEL_TRACES_EXPORTER", "none");
    let server = Running(command.stderr(File::create(directory.join("log")).unwrap()).spawn().unwrap());
    eventually("the registry", || {
        world.internet.run(|| TcpStream::connect(address)).map_err(|error| error.to_string())
    });
    server
}

/// Uploads the image by the API of OCI registries.
fn push(world: &World, tags: &[&str]) {
    let octets = "application/octet-stream";
    let blobs = image::blobs();
    for blob in &blobs {
        let started = request(world, "POST", "/v2/hello/blobs/uploads/", octets, &[]);
        let location =
            started.lines().find_map(|line| line.strip_prefix("Location: ")).expect(&started).trim();
        let path = location.strip_prefix("http://127.0.0.1:5001").unwrap_or(location);
        let response = request(world, "PUT", &format!("{path}&digest=sha256:{}", hex(blob)), octets, blob);
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    }
    let manifest = image::manifest(&blobs);
    for tag in tags {
        let kind = manifest["mediaType"].as_str().unwrap();
        let path = format!("/v2/hello/manifests/{tag}");
        let response = request(world, "PUT", &path, kind, manifest.to_string().as_bytes());
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
    }
}

/// Sends a request to the unprotected registry, and returns the whole response.
fn request(world: &World, method: &str, path: &str, kind: &str, body: &[u8]) -> String {
    let mut stream = world.internet.run(|| TcpStream::connect("127.0.0.1:5001")).unwrap();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1:5001\r\nConnection: close\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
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
    let mut server = TcpStream::connect(target)?;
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
