//! Host names on a machine whose `nsswitch.conf` names modules, as on desktops, Raspberry Pi OS and Fedora. The modules are Debian's.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::env::consts::ARCH;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

const MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/nss-modules");
const FILES: [(&str, &str); 3] = [
    (
        "nsswitch.conf",
        "hosts: files myhostname mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns\n",
    ),
    ("hosts", "127.0.0.1 localhost listed\n"),
    ("resolv.conf", "nameserver 127.0.0.1\nsearch home.example\n"),
];
/// The only name in DNS, in the form of a query.
const IN_DNS: &[u8] = b"\x03nas\x04home\x07example\0";
/// Only `myhostname` resolves it.
const OWN_NAME: &str = "attic";
const PORT: u16 = 5000;

/// Namespaces with a name server, and a server that refuses all requests.
struct Machine {
    directory: TempDir,
    holder: Child,
    connections: Receiver<()>,
}

impl Machine {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let modules = directory.path().join("modules");
        fs::create_dir(&modules).unwrap();
        for module in ["myhostname", "mdns4_minimal", "resolve"].map(|name| format!("libnss_{name}.so.2")) {
            let places = ["lib", "usr/lib"].map(|lib| format!("{MODULES}/{lib}/{ARCH}-linux-gnu/{module}"));
            let source = places.iter().find(|path| Path::new(path).exists());
            fs::copy(source.expect("needs `make target/nss-modules`"), modules.join(module)).unwrap();
        }
        // Sockets in /run lead to the resolvers of the real machine.
        let mut script = vec![format!("ip link set lo up; hostname {OWN_NAME}")];
        for (name, content) in FILES {
            fs::write(directory.path().join(name), content).unwrap();
            script.push(format!("mount --bind {name} /etc/{name}"));
        }
        script.push("resolv=$(realpath /etc/resolv.conf); mount -t tmpfs none /run".into());
        script.push(r#"[ -e "$resolv" ] || install -D resolv.conf "$resolv"; echo; exec cat"#.into());
        let mut holder = Command::new("unshare");
        holder.args(["--net", "--mount", "--uts", "sh", "-ec", &script.join("\n")]).current_dir(&directory);
        let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        holder.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

        let network = File::open(format!("/proc/{}/ns/net", holder.id())).unwrap();
        let bind = move || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            (UdpSocket::bind("127.0.0.1:53").unwrap(), TcpListener::bind(("0.0.0.0", PORT)).unwrap())
        };
        let (name_server, server) = thread::spawn(bind).join().unwrap();
        let (connected, connections) = mpsc::channel();
        thread::spawn(move || answer_queries(&name_server));
        thread::spawn(move || {
            for mut client in server.incoming().flatten() {
                connected.send(()).unwrap();
                // A client may close the connection first.
                let _ = client.read(&mut [0; 4096]);
                let _ = client.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
            }
        });
        Self { directory, holder, connections }
    }

    /// Runs kayak, which must report an error and not crash. Returns whether it connected to the server.
    fn connects(&self, arguments: &[&str], path: &str, host: &str) -> bool {
        let home = self.directory.path().display();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--target={}", self.holder.id()))
            .args(["--net", "--mount", "--uts", "env", "-i"]);
        command.args([
            format!("PATH={path}"),
            format!("LD_LIBRARY_PATH={home}/modules"),
            format!("HOME={home}"),
        ]);
        command.args([format!("KAYAK_STATE_DIR={home}/state"), format!("AWS_ENDPOINT=http://{host}:{PORT}")]);
        command.args(["AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b", "AWS_ALLOW_HTTP=true"]);
        let output = command.arg(env!("CARGO_BIN_EXE_kayak")).args(arguments).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(matches!(output.status.code(), Some(1 | 2)), "{arguments:?}: {}: {message}", output.status);
        self.connections.try_iter().count() > 0
    }

    fn pulls_from(&self, host: &str, path: &str) -> bool {
        self.connects(&["bundle", "pull", &format!("{host}:{PORT}/kayak/bundle:v1")], path, host)
    }

    fn joins(&self, host: &str, path: &str) -> bool {
        let (address, hash) = (format!("{host}:{PORT}"), format!("--ca-hash=sha256:{}", "0".repeat(64)));
        self.connects(&["join", &address, "--token=abcdef.0123456789abcdef", &hash], path, host)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // `wait` closes the input of `cat`.
        self.holder.wait().unwrap();
    }
}

/// Answers 127.0.0.1 for [`IN_DNS`], and that other names do not exist.
fn answer_queries(socket: &UdpSocket) {
    let mut query = [0; 512];
    while let Ok((size, client)) = socket.recv_from(&mut query) {
        let mut answer = query[..size].to_vec();
        let rest = query[12..size].strip_prefix(IN_DNS);
        answer[2..4].copy_from_slice(&[0x81, if rest.is_some() { 0x80 } else { 0x83 }]);
        if rest == Some(&[0, 1, 0, 1]) {
            answer[7] = 1;
            answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 127, 0, 0, 1]);
        }
        socket.send_to(&answer, client).unwrap();
    }
}

#[test]
fn all_clients_resolve_names_of_files_dns_and_modules() {
    let (machine, path) = (Machine::new(), std::env::var("PATH").unwrap());
    for host in ["localhost", "listed", "nas", OWN_NAME] {
        assert!(machine.pulls_from(host, &path), "registry {host}");
        assert!(machine.joins(host, &path), "join {host}");
        assert!(machine.connects(&["backup", "list", "s3://backups/home"], &path, host), "S3 {host}");
    }
    for unknown in ["unknown.example", "unknown.local"] {
        assert!(!machine.pulls_from(unknown, &path) && !machine.joins(unknown, &path), "{unknown}");
    }
}

#[test]
fn without_getent_files_and_dns_answer_and_no_module_is_loaded() {
    let machine = Machine::new();
    for (host, is_found) in [("listed", true), ("nas", true), (OWN_NAME, false), ("unknown.local", false)] {
        assert_eq!(machine.pulls_from(host, "/nowhere"), is_found, "registry {host}");
        assert_eq!(machine.joins(host, "/nowhere"), is_found, "join {host}");
    }
}
