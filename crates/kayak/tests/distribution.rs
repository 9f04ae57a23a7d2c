//! How kayak reaches other machines: the bundle through a real registry on loopback, and the binary through `install.sh`.

#![expect(clippy::unwrap_used, reason = "tests")]

mod registry;

use std::fmt::Write as _;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use crate::registry::frontend::{Fault, Frontend};
use crate::registry::{PASSWORD, PUBLIC, Process, USER};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
/// The password in the form of htpasswd (bcrypt, cost 5).
const HASH: &str = "$2a$05$vAt11xpZr/MR9S/jnhRh8OUq.w6g1Ic8a5PeP5qQIabY2ozIv.Am.";
/// Larger than a chunk of an upload.
const LAYER_SIZE: u64 = 600_000;

/// CNCF's distribution with TLS and a password. Its directory also has the caches of the machines that use it.
struct Registry {
    _process: Process,
    directory: TempDir,
    address: String,
}

impl Registry {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let config = "{ version: 0.1, log: { accesslog: { disabled: true } }, \
            storage: { filesystem: { rootdirectory: storage } }, auth: { htpasswd: { realm: test, path: htpasswd } }, \
            http: { addr: '127.0.0.1:0', secret: test, tls: { certificate: tls.crt, key: tls.key } } }";
        for (name, text) in [
            ("tls.crt", pair.cert.pem()),
            ("tls.key", pair.signing_key.serialize_pem()),
            ("htpasswd", format!("{USER}:{HASH}\n")),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        let (process, address) = Process::start(directory.path(), config);
        Self::logged_in(process, directory, address)
    }

    /// The same with tokens instead of htpasswd, and with redirects.
    fn with_tokens() -> (Self, Arc<Frontend>) {
        let directory = tempfile::tempdir().unwrap();
        let [api, storage] =
            ["127.0.0.1:0", "127.0.0.2:0"].map(|address| TcpListener::bind(address).unwrap());
        let address = api.local_addr().unwrap().to_string();
        let (process, frontend) = registry::with_tokens(directory.path(), api, storage, &[]);
        (Self::logged_in(process, directory, address), frontend)
    }

