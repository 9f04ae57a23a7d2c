//! The machine that a cluster is created on, and the addresses that it offers for nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use camino::Utf8PathBuf;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Placement, PlacementError};
use crate::config::{Config, Ranges};

/// The file where a node's programs look for trusted CAs.
pub const NODE_CA_BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineFacts {
    /// The `machines` with the nodes that they have, or have been given.
    pub placements: Vec<Placement>,
    pub nameservers: Vec<IpAddr>,
    /// Network interfaces by name, with their addresses in the kernel's order.
    pub interfaces: BTreeMap<String, Vec<InterfaceAddress>>,
    /// The file with the CAs that the machine's programs trust.
    pub ca_bundle: Option<Utf8PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceAddress {
    pub net: IpNet,
    /// Whether another address will replace this one: deprecated and temporary (privacy) addresses of IPv6.
    pub transient: bool,
}

/// Makes a permanent address.
impl From<IpAddr> for InterfaceAddress {
    fn from(address: IpAddr) -> Self {
        Self { net: address.into(), transient: false }
    }
}

/// Why a valid configuration does not fit the machine.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error("`network.interface: {name}` does not exist, or has no {family} address; {}", candidates(.there))]
    NoInterface { name: String, family: &'static str, there: Vec<String> },
    /// Pods or Services would get the interface's address.
    #[error("`network.{range}: {net}` contains {address}, the address of `{name}`")]
    Covered { range: &'static str, net: Ranges, address: IpAddr, name: String },
    #[error(
        "`pki.trustMachine: true`, but this machine has no file of trusted CAs (such as {NODE_CA_BUNDLE})"
    )]
    NoCaBundle,
    /// The interface's own address cannot move to another controller.
    #[error("`api.vip: {vip}` is the address of `{name}` itself; use a free one of the same network")]
    OwnVip { vip: IpAddr, name: String },
    #[error(
        "`network.loadBalancer.addresses` contains {address}, the address of `{name}`; use free ones of its network"
    )]
    InPool { address: IpAddr, name: String },
    #[error("no controller would be left: {} lost the label of controllers", .0.join(", "))]
    AllDemoted(Vec<String>),
}

fn candidates(interfaces: &[String]) -> String {
    if interfaces.is_empty() { "no other has one".into() } else { format!("use {}", interfaces.join(" or ")) }
}

/// The node's address of one family with `network.mode: host`: the best one of the configured interface.
pub(super) fn node_address(
    config: &Config,
    machine: &MachineFacts,
    is_ipv4: bool,
) -> Result<IpAddr, ResolveError> {
    let network = &config.network;
    let name = network.interface.clone().unwrap_or_default();
    let mut own = machine.interfaces.get(&name).map(|all| permanent(all, is_ipv4)).unwrap_or_default();
    let pool = network.load_balancer.pool();
    if let Some(&address) = own.first().filter(|first| pool.contains(first)) {
        return Err(ResolveError::InPool { address, name });
    }
    own.retain(|address| !pool.contains(address));
    // The interface may currently have the virtual IP too.
    let Some(address) = own.iter().copied().find(|address| Some(*address) != config.api.vip) else {
        if let Some(&vip) = own.first() {
            return Err(ResolveError::OwnVip { vip, name });
        }
        let has_address = |all: &[_]| !permanent(all, is_ipv4).is_empty();
        let usable = machine.interfaces.iter().filter(|(name, all)| *name != "lo" && has_address(all));
        let there = usable.map(|(name, _)| format!("`{name}`")).collect();
        let family = if is_ipv4 { "IPv4" } else { "IPv6" };
        return Err(ResolveError::NoInterface { name, family, there });
    };
    for (range, net) in [("pods", network.pods), ("services", network.services)] {
        if net.contains(address) {
            return Err(ResolveError::Covered { range, net, address, name });
        }
    }
    Ok(address)
}

/// An interface's permanent addresses of one family, the best one first.
///
/// IPv4 addresses keep the administrator's order. The kernel lists IPv6 addresses by age, an order that changes with
/// each new address. So these are sorted, unique local ones first: they survive a change of the provider.
fn permanent(addresses: &[InterfaceAddress], is_ipv4: bool) -> Vec<IpAddr> {
    let fits = |address: &IpAddr| match address {
        // A machine gives itself such an address while its router does not answer.
        IpAddr::V4(address) => is_ipv4 && !address.is_link_local(),
        IpAddr::V6(address) => !is_ipv4 && !address.is_unicast_link_local(),
    };
    let permanent = addresses.iter().filter(|own| !own.transient).map(|own| own.net.addr());
    let mut permanent: Vec<_> = permanent.filter(fits).collect();
    permanent.sort_by_key(|address| match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(address) => Some((!address.is_unique_local(), *address)),
    });
    permanent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_get_permanent_addresses() {
        let chosen = |addresses: &[&str], is_ipv4| {
            let own = addresses.iter().map(|text| {
                let (text, transient) =
                    text.strip_suffix(" transient").map_or((*text, false), |text| (text, true));
                InterfaceAddress { transient, ..text.parse::<IpAddr>().unwrap().into() }
            });
            let chosen = permanent(&own.collect::<Vec<_>>(), is_ipv4);
            chosen.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let addresses = [
            "169.254.7.7",
            "192.0.2.9",
            "192.0.2.2",
            "2001:db8::77 transient",
            "2001:db8::2",
            "fd00:1::9",
            "fd00:1::2",
            "fd00:0::2 transient",
            "fe80::1",
        ];
        assert_eq!(chosen(&addresses, true), ["192.0.2.9", "192.0.2.2"]);
        assert_eq!(chosen(&addresses, false), ["fd00:1::2", "fd00:1::9", "2001:db8::2"]);
        assert!(chosen(&["2001:db8::77 transient", "fe80::1", "192.0.2.2"], false).is_empty());
    }
}
