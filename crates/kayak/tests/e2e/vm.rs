//! Machines with their own kernel under QEMU's software emulation, on a LAN in a network namespace without a way out.

pub mod arm64;
pub mod debian;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::cluster::{Running, empty_directory, show, succeed};
use crate::measure::record;
use crate::netns::Netns;
use crate::web;

const ADDRESS: &str = "192.0.2.10";
const ROUTER: &str = "192.0.2.1";
/// For every wait. Emulation is about 25 times slower than the machine.
const TIMEOUT: Duration = Duration::from_mins(25);
/// Turns off what is costly to emulate and unknown to kayak: Go programs set a timer every 20 µs.
const CHEAPER: &str = "mitigations=off highres=off init_on_alloc=0 transparent_hugepage=never";
const TARGET: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target");

/// A kind of machine.
struct Model {
    /// The directory in `target` with `vmlinuz`, `initrd.img` and `disk.img`.
    name: &'static str,
    /// QEMU's program, and the arguments that select board and processor.
    qemu: &'static [&'static str],
    kernel_arguments: &'static str,
}

struct Vm {
    model: &'static Model,
    lan: Netns,
    directory: PathBuf,
    qemu: Option<Running>,
}

impl Vm {
    /// Copies the model's disk, and `files` into it: each is a path on this machine and a path below the disk's root.
    fn new(model: &'static Model, files: &[(&Path, &str)]) -> Self {
        let vm = Self { model, lan: Netns::new(), directory: empty_directory(model.name), qemu: None };
        vm.lan.ip("tuntap add tap0 mode tap");
        vm.lan.ip(&format!("address add {ROUTER}/24 dev tap0"));
        vm.lan.ip("link set dev tap0 up");
        let here = |program: &str, arguments: &[&str]| {
            succeed(Command::new(program).args(arguments).current_dir(&vm.directory));
        };
        here("cp", &["--sparse=always", &format!("{TARGET}/{}/disk.img", model.name), "."]);
        here("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", "key"]);
        fs::set_permissions(vm.directory.join("key.pub"), Permissions::from_mode(0o600)).unwrap();
        // The mount ends with its namespace.
        let copy = r#"mkdir root && mount -o loop disk.img root
            while [ $# -gt 0 ]; do mkdir -p "$(dirname "root/$2")" && cp -a "$1" "root/$2"; shift 2; done
            umount root"#;
        let files = files.iter().flat_map(|(from, to)| [from.to_str().unwrap(), to]);
        let arguments = ["--mount", "sh", "-ec", copy, "sh", "key.pub", "root/.ssh/authorized_keys"];
        here("unshare", &arguments.into_iter().chain(files).collect::<Vec<_>>());
        vm
    }

    fn boot(&mut self) {
        let built = format!("{TARGET}/{}", self.model.name);
        let mut qemu = self.lan.command(self.model.qemu[0]);
        qemu.args(&self.model.qemu[1..]).current_dir(&self.directory);
        qemu.args([
            "-accel",
            "tcg,thread=multi,tb-size=1024",
            "-smp",
            "2",
            "-m",
            "4096",
            "-display",
            "none",
            "-nodefaults",
        ]);
        qemu.args(["-kernel", &format!("{built}/vmlinuz"), "-initrd", &format!("{built}/initrd.img")]);
        let arguments = self.model.kernel_arguments;
        qemu.args(["-append", &format!("root=/dev/vda rw quiet net.ifnames=0 {CHEAPER} {arguments}")]);
        // What the guest has flushed outlives a killed QEMU in this machine's page cache.
        qemu.args(["-drive", "file=disk.img,format=raw,if=virtio,cache=unsafe", "-device", "virtio-rng-pci"]);
        qemu.args(["-netdev", "tap,id=lan,ifname=tap0,script=no,downscript=no"]);
        qemu.args(["-device", "virtio-net-pci,netdev=lan,romfile=", "-serial", "file:console.log"]);
        self.qemu = Some(Running(qemu.spawn().unwrap()));
        self.wait_for("true");
    }

    fn cut_power(&mut self) {
        self.qemu = None;
    }

    fn ssh(&self, script: &str) -> Command {
        let mut ssh = self.lan.command("ssh");
        ssh.args(["-F", "none", "-i", "key", "-o", "BatchMode=yes", "-o", "LogLevel=ERROR"]);
        ssh.args(["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]);
        ssh.args(["-o", "ConnectTimeout=120", "-o", "KexAlgorithms=curve25519-sha256"]);
        ssh.arg(format!("root@{ADDRESS}")).arg(format!("set -e\n{script}")).current_dir(&self.directory);
        ssh
    }

    /// Runs a script that must succeed, and returns its standard output.
    fn sh(&self, script: &str) -> String {
        succeed(&mut self.ssh(script))
    }

    /// The same, with its output shown while it runs and its duration recorded.
    fn step(&self, script: &str) {
        let start = Instant::now();
        let status = self.ssh(script).status().unwrap();
        assert!(status.success(), "`{script}`: {status}");
        record(&format!("`{script}`: {} s", start.elapsed().as_secs()));
    }

    /// Repeats a script until it succeeds.
    fn wait_for(&self, script: &str) {
        poll(script, || {
            let output = self.ssh(script).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(show(&output)) }
        });
    }

    /// Waits until a browser on the LAN gets a page that ends with `text`.
    fn wait_for_page(&self, port: u16, text: &str) {
        poll(&format!("the page at port {port}"), || {
            let page = self.lan.run(|| web::fetch(&format!("{ADDRESS}:{port}")))?;
            if page.ends_with(text) { Ok(()) } else { Err(page) }
        });
    }

    /// Follows the README's example after `kayak up`. The machine has `web.tar`.
    fn serve_example_page(&self) {
        self.step("kayak image load web.tar");
        self.sh("kayak kubectl create deployment web --image=example/web:1");
        self.sh("kayak kubectl expose deployment web --type=LoadBalancer --port=80 --target-port=8080");
        self.wait_for_page(80, "hello from a web server\n");
        self.step("kayak status");
        assert!(self.sh("kayak kubectl get service web").contains(ADDRESS));
    }

    fn pods_and_agent_log(&self) -> (Value, String) {
        let pods = serde_json::from_str(&self.sh("kayak kubectl get pods -A -o json")).unwrap();
        (pods, self.sh("kayak node logs controller-0 agent"))
    }

    /// Runs while a panic unwinds, so it must not panic itself.
    fn print_diagnostics(&self) {
        let console = fs::read_to_string(self.directory.join("console.log")).unwrap_or_default();
        let script =
            "set +e; kayak status; kayak node ps controller-0; kayak node logs controller-0 agent --tail 40";
        let output = self.ssh(script).output().map(|output| show(&output));
        eprintln!("== console\n{console}\n== cluster\n{}", output.unwrap_or_default());
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_diagnostics();
            if std::env::var_os("KAYAK_KEEP_VM").is_some() {
                eprintln!("the machine runs until QEMU is ended; log in with {:?}", self.ssh("sh"));
                let _ = self.qemu.as_mut().map(|qemu| qemu.0.wait());
            }
        }
        self.cut_power();
        // It does not exist if its copy failed.
        let _ = fs::remove_file(self.directory.join("disk.img"));
    }
}

/// Like `eventually`, but with longer pauses: a login takes a second of the emulated processor.
fn poll(what: &str, check: impl Fn() -> Result<(), String>) {
    let start = Instant::now();
    while let Err(reason) = check() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for {what}: {reason}");
        std::thread::sleep(Duration::from_secs(5));
    }
}
