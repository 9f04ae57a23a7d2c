//! The service of the machine's init system that starts a cluster at boot: one file, and the link that enables it.

use camino::{Utf8Path, Utf8PathBuf};

/// An init system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Init {
    Systemd,
    Openrc,
}

/// The variables of the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boot {
    pub cluster: String,
    /// The path of kayak.
    pub program: Utf8PathBuf,
    /// `KAYAK_STATE_DIR`.
    pub state: Utf8PathBuf,
    /// `KAYAK_CACHE_DIR`.
    pub cache: Utf8PathBuf,
    /// Whether this is one of the cluster's `machines`. It starts and stops its own nodes only.
    pub is_one_of_machines: bool,
    pub has_selinux: bool,
}

impl Boot {
    /// The arguments before `resume` and `stop`.
    fn arguments(&self) -> String {
        format!("--cluster {}{}", self.cluster, if self.is_one_of_machines { " machine" } else { "" })
    }
}

/// More than the grace periods of pods and the driver's timeout for stopping a node.
pub const STOP_SECONDS: u64 = crate::node::shutdown::LIMIT.as_secs() + 60;

/// After this time systemd runs `kayak resume` again, which continues: the nodes keep running.
const START_SECONDS: u32 = 900;

impl Init {
    pub const ALL: [Self; 2] = [Self::Systemd, Self::Openrc];

    /// Returns the directory that exists if this init system runs the machine.
    pub fn runtime_directory(self) -> &'static Utf8Path {
        Utf8Path::new(match self {
            // sd_booted(3).
            Self::Systemd => "/run/systemd/system",
            Self::Openrc => "/run/openrc",
        })
    }

    pub fn file(self, cluster: &str) -> Utf8PathBuf {
        match self {
            Self::Systemd => format!("/etc/systemd/system/kayak-{cluster}.service"),
            Self::Openrc => format!("/etc/init.d/kayak-{cluster}"),
        }
        .into()
    }

    pub fn link(self, cluster: &str) -> Utf8PathBuf {
        match self {
            Self::Systemd => format!("/etc/systemd/system/multi-user.target.wants/kayak-{cluster}.service"),
            Self::Openrc => format!("/etc/runlevels/default/kayak-{cluster}"),
        }
        .into()
    }

    /// Returns the permissions of the file.
    pub fn mode(self) -> u32 {
        match self {
            Self::Systemd => 0o644,
            Self::Openrc => 0o755,
        }
    }

    /// Returns the content of the file.
    pub fn text(self, boot: &Boot) -> String {
        match self {
            Self::Systemd => unit(boot),
            Self::Openrc => script(boot),
        }
    }
}

fn unit(boot: &Boot) -> String {
    let (Boot { cluster, program, state, cache, .. }, arguments) = (boot, boot.arguments());
    // SELinux forbids systemd to execute files below /var/lib. A service that begins with `env` is unconfined, and may.
    let launcher = if boot.has_selinux { "/usr/bin/env " } else { "" };
    let program = format!("{launcher}{}", quoted(program.as_str()));
    let state_variable = quoted(&format!("KAYAK_STATE_DIR={state}"));
    let cache_variable = quoted(&format!("KAYAK_CACHE_DIR={cache}"));
    let (state, cache) = (quoted(state.as_str()), quoted(cache.as_str()));
    // The nodes are not in the unit's cgroup: only `kayak stop` stops them. The cluster forwards DNS queries to the name
    // servers that this machine gets from its network. Pods may use network file systems until they have ended.
    format!(
        "# Written by `kayak enable`; `kayak disable` removes it.\n\
         [Unit]\n\
         Description=kayak cluster {cluster}\n\
         Wants=network-online.target\n\
         After=network-online.target time-sync.target remote-fs.target\n\
         RequiresMountsFor={state} {cache}\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         # Needed resources may appear late, such as the VPN interface with the node's address.\n\
         Restart=on-failure\n\
         RestartSec=10\n\
         RemainAfterExit=yes\n\
         Environment={state_variable} {cache_variable}\n\
         ExecStart={program} {arguments} resume\n\
         ExecStop={program} {arguments} stop\n\
         TimeoutStartSec={START_SECONDS}\n\
         TimeoutStopSec={STOP_SECONDS}\n\
         \n\
         [Install]\n\
         WantedBy=multi-user.target\n"
    )
}

/// Quotes a word for systemd. `%` is special in all settings (systemd.unit(5)), `$` only in arguments of programs.
fn quoted(word: &str) -> String {
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%");
    format!("\"{escaped}\"")
}

fn script(boot: &Boot) -> String {
    let (Boot { cluster, program, state, cache, .. }, arguments) = (boot, boot.arguments());
    let [program, state, cache] = [program, state, cache].map(|path| single_quoted(path.as_str()));
    // Debian has no `localmount`, so a service that needs it would not start. Its network is called `networking`.
    format!(
        "#!/sbin/openrc-run\n\
         # Written by `kayak enable`; `kayak disable` removes it.\n\
         description=\"kayak cluster {cluster}\"\n\
         export KAYAK_STATE_DIR={state}\n\
         export KAYAK_CACHE_DIR={cache}\n\
         \n\
         depend() {{\n\
         \x20 use localmount netmount cgroups\n\
         \x20 after net networking ntpd chronyd\n\
         }}\n\
         \n\
         start() {{\n\
         \x20 ebegin \"Starting kayak cluster {cluster}\"\n\
         \x20 {program} {arguments} resume\n\
         \x20 eend $?\n\
         }}\n\
         \n\
         stop() {{\n\
         \x20 ebegin \"Stopping kayak cluster {cluster}\"\n\
         \x20 {program} {arguments} stop\n\
         \x20 eend $?\n\
         }}\n"
    )
}

/// Quotes a word for a shell.
pub fn single_quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(state: &str) -> Boot {
        Boot {
            cluster: "home".into(),
            program: format!("{state}/home/bin/kayak").into(),
            state: state.into(),
            cache: "/root/.cache/kayak".into(),
            is_one_of_machines: false,
            has_selinux: false,
        }
    }

    #[test]
    fn systemd_unit() {
        insta::assert_snapshot!(Init::Systemd.text(&boot("/var/lib/kayak")));
    }

    #[test]
    fn with_selinux_systemd_executes_no_file_of_the_state_directory() {
        let unit = Init::Systemd.text(&Boot { has_selinux: true, ..boot("/var/lib/kayak") });
        let commands: Vec<_> = unit.lines().filter(|line| line.starts_with("Exec")).collect();
        let is_launched = |line: &&str| line.contains(r#"=/usr/bin/env "/var/lib/kayak/home/bin/kayak" "#);
        assert!(commands.len() == 2 && commands.iter().all(is_launched), "{unit}");
    }

    #[test]
    fn openrc_script() {
        insta::assert_snapshot!(Init::Openrc.text(&boot("/var/lib/kayak")));
    }

    #[test]
    fn special_characters_in_paths_are_quoted() {
        let special = boot("/srv/a \"b\" 50% $HOME it's");
        let unit = Init::Systemd.text(&special);
        assert!(unit.contains(r#"ExecStart="/srv/a \"b\" 50%% $HOME it's/home/bin/kayak" "#), "{unit}");
        let script = Init::Openrc.text(&special);
        assert!(script.contains(r#"'/srv/a "b" 50% $HOME it'\''s/home/bin/kayak' "#), "{script}");
    }
}
