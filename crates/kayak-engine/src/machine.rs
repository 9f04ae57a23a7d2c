//! Reads the machine's name servers, addresses and CA bundle, which a cluster's configuration depends on.

use std::fs;
use std::io;
use std::net::IpAddr;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::cluster::MachineFacts;

use crate::preflight::interfaces;

#[derive(Debug, thiserror::Error)]
#[error("failed to list this machine's network interfaces")]
pub(crate) struct MachineError(#[source] io::Error);

pub(crate) fn look() -> Result<MachineFacts, MachineError> {
    let interfaces = interfaces().map_err(MachineError)?;
    Ok(MachineFacts {
        nameservers: used_nameservers(),
        // Interfaces that are down are included: a VPN may come up later.
        interfaces: interfaces.into_iter().map(|interface| (interface.name, interface.addresses)).collect(),
        ca_bundle: ca_bundle(),
        placements: Vec::new(),
    })
}

/// The CA bundles of Debian, Fedora, SUSE and Alpine.
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Resolves symbolic links: nodes have other files at their targets.
fn ca_bundle() -> Option<Utf8PathBuf> {
    CA_BUNDLES.into_iter().find_map(|path| Utf8Path::new(path).canonicalize_utf8().ok())
}

/// Returns the name servers that pods can reach. If this machine uses a local resolver, returns the resolver's upstreams.
fn used_nameservers() -> Vec<IpAddr> {
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let usable = files.map(|path| nameservers(&fs::read_to_string(path).unwrap_or_default()));
    usable.into_iter().find(|servers| !servers.is_empty()).unwrap_or_default()
}

/// Skips name servers on the loopback interface.
fn nameservers(resolv_conf: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    resolv_conf.lines().filter_map(server).filter(|ip: &IpAddr| !ip.is_loopback()).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn local_resolvers_and_comments_are_skipped() {
        let text = "# one\nnameserver 127.0.0.53\nnameserver 192.0.2.1 # two\nsearch x\n";
        assert_eq!(nameservers(text), ["192.0.2.1".parse::<IpAddr>().unwrap()]);
    }

    #[test]
    fn loopback_interface_is_found() {
        assert_eq!(look().unwrap().interfaces["lo"][0].net.addr(), Ipv4Addr::LOCALHOST);
    }
}
