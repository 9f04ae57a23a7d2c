//! A machine that can be rebooted: Debian with systemd or OpenRC in a container whose network has no way out.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kayak_engine::host::dirs::Dirs;
use serde_json::{Value, json};

use crate::cluster::{eventually, scratch, show, succeed};
use crate::netns::Netns;

/// What is installed beside the essential packages.
pub const PACKAGES: &str = "systemd,systemd-sysv,procps,openssh-server,sudo";
pub const PACKAGES_WITH_OPENRC: &str = "openrc,mount,procps,openssh-server,sudo";
const OPENRC_INIT: &str = "sbin/openrc-init";

/// The directory for kayak's cache and state. Both must be on one real file system: nodes link files from the cache, and
/// an overlay cannot be mounted on another one.
const DISK: &str = "/srv/kayak";

/// Kernel settings that kayak and every kubelet change. The container shares them with this machine, and a real machine has its own
/// again after a reboot.
const KERNEL: [&str; 4] =
    ["vm/overcommit_memory", "kernel/panic", "kernel/panic_on_oops", "fs/inotify/max_user_instances"];

/// All but those that restricted hosts lack and containers do not need.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE \
                            NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_CHROOT SYS_PTRACE \
                            SYS_ADMIN SYS_BOOT SYS_NICE SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE SETFCAP SYSLOG";

/// Keeps its files when it reboots. Dropping it ends it.
pub struct Machine {
    /// Also its host name.
    pub name: String,
    /// The namespace with the bridge `lan`, and the machine's IPv4 address there.
    lan: Option<(Netns, String)>,
    directory: PathBuf,
    runc: PathBuf,
    running: Option<(Child, Netns)>,
    settings: KernelSettings,
}

/// The former values of [`KERNEL`]. Dropping restores them.
pub struct KernelSettings([String; 4]);

impl KernelSettings {
    fn read() -> Self {
        Self(KERNEL.map(|name| fs::read_to_string(Path::new("/proc/sys").join(name)).unwrap()))
    }

    /// Sets the values that a node would.
    pub fn of_nodes() -> Self {
        let former = Self::read();
        write_settings(&["1", "10", "1", "8192"].map(str::to_owned));
        former
    }
}

impl Drop for KernelSettings {
    fn drop(&mut self) {
        write_settings(&self.0);
    }
}

fn write_settings(values: &[String; 4]) {
    for (name, value) in KERNEL.iter().zip(values) {
        fs::write(Path::new("/proc/sys").join(name), value).unwrap();
    }
}

impl Machine {
    /// Creates and boots a machine with kayak and its images.
    pub fn new() -> Self {
        let mut machine = Self::create("machine", PACKAGES, None);
        machine.install_kayak();
        machine.copy_cache(&machine.directory.join("disk/cache"));
        machine.boot();
        machine
    }

    /// Creates a machine that is off.
    pub fn create(name: &str, packages: &str, lan: Option<(Netns, String)>) -> Self {
        let directory = scratch().join(format!("machine-{name}"));
        let settings = KernelSettings::read();
        let mut machine = Self { name: name.into(), lan, runc: runc(), running: None, directory, settings };
        // A killed run may have left one.
        machine.cut_power();
        let _ = fs::remove_dir_all(&machine.directory);
        let root = machine.root();
        fs::create_dir_all(&root).unwrap();
        fs::create_dir(machine.directory.join("disk")).unwrap();
        succeed(Command::new("tar").arg("-C").arg(&root).arg("-xf").arg(root_archive(packages)));
        // These services would change kernel settings, cgroups or the clock, which the container shares with this machine.
        if machine.has_openrc() {
            for service in ["procps", "cgroups", "hwclock.sh"] {
                fs::remove_file(root.join("etc/runlevels/sysinit").join(service)).unwrap();
                fs::remove_file(root.join("etc/init.d").join(service)).unwrap();
            }
        } else {
            let sysctl = root.join("etc/systemd/system/systemd-sysctl.service");
            std::os::unix::fs::symlink("/dev/null", sysctl).unwrap();
        }
        machine.write("/etc/hostname", name);
        machine.write("/etc/hosts", &format!("127.0.0.1 localhost {name}\n"));
        machine.write("/etc/resolv.conf", "");
        machine
    }

    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    fn has_openrc(&self) -> bool {
        self.root().join(OPENRC_INIT).exists()
    }

    pub fn install_kayak(&self) {
        fs::copy(env!("CARGO_BIN_EXE_kayak"), self.root().join("usr/local/bin/kayak")).unwrap();
    }