    fn logged_in(process: Process, directory: TempDir, address: String) -> Self {
        let registry = Self { _process: process, directory, address };
        registry.write_login("docker/config.json", PASSWORD);
        registry
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn reference(&self, tag: &str) -> String {
        format!("{}/kayak/bundle:{tag}", self.address)
    }

    fn write_login(&self, file: &str, password: &str) {
        let login = json!({ "auths": { &self.address: { "username": USER, "password": password } } });
        write(&self.path(file), login.to_string().as_bytes());
    }

    /// Returns `kayak bundle …` with the cache of a machine.
    fn command(&self, machine: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kayak"));
        command.args(["--output", "json", "bundle"]).args(arguments).current_dir(&self.directory).env_clear();
        command.env("KAYAK_CACHE_DIR", self.path(machine)).env("DOCKER_CONFIG", self.path("docker"));
        command
    }

    fn run(&self, machine: &str, arguments: &[&str]) -> Value {
        serde_json::from_str(&succeed(&mut self.command(machine, arguments))).unwrap()
    }

    /// Pushes or pulls, and returns the reference by digest and how many layers of the bundle were transferred.
    fn transfer(&self, machine: &str, verb: &str, reference: &str) -> (String, u64) {
        let result = self.run(machine, &[verb, reference, "--ca", "tls.crt"]);
        (result["reference"].as_str().unwrap().to_owned(), result["bytes"].as_u64().unwrap() / LAYER_SIZE)
    }

    fn refuse(&self, machine: &str, arguments: &[&str], reason: &str) {
        let message = fail(&mut self.command(machine, arguments), reason);
        assert!(!message.contains(PASSWORD), "{message}");
    }

    /// Returns the file of a blob in the registry's storage.
    fn stored(&self, digest: &str) -> PathBuf {
        let hex = digest.rsplit(':').next().unwrap();
        self.path(&format!("storage/docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]))
    }

    /// Writes a bundle with one image for each name. Returns the files of their layers.
    fn write_bundle(&self, machine: &str, architecture: &str, names: &[&str]) -> Vec<PathBuf> {
        let directory = self.path(machine).join("bundle");
        let path = |content: &[u8]| directory.join("blobs/sha256").join(hex(content));
        let add = |kind: &str, content: &[u8]| {
            write(&path(content), content);
            let media_type = format!("application/vnd.oci.image.{kind}");
            json!({ "mediaType": media_type, "digest": format!("sha256:{}", hex(content)), "size": content.len() })
        };
        let image = |name: &&str| {
            let manifest = json!({
                "schemaVersion": 2,
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "config": add("config.v1+json", b"{}"),
                "layers": [add("layer.v1.tar", &layer(name))],
            });
            let mut image = add("manifest.v1+json", manifest.to_string().as_bytes());
            image["annotations"] = json!({ "io.containerd.image.name": format!("kayak.local/{name}:v1") });
            image["platform"] = json!({ "os": "linux", "architecture": architecture });
            image
        };
        let images: Vec<_> = names.iter().map(image).collect();
        let index = json!({ "schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": images });
        write(&directory.join("index.json"), index.to_string().as_bytes());
        names.iter().map(|name| path(&layer(name))).collect()
    }
}

/// Returns bytes that do not compress.
fn layer(seed: &str) -> Vec<u8> {
    (0..LAYER_SIZE / 32).flat_map(|block| Sha256::digest(format!("{seed}{block}"))).collect()
}

fn hex(content: &[u8]) -> String {
    Sha256::digest(content).iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap();
        hex
    })
}

fn write(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

/// Flips a bit in the middle of a file. A second call repairs it.
fn flip(path: &Path) {
    let mut content = fs::read(path).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    fs::write(path, content).unwrap();
}

fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn fail(command: &mut Command, reason: &str) -> String {
    let output = command.output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && message.contains(reason), "{command:?}: {message}");
    message
}

#[test]
fn push_and_pull_transfer_only_missing_blobs() {
    let registry = Registry::start();
    let (first, second) = (registry.reference("v1"), registry.reference("v2"));
    registry.write_bundle("here", ARCHITECTURE, &["etcd", "node"]);
    let planned =
        registry.run("here", &["push", "--dry-run", &first])["reference"].as_str().unwrap().to_owned();
    assert_eq!(registry.transfer("here", "push", &first), (planned.clone(), 2));
    assert_eq!(registry.transfer("there", "pull", &planned), (planned.clone(), 2));
    assert_eq!(registry.run("there", &["ls"]), registry.run("here", &["ls"]));
    assert_eq!(registry.transfer("there", "push", &planned), (planned.clone(), 0));

    registry.write_bundle("here", ARCHITECTURE, &["etcd", "pause"]);
    registry.refuse("here", &["push", &planned, "--ca", "tls.crt"], "has the digest");
    let changed = registry.run("here", &["push", "--dry-run", &second]);
    let (_, digest) = changed["reference"].as_str().unwrap().split_once('@').unwrap();
    assert_eq!(registry.transfer("here", "push", &format!("{second}@{digest}")).1, 1);
    assert_eq!(registry.transfer("there", "pull", &second).1, 1);
    assert_eq!(registry.run("there", &["ls"]), registry.run("here", &["ls"]));
    assert_eq!(registry.transfer("there", "pull", &first), (planned, 0), "the previous bundle has its blobs");
    registry.run("there", &["verify"]);
}

#[test]
fn damaged_bundle_is_not_pushed_and_a_pull_repairs_it() {
    let registry = Registry::start();
    let reference = registry.reference("v1");
    let layers = registry.write_bundle("here", ARCHITECTURE, &["etcd", "node"]);
    registry.transfer("here", "push", &reference);
    flip(&layers[0]);
    registry.refuse("here", &["push", &reference, "--ca", "tls.crt"], "this machine's bundle is damaged");
    assert_eq!(registry.transfer("here", "pull", &reference).1, 1);
    registry.run("here", &["verify"]);
}

#[test]
fn damaged_artifact_changes_nothing_and_the_next_pull_continues() {
    let registry = Registry::start();
    registry.write_bundle("here", ARCHITECTURE, &["etcd", "node"]);
    registry.write_bundle("there", ARCHITECTURE, &["pause"]);
    let before = registry.run("there", &["ls"]);
    let (reference, _) = registry.transfer("here", "push", &registry.reference("v1"));
    let pull = ["pull", &reference, "--ca", "tls.crt"];

    let stored = registry.stored(&reference);
    let manifest = fs::read_to_string(&stored).unwrap();
    fs::write(&stored, format!("{manifest} ")).unwrap();
    registry.refuse("there", &pull, "Invalid digest");
    fs::write(&stored, &manifest).unwrap();

    let manifest: Value = serde_json::from_str(&manifest).unwrap();
    let is_large = |layer: &&Value| layer["size"].as_u64().unwrap() >= LAYER_SIZE;
    let last = manifest["layers"].as_array().unwrap().iter().rfind(is_large).unwrap();
    for blob in [&manifest["config"], last] {
        let stored = registry.stored(blob["digest"].as_str().unwrap());
        flip(&stored);
        registry.refuse("there", &pull, "in the registry is damaged");
        flip(&stored);
    }
    assert_eq!(registry.run("there", &["ls"]), before);
    assert_eq!(registry.transfer("there", "pull", &reference).1, 1);
    registry.run("there", &["verify"]);
}

#[test]
fn registry_needs_a_trusted_ca_and_the_password() {
    let registry = Registry::start();
    let reference = registry.reference("v1");
    registry.write_bundle("here", ARCHITECTURE, &["etcd"]);
    registry.refuse("here", &["push", &reference], "invalid peer certificate");
    registry.refuse("here", &["push", &reference, "--ca", "htpasswd"], "failed to read the CA certificates");
    fs::rename(registry.path("docker/config.json"), registry.path("right.json")).unwrap();
    registry.write_login("wrong.json", &format!("{PASSWORD}!"));
    for verb in ["push", "pull"] {
        registry.refuse("here", &[verb, &reference, "--ca", "tls.crt"], "docker login");
        registry.refuse(
            "here",
            &[verb, &reference, "--ca", "tls.crt", "--authfile", "wrong.json"],
            "docker login",
        );
        registry.run("here", &[verb, &reference, "--ca", "tls.crt", "--authfile", "right.json"]);
    }
}

#[test]
fn transfers_with_tokens_and_redirects_outlast_failures() {
    let (registry, frontend) = Registry::with_tokens();
    let reference = registry.reference("v1");
    registry.write_bundle("here", ARCHITECTURE, &["etcd", "node"]);
    let of_push = [
        ("GET /token", Fault::Status(503)),
        ("HEAD", Fault::Status(429)),
        ("POST", Fault::Status(502)),
        ("PUT /v2/kayak/bundle/blobs", Fault::Reset),
        ("PUT /v2/kayak/bundle/manifests", Fault::Status(503)),
    ];
    let (by_digest, layers) =
        frontend.with_faults(&of_push, || registry.transfer("here", "push", &reference));
    assert_eq!(layers, 2);
    let of_pull = [
        ("GET /v2/ ", Fault::Reset),
        ("GET /v2/kayak/bundle/manifests", Fault::Status(429)),
        ("GET /docker", Fault::Status(503)),
        ("GET /docker", Fault::Cut),
    ];
    frontend.with_faults(&of_pull, || registry.transfer("there", "pull", &reference));
    let without_ranges = [("GET /docker", Fault::Cut), ("GET /docker", Fault::NoRange)];
    frontend.with_faults(&without_ranges, || registry.transfer("third", "pull", &reference));
    for machine in ["there", "third"] {
        registry.run(machine, &["verify"]);
        assert_eq!(registry.run(machine, &["ls"]), registry.run("here", &["ls"]));
    }
    frontend.with_faults(&[("PUT", Fault::NoLocation)], || registry.transfer("here", "push", &by_digest));
}

#[test]
fn public_bundle_needs_no_working_credential_helper() {
    let (registry, _) = Registry::with_tokens();
    let (public, private) = (format!("{}/{PUBLIC}bundle:v1", registry.address), registry.reference("v1"));
    registry.write_bundle("here", ARCHITECTURE, &["etcd"]);
    registry.transfer("here", "push", &public);
    registry.transfer("here", "push", &private);
    write(&registry.path("docker/config.json"), br#"{ "credsStore": "absent" }"#);
    registry.transfer("there", "pull", &public);
    registry.refuse("there", &["pull", &private, "--ca", "tls.crt"], "docker login");
    registry.refuse("here", &["push", &public, "--ca", "tls.crt"], "failed to read the credentials");
}

#[test]
fn login_of_the_user_behind_sudo_is_read_with_their_rights() {
    let (registry, _) = Registry::with_tokens();
    registry.write_bundle("here", ARCHITECTURE, &["etcd"]);
    let helper =
        format!(r#"[ "$(id -u)" = 4321 ] && echo '{{ "Username": "{USER}", "Secret": "{PASSWORD}" }}'"#);
    write(
        &registry.path("docker-credential-test"),
        format!("#!/bin/sh\nread -r registry\n{helper}").as_bytes(),
    );
    write(&registry.path(".docker/config.json"), br#"{ "credsStore": "test" }"#);
    for path in ["", "docker-credential-test", ".docker", ".docker/config.json"] {
        fs::set_permissions(registry.path(path), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let home = registry.directory.path().display();
    write(&registry.path("passwd"), format!("anna:x:4321:4321::{home}:/bin/sh\n").as_bytes());
    let mut push = Command::new("unshare");
    push.args([
        "--mount",
        "sh",
        "-c",
        r#"mount --bind passwd /etc/passwd && exec "$@""#,
        "sh",
        env!("CARGO_BIN_EXE_kayak"),
    ]);
    push.args(["bundle", "push", &registry.reference("v1"), "--ca", "tls.crt"])
        .current_dir(&registry.directory);
    push.env_clear()
        .env("PATH", format!("{home}:/usr/bin:/bin"))
        .env("KAYAK_CACHE_DIR", registry.path("here"));
    fail(&mut push, "docker login");
    succeed(push.env("SUDO_UID", "4321").env("SUDO_GID", "4321"));
}

#[test]
fn bundle_of_another_architecture_is_refused() {
    let registry = Registry::start();
    let reference = registry.reference("v1");
    registry.write_bundle("here", "s390x", &["etcd"]);
    registry.transfer("here", "push", &reference);
    registry.refuse("there", &["pull", &reference, "--ca", "tls.crt"], "for s390x");
    registry.run("here", &["export", "bundle.tar.zst"]);
    registry.refuse("there", &["import", "bundle.tar.zst"], "for s390x");
}

#[test]
fn build_without_go_explains_the_alternatives() {
    let cache = tempfile::tempdir().unwrap();
    let mut build = Command::new(env!("CARGO_BIN_EXE_kayak"));
    build.args(["bundle", "build"]).env("KAYAK_CACHE_DIR", cache.path()).env("PATH", cache.path());
    assert!(fail(&mut build, "install Go").contains("kayak bundle import"));
}

#[test]
fn install_script_installs_only_a_binary_with_the_right_checksum() {
    let directory = tempfile::tempdir().unwrap();
    let (release, installed) = (directory.path().join("release"), directory.path().join("bin/kayak"));
    let (name, content) = (format!("kayak-linux-{ARCHITECTURE}"), b"#!/bin/sh\necho kayak\n");
    let mut install = Command::new("sh");
    install.arg(format!("{ROOT}/scripts/install.sh")).env("KAYAK_INSTALL_DIR", directory.path().join("bin"));
    install.env("KAYAK_RELEASE_URL", format!("file://{}", release.display()));

    write(&release.join(&name), content);
    for wrong in [format!("{}  {name}\n", hex(b"other")), format!("{}  {name}.other\n", hex(content))] {
        write(&release.join("SHA256SUMS"), wrong.as_bytes());
        fail(&mut install, "checksum");
        assert!(!installed.exists());
    }
    write(&release.join("SHA256SUMS"), format!("{}  {name}\n", hex(content)).as_bytes());
    succeed(&mut install);
    assert_eq!(succeed(&mut Command::new(installed)), "kayak\n");
}
