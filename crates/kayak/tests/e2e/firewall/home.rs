//! A home server on a LAN, with a name server at its loopback address and a `PATH` without `sbin`.

use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cluster::{Cluster, Running, empty_directory, succeed};
use crate::netns::Netns;
use crate::web;

/// The server's address on the LAN, whose router has 192.0.2.1.
pub const ADDRESS: &str = "192.0.2.10";
/// The router has this address too, which stands for the internet.
const INTERNET: [u8; 4] = [198, 51, 100, 1];

/// The chains of Docker's engine.
pub const LIKE_DOCKER: &str = "iptables -P FORWARD DROP
iptables -N DOCKER-USER
iptables -A DOCKER-USER -j RETURN
iptables -A FORWARD -j DOCKER-USER
iptables -A FORWARD -i docker0 -j ACCEPT";

/// Chains with zones, that accept by policy and end in `reject`.
pub const LIKE_FIREWALLD: &str = r#"nft -f - <<END
table inet zones {
  chain public { tcp dport { 22, 9000-9010 } ct state new accept; }
  chain input {
    type filter hook input priority filter + 10; policy accept;
    ct state { established, related } accept
    iifname "lo" accept
    iifname vmap { "eth0" : jump public }
    reject with icmpx type admin-prohibited
  }
  chain forward {
    type filter hook forward priority filter + 10; policy accept;
    ct state { established, related } accept
    reject with icmpx type admin-prohibited
  }
}
END"#;

pub struct Home {
    pub machine: Netns,
    pub lan: Netns,
    directory: PathBuf,
    name_server: Option<(UdpSocket, JoinHandle<()>)>,
    _internet: Running,
}

impl Home {
    pub fn new(name: &str) -> Self {
        let (machine, lan, directory) =
            (Netns::new(), Netns::new(), empty_directory(&format!("home-{name}")));
        machine.link("eth0", &lan, &[[&format!("{ADDRESS}/24"), "192.0.2.1/24"]]);
        machine.ip("route add default via 192.0.2.1");
        // A new namespace inherits the setting.
        succeed(machine.command("sh").args(["-c", "echo 0 >/proc/sys/net/ipv4/ip_forward"]));
        lan.ip(&format!("address add {} dev lo", std::net::Ipv4Addr::from(INTERNET)));
        fs::write(directory.join("index.html"), "hello from the internet\n").unwrap();
        fs::write(directory.join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        install_ufw(&directory);
        let internet =
            Running(lan.command("busybox").args(["httpd", "-f", "-h"]).arg(&directory).spawn().unwrap());
        let socket = machine.run(|| UdpSocket::bind("0.0.0.0:53").unwrap());
        let serving = socket.try_clone().unwrap();
        let name_server = Some((socket, std::thread::spawn(move || serve_names(&serving))));
        Self { machine, lan, directory, name_server, _internet: internet }
    }

    pub fn cluster(&self, cluster: Cluster) -> Cluster {
        let script = r#"mount --bind "$0" /etc/resolv.conf && PATH=/usr/bin exec "$@""#;
        let resolv_conf = self.directory.join("resolv.conf");
        let wrapper = ["unshare", "--mount", "sh", "-c", script, resolv_conf.to_str().unwrap()];
        cluster.on(&self.machine).with_wrapper(wrapper.map(str::to_owned).into())
    }

    /// Runs a script on the server, which has `ufw`.
    pub fn sh(&self, script: &str) -> String {
        let path = format!("{}:{}", self.directory.display(), std::env::var("PATH").unwrap());
        succeed(self.machine.command("sh").args(["-ec", script]).env("PATH", path))
    }

    pub fn fetch_from_lan(&self, port: u16) -> Result<(), String> {
        let page =
            self.lan.run(|| web::fetch_within(&format!("{ADDRESS}:{port}"), Duration::from_secs(1)))?;
        if page.contains("hello from a web server") { Ok(()) } else { Err(page) }
    }

    /// An empty packet ends it.
    pub fn stop_name_server(&mut self) {
        if let Some((socket, thread)) = self.name_server.take() {
            socket.send_to(&[], "127.0.0.1:53").unwrap();
            thread.join().unwrap();
        }
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.stop_name_server();
    }
}

/// Knows the address of `outside.example`, and answers clients on the loopback interface only.
fn serve_names(socket: &UdpSocket) {
    const QUESTION: &[u8] = b"\x07outside\x07example\0\0\x01\0\x01";
    let mut query = [0; 512];
    while let Ok((length @ 12.., client)) = socket.recv_from(&mut query) {
        let name = query[12..length].iter().position(|byte| *byte == 0).unwrap();
        let question = &query[12..12 + name + 5];
        let is_known = question.eq_ignore_ascii_case(QUESTION);
        let header = [query[0], query[1], 0x81, 0x80, 0, 1, 0, u8::from(is_known), 0, 0, 0, 0];
        let record = [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4][..], &INTERNET].concat();
        if client.ip().is_loopback() {
            socket
                .send_to(&[&header[..], question, if is_known { &record } else { &[] }].concat(), client)
                .unwrap();
        }
    }
}

/// Gives a directory the program `ufw`, with its configuration there too.
fn install_ufw(directory: &Path) {
    let package = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/ufw");
    assert!(Path::new(package).exists(), "needs `make target/ufw`");
    let root = directory.join("ufw-root");
    succeed(Command::new("cp").arg("-a").arg(package).arg(&root));
    // What the package's installation does. The rest of its settings would load modules and change sysctls.
    let install = "cp usr/share/ufw/iptables/*.rules usr/share/ufw/ufw.conf etc/ufw/ && chmod 640 etc/ufw/*.rules \
                   && sed -i '/^IPT_SYSCTL=/d; /^IPT_MODULES=/d' etc/default/ufw";
    succeed(Command::new("sh").args(["-c", install]).current_dir(&root));
    let root = root.display();
    let program = format!(
        "#!/bin/sh\nPYTHONPATH={root}/usr/lib/python3/dist-packages exec /usr/bin/python3 {root}/usr/sbin/ufw \
         --rootdir={root} --datadir={root} \"$@\"\n"
    );
    fs::write(directory.join("ufw"), program).unwrap();
    fs::set_permissions(directory.join("ufw"), fs::Permissions::from_mode(0o755)).unwrap();
}
