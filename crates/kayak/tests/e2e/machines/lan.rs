//! A LAN without a way out, with machines that run sshd, and a laptop whose user is not root.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use crate::cluster::{Cluster, empty_directory, succeed};
use crate::machine::{KernelSettings, Machine, PACKAGES};
use crate::netns::Netns;

/// That of the user `anna`, who may use sudo.
pub const PASSWORD: &str = "it's a $ecret";

pub struct Lan {
    /// The laptop's network. It has the switch, too.
    pub netns: Netns,
    /// The laptop's home directory.
    pub home: PathBuf,
    /// The machines share one kernel, so none may restore these while another one needs them.
    _settings: KernelSettings,
}

pub fn address(number: u8) -> String {
    format!("192.0.2.{number}")
}

impl Lan {
    pub fn new() -> Self {
        let lan = Self {
            netns: Netns::new(),
            home: empty_directory("laptop"),
            _settings: KernelSettings::of_nodes(),
        };
        lan.netns.ip("link add name lan up type bridge");
        lan.netns.ip(&format!("address add {}/24 dev lan", address(1)));
        let home = lan.home.display();
        succeed(
            Command::new("ssh-keygen")
                .args(["-q", "-t", "ed25519", "-N", "", "-f"])
                .arg(lan.home.join("key")),
        );
        let config = format!(
            "IdentityFile {home}/key\nUserKnownHostsFile {home}/known_hosts\nStrictHostKeyChecking yes\n"
        );
        fs::write(lan.home.join("ssh_config"), config).unwrap();
        // `ssh` finds its settings by /etc/passwd, not by `HOME`.
        lan.write_program("ssh", &format!("exec /usr/bin/ssh -F {home}/ssh_config \"$@\""));
        lan.set_password(PASSWORD);
        lan
    }

    pub fn write_program(&self, name: &str, script: &str) {
        let path = self.home.join("bin").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Sets what the laptop's user answers when sudo asks.
    pub fn set_password(&self, password: &str) {
        self.write_program("askpass", &format!("cat <<'END'\n{password}\nEND"));
    }

    pub fn append(&self, file: &str, text: &str) {
        let before = fs::read_to_string(self.home.join(file)).unwrap_or_default();
        fs::write(self.home.join(file), before + text).unwrap();
    }

    /// Creates a machine that is off, and that the laptop does not know yet.
    pub fn unknown_machine(&self, name: &str, number: u8, packages: &str) -> Machine {
        let lan = Some((self.netns.clone(), address(number)));
        let machine = Machine::create(name, packages, lan);
        let key = fs::read_to_string(self.home.join("key.pub")).unwrap();
        for home in ["/root", "/home/anna"] {
            machine.write(&format!("{home}/.ssh/authorized_keys"), &key);
        }
        // Startup files print such things.
        machine.write("/home/anna/.bashrc", "echo -n Welcome\n");
        let add_user = "useradd --groups sudo --shell /bin/bash anna && echo \"anna:$0\" | chpasswd --crypt-method SHA512";
        succeed(Command::new("chroot").arg(machine.root()).args(["sh", "-c", add_user, PASSWORD]));
        machine
    }

    pub fn trust(&self, machine: &Machine, number: u8) {
        let key = fs::read_to_string(machine.root().join("etc/ssh/ssh_host_ed25519_key.pub")).unwrap();
        self.append("known_hosts", &format!("{} {key}", address(number)));
    }

    /// Creates a machine that is off.
    pub fn machine(&self, name: &str, number: u8) -> Machine {
        self.machine_with(name, number, PACKAGES)
    }

    pub fn machine_with(&self, name: &str, number: u8, packages: &str) -> Machine {
        let machine = self.unknown_machine(name, number, packages);
        self.trust(&machine, number);
        machine
    }

    /// Returns a cluster that the laptop manages. `state` is the name of its state directory.
    pub fn cluster(&self, name: &str, state: &str, config: &str) -> Cluster {
        std::os::unix::fs::chown(&self.home, Some(NOBODY), None).unwrap();
        // The checkout and the bundle may be in root's home directory.
        let user =
            format!("setpriv --reuid={NOBODY} --inh-caps=+dac_read_search --ambient-caps=+dac_read_search");
        let wrapper = self.environment().into_iter().chain(user.split(' ').map(str::to_owned)).collect();
        Cluster::with_config(name, config)
            .on(&self.netns)
            .with_state(self.home.join(state))
            .with_wrapper(wrapper)
    }

    /// Returns the view of the laptop's root.
    pub fn cluster_as_root(&self, name: &str, config: &str) -> Cluster {
        self.cluster(name, "root-state", config).with_wrapper(self.environment()).without_removal()
    }

    fn environment(&self) -> Vec<String> {
        let (home, cache) = (self.home.display(), kayak_engine::host::dirs::Dirs::from_env().cache);
        vec![
            "env".into(),
            format!("HOME={home}"),
            format!("PATH={home}/bin:/usr/sbin:/usr/bin"),
            format!("SUDO_ASKPASS={home}/bin/askpass"),
            format!("KAYAK_CACHE_DIR={cache}"),
        ]
    }
}

/// The laptop's user.
pub const NOBODY: u32 = 65534;

/// The directory in which a machine keeps what it has received.
pub fn cache(machine: &Machine) -> PathBuf {
    machine.root().join("var/lib/kayak/.cache")
}

/// Boots a machine that has the bundle already, which saves the time to send and unpack it.
pub fn boot_with_bundle(machine: &mut Machine) {
    machine.copy_cache(&cache(machine));
    machine.boot();
}
