//! Switches the machine's forwarding on for a cluster, and off again unless another program has begun to use it.
//!
//! The kernel does not know who needs forwarding, and Docker does not write a setting that is on already. So kayak compares
//! the signs of routers with those from before it switched forwarding on.

use std::collections::BTreeSet;

use camino::{Utf8Path, Utf8PathBuf};

use super::{POD_LINKS, firewall, tunnel_links};
use crate::driver::local::preflight::interfaces;
use crate::driver::local::settings::Settings;
use crate::driver::local::{LocalError, disk};
use crate::driver::{ClusterNetwork, ClusterSpec};

/// For IPv4 and IPv6.
const SYSCTLS: [&str; 2] = ["net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding"];

fn settings(run: &Utf8Path) -> Result<[Settings; 2], LocalError> {
    Ok([Settings::forwarding_ipv4(run), Settings::forwarding_ipv6(run)?])
}

fn needed(cluster: &ClusterSpec) -> [bool; 2] {
    // On the host network, this machine routes packets to pods.
    let forwards =
        cluster.egress || !cluster.publish.is_empty() || matches!(cluster.network, ClusterNetwork::Host(_));
    [true, false]
        .map(|is_ipv4| forwards && cluster.pod_ranges.iter().any(|it| it.addr().is_ipv4() == is_ipv4))
}

pub(super) fn apply(run: &Utf8Path, cluster: &ClusterSpec) -> Result<(), LocalError> {
    for ((settings, sysctl), is_needed) in settings(run)?.iter().zip(SYSCTLS).zip(needed(cluster)) {
        if is_needed {
            settings.apply(&cluster.name)?;
            if !signs_file(settings).exists() {
                disk::write(&signs_file(settings), Vec::from_iter(signs(sysctl)?).join("\n").as_bytes())?;
            }
        } else if new_user(settings, sysctl, &cluster.name, Some(cluster))?.is_none() {
            settings.release(&cluster.name)?;
        }
    }
    Ok(())
}

/// Returns the sysctls that the cluster needs and that are off.
pub(super) fn switched_off(cluster: &ClusterSpec) -> Result<Vec<String>, LocalError> {
    let mut off = Vec::new();
    for (sysctl, _) in SYSCTLS.into_iter().zip(needed(cluster)).filter(|(_, is_needed)| *is_needed) {
        if fs_err::read_to_string(Utf8Path::new("/proc/sys").join(sysctl))?.trim() == "0" {
            off.push(sysctl.replace('/', "."));
        }
    }
    Ok(off)
}

/// Gives up restoring the old values if the cluster is the last one, and another program may forward packets now.
pub(crate) fn leave_to_others(
    run: &Utf8Path,
    name: &str,
    cluster: Option<&ClusterSpec>,
) -> Result<(), LocalError> {
    for (settings, sysctl) in settings(run)?.iter().zip(SYSCTLS) {
        if let Some(sign) = new_user(settings, sysctl, name, cluster)? {
            let sysctl = sysctl.replace('/', ".");
            tracing::warn!(
                "forwarding stays on, because {sign} is new; `sysctl -w {sysctl}=0` switches it off"
            );
            settings.abandon(name)?;
        }
    }
    Ok(())
}

/// Returns a sign of another router, if releasing the cluster would switch forwarding off.
fn new_user(
    settings: &Settings,
    sysctl: &str,
    name: &str,
    cluster: Option<&ClusterSpec>,
) -> Result<Option<String>, LocalError> {
    let switches_off = settings.to_restore(name)?.get(sysctl).is_some_and(|before| before == "0");
    let Some(before) = disk::read(&signs_file(settings))?.filter(|_| switches_off) else { return Ok(None) };
    let before = String::from_utf8_lossy(&before);
    // A VPN's interface may come up after the cluster that uses it.
    let own = cluster.and_then(|cluster| match &cluster.network {
        ClusterNetwork::Host(network) => Some(interface(&network.interface)),
        ClusterNetwork::Bridge { .. } => None,
    });
    let is_new = |sign: &String| Some(sign) != own.as_ref() && before.lines().all(|known| known != sign);
    Ok(signs(sysctl)?.into_iter().find(is_new))
}

fn signs_file(settings: &Settings) -> Utf8PathBuf {
    settings.directory().join("routers")
}

fn interface(name: &str) -> String {
    format!("the interface `{name}`")
}

/// Lists what programs that forward packets create: interfaces, address translation, and a permanent setting.
fn signs(sysctl: &str) -> Result<BTreeSet<String>, LocalError> {
    let is_of_cluster = |name: &str| {
        name.starts_with("kayak") || name.starts_with(POD_LINKS) || tunnel_links().any(|it| it == name)
    };
    let links =
        interfaces().map_err(LocalError::Addresses)?.into_iter().filter(|it| !is_of_cluster(&it.name));
    let mut signs: BTreeSet<_> = links.map(|it| interface(&it.name)).collect();
    let chains = firewall::translating_chains().map_err(LocalError::Tables)?;
    signs.extend(chains.iter().map(|chain| format!("the address translation in `{chain}`")));
    let directory = Utf8Path::new("/etc/sysctl.d");
    let files = disk::names(directory)?.into_iter().map(|name| directory.join(name));
    for file in files.chain(["/etc/sysctl.conf".into()]).filter(|file| file.is_file()) {
        if switches_on(&String::from_utf8_lossy(&fs_err::read(&file)?), sysctl) {
            signs.insert(format!("its setting in {file}"));
        }
    }
    Ok(signs)
}

fn switches_on(configuration: &str, sysctl: &str) -> bool {
    let mut assignments = configuration.lines().filter_map(|line| line.split_once('='));
    assignments.any(|(key, value)| key.trim().replace('.', "/") == sysctl && value.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permanent_setting_is_found_unless_it_is_a_comment() {
        assert!(switches_on("vm.swappiness=1\nnet.ipv4.ip_forward = 1\n", SYSCTLS[0]));
        assert!(!switches_on("#net.ipv4.ip_forward=1\nnet.ipv4.ip_forward=0\n", SYSCTLS[0]));
        assert!(!switches_on("net.ipv4.ip_forward=1\n", SYSCTLS[1]));
    }
}