    /// Hard links are enough, since kayak never changes a file of the cache.
    pub fn copy_cache(&self, cache: &Path) {
        fs::create_dir_all(cache).unwrap();
        for part in ["bundle", "rootfs", "store"] {
            let copy = |how: &str| {
                let from = Dirs::from_env().cache.join(part);
                Command::new("cp").arg(how).arg(from).arg(cache).stderr(Stdio::null()).status().unwrap()
            };
            // The checkout may be on another file system.
            assert!(copy("-al").success() || copy("-a").success(), "failed to copy {part} to {}", self.name);
        }
    }

    fn container(&self) -> String {
        format!("e2e-{}", self.name)
    }

    /// Creates a new network namespace: a machine forgets its links and firewall rules when it is off.
    fn connect(&self) -> Netns {
        let Some((lan, address)) = &self.lan else { return Netns::new() };
        // Fails unless the link of the last boot is still there.
        let _ = lan.command("ip").args(["link", "delete", &self.name]).output();
        lan.attach(&self.name, address)
    }

    fn config(&self, network: &Netns) -> Value {
        let mut namespaces =
            ["pid", "ipc", "uts", "mount", "cgroup"].map(|kind| json!({ "type": kind })).to_vec();
        namespaces.push(json!({ "type": "network", "path": network.path() }));
        let mount = |kind: &str, at: &str, options: &[&str]| json!({ "type": kind, "source": kind, "destination": at, "options": options });
        let bind = |from: &Path, at: &str| json!({ "type": "bind", "source": from, "destination": at, "options": ["rbind", "rw"] });
        let capabilities: Vec<_> = CAPABILITIES.split(' ').map(|name| "CAP_".to_owned() + name).collect();
        let init = if self.has_openrc() {
            json!([format!("/{OPENRC_INIT}")])
        } else {
            json!(["/sbin/init", "--log-target=console"])
        };
        json!({
            "ociVersion": "1.2.0",
            "hostname": self.name,
            "root": { "path": self.root() },
            "process": {
                "user": { "uid": 0, "gid": 0 },
                "cwd": "/",
                "args": init,
                // systemd recognises containers by this variable.
                "env": ["container=kayak"],
                "capabilities": {
                    "bounding": capabilities, "effective": capabilities, "permitted": capabilities,
                },
            },
            "mounts": [
                mount("proc", "/proc", &[]),
                mount("tmpfs", "/dev", &["nosuid", "mode=755"]),
                mount("devpts", "/dev/pts", &["newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
                mount("tmpfs", "/dev/shm", &["mode=1777"]),
                mount("sysfs", "/sys", &[]),
                mount("cgroup", "/sys/fs/cgroup", &["rw"]),
                mount("tmpfs", "/run", &["mode=755"]),
                mount("tmpfs", "/tmp", &["mode=1777"]),
                bind(Path::new("/dev/kmsg"), "/dev/kmsg"),
                bind(&self.directory.join("disk"), DISK),
            ],
            "linux": {
                "cgroupsPath": format!("/{}", self.container()),
                "namespaces": namespaces,
                "resources": { "devices": [{ "allow": true, "access": "rwm" }] },
                // systemd would raise this machine's limits of open files.
                "readonlyPaths": ["/proc/sys/fs"],
            },
        })
    }

    /// Boots, and waits until all units have started.
    pub fn boot(&mut self) {
        let network = self.connect();
        fs::write(self.directory.join("config.json"), self.config(&network).to_string()).unwrap();
        let console =
            File::options().create(true).append(true).open(self.directory.join("console.log")).unwrap();
        // The container's mounts must not appear on this machine.
        let mut run = Command::new("unshare");
        run.args(["--mount", "--propagation", "private"]).arg(&self.runc).arg("--root").arg(self.state());
        run.arg("run").arg("--bundle").arg(&self.directory).arg(self.container()).stdin(Stdio::null());
        self.running =
            Some((run.stdout(console.try_clone().unwrap()).stderr(console).spawn().unwrap(), network));
        let console = || fs::read_to_string(self.directory.join("console.log")).unwrap_or_default();
        if self.has_openrc() {
            return eventually("the machine's boot", || {
                let output = self.command(&["rc-status", "default"]).output().unwrap();
                let services = String::from_utf8_lossy(&output.stdout);
                let started =
                    services.contains("ssh") && services.lines().skip(1).all(|it| it.contains("started"));
                if started { Ok(()) } else { Err(show(&output) + &console()) }
            });
        }
        // systemd takes a moment until it accepts commands.
        eventually("the machine's boot", || {
            let output = self.command(&["systemctl", "is-system-running", "--wait"]).output().unwrap();
            if output.stdout.is_empty() { Err(show(&output)) } else { Ok(()) }
        });
        let failed = self.run(&["systemctl", "list-units", "--failed", "--no-legend"]);
        assert_eq!(failed.trim(), "", "all units start: {}", console());
    }

    pub fn reboot(&mut self) {
        // The machine may end before the command gets an answer.
        let output = self.command(&["systemctl", "reboot"]).output().unwrap();
        let status = self.running.take().unwrap().0.wait().unwrap();
        assert!(!status.success(), "the kernel kills a container that reboots: {}", show(&output));
        write_settings(&self.settings.0);
        self.boot();
    }

    /// The network of the running machine.
    pub fn netns(&self) -> &Netns {
        &self.running.as_ref().unwrap().1
    }

    /// A command on the machine, with kayak's directories on [`DISK`].
    pub fn command(&self, arguments: &[&str]) -> Command {
        let [state, cache] = [("STATE", "state"), ("CACHE", "cache")]
            .map(|(name, to)| format!("KAYAK_{name}_DIR={DISK}/{to}"));
        self.plain_command(&[&["env", &state, &cache], arguments].concat())
    }

    /// A command on the machine, with kayak's usual directories.
    pub fn plain_command(&self, arguments: &[&str]) -> Command {
        let mut exec = Command::new(&self.runc);
        exec.arg("--root").arg(self.state()).args(["exec", "--cwd", "/"]);
        exec.args(["--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]);
        exec.arg(self.container()).args(arguments).stdin(Stdio::null());
        exec
    }

    /// Runs a command, which must succeed, and returns its output.
    pub fn run(&self, arguments: &[&str]) -> String {
        succeed(&mut self.command(arguments))
    }

    pub fn kayak(&self, arguments: &[&str]) -> String {
        self.run(&[&["kayak"], arguments].concat())
    }

    pub fn write(&self, path: &str, content: &str) {
        let path = self.root().join(path.trim_start_matches('/'));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    /// The machine's files, without those that systemd writes while it runs.
    pub fn files(&self) -> BTreeSet<String> {
        let mut find = vec!["find", "/etc", "/usr", "/opt", "/var", "("];
        for directory in ["/var/log", "/var/tmp", "/var/lib/systemd", "/var/lib/sudo", "/var/cache"] {
            find.extend(["-path", directory, "-o"]);
        }
        // Sizes and times of directories change with temporary files.
        find.extend(["-false", ")", "-prune", "-o", "-type", "d", "-printf", "%p %y %m\n"]);
        find.extend(["-o", "-printf", "%p %y %m %s %l\n"]);
        self.run(&find).lines().map(str::to_owned).collect()
    }

    pub fn assert_nothing_runs(&self) {
        let processes =
            self.command(&["pgrep", "--list-name", "kayak|kubelet|containerd|etcd"]).output().unwrap();
        let links = ["find", "/run/kayak", "/sys/class/net", "-maxdepth", "1", "-name", "kayak*"];
        let links = self.command(&links).output().unwrap();
        let groups = self.run(&["find", "/sys/fs/cgroup", "-maxdepth", "2", "-name", "kayak"]);
        let found = String::from_utf8([processes.stdout, links.stdout].concat()).unwrap() + &groups;
        assert_eq!(found, "", "{}", self.name);
    }

    fn state(&self) -> PathBuf {
        self.directory.join("runc")
    }

    pub fn cut_power(&mut self) {
        let mut delete = Command::new(&self.runc);
        delete.arg("--root").arg(self.state()).args(["delete", "--force", &self.container()]);
        // Fails if there is no container.
        let _ = delete.stderr(Stdio::null()).status();
        if let Some((mut running, _)) = self.running.take() {
            let _ = running.wait();
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.cut_power();
    }
}

/// The machine's root file system, which is built once for a list of packages.
fn root_archive(packages: &str) -> PathBuf {
    let archive = scratch().join(format!("machine-{}.tar", packages.replace(',', "-")));
    if !archive.exists() {
        let partial = scratch().join("machine.partial.tar");
        let mut build = Command::new("mmdebstrap");
        build.args(["--quiet", "--variant=apt", &format!("--include={packages}"), "bookworm"]).arg(&partial);
        succeed(&mut build);
        fs::rename(&partial, &archive).unwrap();
    }
    archive
}

/// The node image's runc, which is statically linked.
fn runc() -> PathBuf {
    let images = Dirs::from_env().cache.join("rootfs");
    let mut entries = fs::read_dir(&images).unwrap().flatten();
    let runc =
        entries.find_map(|entry| Some(entry.path().join("usr/local/bin/runc")).filter(|it| it.exists()));
    runc.unwrap_or_else(|| panic!("no node image is unpacked in {images}"))
}
