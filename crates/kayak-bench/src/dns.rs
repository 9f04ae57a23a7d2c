//! Asks cluster DNS from a pod. The first answer ends the clock.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::ExitCode;
use std::time::Duration;

use camino::Utf8PathBuf;
use kayak_core::base::dns;
use serde_json::json;

use crate::environment::{DNS, NODE_DIR};
use crate::error::BenchError;

/// How long to wait for an answer before the next question.
const INTERVAL: Duration = Duration::from_millis(50);

/// Ask a name server until it answers, then write a file
#[derive(Debug, clap::Args)]
pub struct AskArgs {
    /// The name server
    #[arg(long)]
    server: IpAddr,
    /// The name asked for
    #[arg(long)]
    name: String,
    /// The file to write
    #[arg(long)]
    answered: Utf8PathBuf,
}

pub fn ask(args: &AskArgs) -> Result<ExitCode, BenchError> {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut, WouldBlock};
    let server = SocketAddr::new(args.server, 53);
    for id in (1..=u16::MAX).cycle() {
        match ask_once(server, &args.name, id) {
            Ok(true) => break,
            Ok(false) => {}
            // There is no route or no server yet.
            Err(error) => match error.kind() {
                ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut | WouldBlock => {
                    std::thread::sleep(INTERVAL);
                }
                _ => return Err(error.into()),
            },
        }
    }
    fs_err::write(&args.answered, "")?;
    Ok(ExitCode::SUCCESS)
}

/// Uses a new socket, since connection tracking remembers where an earlier question went.
fn ask_once(server: SocketAddr, name: &str, id: u16) -> io::Result<bool> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(INTERVAL))?;
    socket.connect(server)?;
    socket.send(&dns::query(name, server.ip(), id))?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response)?;
    Ok(dns::check_response(&response[..length], id).is_ok())
}

/// A static pod, so that it exists before there is an API, with every installer. It is on the pod network and reaches DNS
/// by its Service address. The program is mounted, so any image will do.
pub fn prober_manifest(image: &str) -> String {
    let command = [
        format!("{NODE_DIR}/kayak-bench"),
        "ask-dns".into(),
        format!("--server={DNS}"),
        "--name=kubernetes.default.svc.cluster.local".into(),
        format!("--answered={NODE_DIR}/answered"),
    ];
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "prober", "namespace": "kube-system" },
        "spec": {
            "restartPolicy": "OnFailure",
            "terminationGracePeriodSeconds": 1,
            "tolerations": [{ "operator": "Exists" }],
            "containers": [{
                "name": "prober",
                "image": image,
                "imagePullPolicy": "Never",
                "command": command,
                "volumeMounts": [{ "name": "bench", "mountPath": NODE_DIR }],
            }],
            "volumes": [{ "name": "bench", "hostPath": { "path": NODE_DIR } }],
        },
    })
    .to_string()
}
