//! Network namespaces that stand for machines and their networks.

use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::{Running, succeed};

/// A network namespace. It exists as long as a process runs in it or a handle is open, so a killed test leaves none.
#[derive(Clone)]
pub struct Netns(Arc<File>);

impl Netns {
    /// Creates a namespace with nothing but a loopback interface.
    pub fn new() -> Self {
        let mut process = Command::new("unshare");
        process.args(["--net", "sh", "-c", "ip link set dev lo up && echo ready && exec cat"]);
        let mut process = Running(process.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        process.0.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).unwrap();
        Self::of(process.0.id())
    }

    /// The namespace of a process.
    pub fn of(process: impl Display) -> Self {
        Self(Arc::new(File::open(format!("/proc/{process}/ns/net")).unwrap()))
    }

    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// A command that runs in the namespace.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path())).arg(program).stdin(Stdio::null());
        command
    }

    /// Runs `ip`, which must succeed, and returns its output.
    pub fn ip(&self, arguments: &str) -> String {
        succeed(self.command("ip").args(arguments.split(' ')))
    }

    /// Links two namespaces: both ends have the same name, and the addresses of one column each.
    pub fn link(&self, name: &str, other: &Self, addresses: &[[&str; 2]]) {
        self.ip(&format!("link add name {name} type veth peer name {name} netns {}", other.path()));
        let ends = [self, other];
        for netns in ends {
            netns.ip(&format!("link set dev {name} up"));
        }
        for (netns, address) in addresses.iter().flat_map(|pair| ends.into_iter().zip(pair)) {
            // Without `nodad` an IPv6 address cannot be used for a second.
            let nodad = if address.contains(':') { " nodad" } else { "" };
            netns.ip(&format!("address add {address} dev {name}{nodad}"));
        }
    }

    /// Returns a new namespace whose `eth0` is attached to this one's bridge `lan`, with an address in a /24. `port` is the
    /// name of the link here.
    pub fn attach(&self, port: &str, address: &str) -> Self {
        let (other, number) = (Self::new(), address.rsplit('.').next().unwrap());
        let peer = format!("peer name eth0 address 02:00:00:00:00:{number} netns {}", other.path());
        self.ip(&format!("link add name {port} master lan up type veth {peer}"));
        other.ip(&format!("address add {address}/24 dev eth0"));
        other.ip("link set dev eth0 up");
        other
    }

    /// Moves the current thread into the namespace.
    pub fn enter(&self) {
        move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    /// Runs `work` in the namespace. Sockets that it creates stay there.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| {
                self.enter();
                work()
            });
            worker.join().unwrap()
        })
    }
}
