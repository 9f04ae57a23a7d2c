//! Checks of the rights of this process, and of the programs that it runs.

use super::{Findings, Machine};

/// The capabilities for creating node containers, without optional ones.
pub(super) const NEEDED: [&str; 15] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_ADMIN",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_ADMIN",
    "CAP_SYS_CHROOT",
];

pub(super) fn check(machine: &Machine, found: &mut Findings) {
    if !machine.rights.root {
        found.error(
            "not-root",
            "kayak does not run as root".into(),
            "it creates containers, network interfaces and packet filter rules",
            "run it as root, for example with `sudo`",
        );
    } else if found.known("the user namespace", &machine.rights.initial_user_namespace) == Some(&false) {
        found.error(
            "user-namespace",
            "kayak runs as root of a user namespace, not as root of the machine".into(),
            "such a root cannot create device files or write to cgroups",
            "run kayak outside the user namespace, or in a container with the machine's root (`--privileged`)",
        );
    } else if let Some(own) = found.known("the capabilities", &machine.rights.capabilities) {
        let missing: Vec<_> = NEEDED.into_iter().filter(|name| !own.contains(*name)).collect();
        if !missing.is_empty() {
            found.error(
                "capabilities-missing",
                format!("root lacks the capabilities {}", missing.join(", ")),
                "kayak needs them to create nodes",
                "if this machine is a container, make it privileged",
            );
        }
    }
    if !machine.missing_programs.is_empty() {
        found.error(
            "program-missing",
            format!("these programs are not in PATH: {}", machine.missing_programs.join(", ")),
            "kayak starts nodes with them",
            "install the packages util-linux, mount and coreutils, or busybox",
        );
    }
}
