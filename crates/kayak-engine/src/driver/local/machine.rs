//! Reads the machine's name servers, addresses and CA bundle, which a cluster's configuration depends on.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::dns::nameservers;
use kayak_core::cluster::MachineFacts;

use crate::driver::local::preflight::interfaces;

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

/// The addresses at which systemd-resolved listens.
const RESOLVED_STUBS: [Ipv4Addr; 2] = [Ipv4Addr::new(127, 0, 0, 53), Ipv4Addr::new(127, 0, 0, 54)];

fn used_nameservers() -> Vec<IpAddr> {
    let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
    let [own, of_resolved] = files.map(|path| nameservers(&fs::read_to_string(path).unwrap_or_default()));
    without_stub(own, of_resolved)
}

/// Pods ask the servers behind systemd-resolved themselves.
fn without_stub(own: Vec<IpAddr>, of_resolved: Vec<IpAddr>) -> Vec<IpAddr> {
    let is_stub = |server: &IpAddr| RESOLVED_STUBS.iter().any(|stub| stub == server);
    let others: Vec<_> = own.iter().copied().filter(|server| !is_stub(server)).collect();
    [others, of_resolved].into_iter().find(|servers| !servers.is_empty()).unwrap_or(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stub_of_resolved_is_replaced_by_its_servers() {
        let [stub, local, router] = [[127, 0, 0, 53], [127, 0, 0, 1], [192, 0, 2, 1]].map(IpAddr::from);
        assert_eq!(without_stub(vec![stub], vec![router]), [router]);
        assert_eq!(without_stub(vec![stub, router], vec![]), [router]);
        assert_eq!(without_stub(vec![stub], vec![]), [stub]);
        assert_eq!(without_stub(vec![local], vec![router]), [local]);
    }

    #[test]
    fn loopback_interface_is_found() {
        assert_eq!(look().unwrap().interfaces["lo"][0].net.addr(), Ipv4Addr::LOCALHOST);
    }
}
