//! Reads what SELinux and AppArmor enforce. Their files are missing where the kernel does not use them.

use kayak_core::health::preflight::SecurityModules;

pub(super) fn look() -> SecurityModules {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    parse(
        &read("/sys/fs/selinux/enforce"),
        &read("/proc/self/attr/current"),
        &read("/sys/kernel/security/apparmor/profiles"),
    )
}

/// `context` is `USER:ROLE:DOMAIN:LEVEL`.
fn parse(enforce: &str, context: &str, profiles: &str) -> SecurityModules {
    let enforced = profiles.lines().filter_map(|line| line.strip_suffix(" (enforce)"));
    SecurityModules {
        selinux_domain: context.split(':').nth(2).filter(|_| enforce.trim() == "1").map(str::to_owned),
        apparmor_profiles: enforced.map(str::to_owned).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_enforced_policies_count() {
        let context = "unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023\0";
        assert_eq!(parse("1", context, "").selinux_domain.as_deref(), Some("unconfined_t"));
        assert_eq!(parse("0", context, "").selinux_domain, None);
        let profiles = "tcpdump (enforce)\nrunc (unconfined)\n/usr/sbin/sssd (complain)\n";
        assert_eq!(parse("", "unconfined\n", profiles).apparmor_profiles, ["tcpdump".to_owned()].into());
    }
}
