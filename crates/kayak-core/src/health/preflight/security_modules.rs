//! Checks of SELinux and AppArmor. kayak confines no pod with either, but the machine's policy still applies to them.

use super::{Findings, SecurityModules};

/// Domains of the usual SELinux policy that may not mount file systems or change the network.
const CONFINED_DOMAINS: [&str; 5] = ["container_t", "guest_t", "staff_t", "user_t", "xguest_t"];

/// The beginnings of the names of AppArmor profiles that attach to no program of a server's image.
const HARMLESS_PROFILES: &str = "/snap/ snap. snap-update-ns. /usr/lib/snapd/ docker-default containers-default cri-containerd \
    libvirt lxc- lxd- /usr/bin/lxc-start unprivileged_userns lsb_release nvidia_modprobe /usr/bin/man man_ ubuntu_pro_ \
    /usr/lib/NetworkManager/ /usr/lib/connman/ /usr/bin/evince libreoffice- plasmashell";
const SHOWN: usize = 8;

pub(super) fn check(modules: &SecurityModules, found: &mut Findings) {
    match modules.selinux_domain.as_deref() {
        Some(domain) if CONFINED_DOMAINS.contains(&domain) => found.error(
            "selinux-confined",
            format!("SELinux confines kayak to the domain `{domain}`"),
            "that domain may not mount the file systems of nodes",
            "run kayak as an unconfined user; in a container, use `--security-opt label=disable`",
        ),
        Some(_) => found.warning(
            "selinux-enforcing",
            "SELinux is enforcing".into(),
            "nodes and pods run in kayak's own domain, so SELinux does not separate them; kayak is not tested with it",
            "if a node or a pod is denied access, `ausearch -m avc` names the rule",
        ),
        None => {}
    }
    // Profiles with `//` are children, which only their parents enter.
    let attaches = |name: &&str| {
        !name.contains("//") && !HARMLESS_PROFILES.split(' ').any(|harmless| name.starts_with(harmless))
    };
    let profiles: Vec<_> = modules.apparmor_profiles.iter().map(String::as_str).filter(attaches).collect();
    if !profiles.is_empty() {
        let (shown, more) = profiles.split_at(profiles.len().min(SHOWN));
        let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
        found.warning(
            "apparmor-profiles",
            format!("AppArmor enforces profiles for {}{more}", shown.join(", ")),
            "a profile also confines a program with the same path in a pod, which may fail with \"Permission denied\"",
            "if that happens, `journalctl -k --grep DENIED` names the profile, and `aa-complain PROGRAM` lifts it",
        );
    }
}
