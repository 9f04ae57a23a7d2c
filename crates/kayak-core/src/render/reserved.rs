//! Names and addresses that joining machines may not have. With a serving certificate for one of them, a kubelet
//! could impersonate the API server or another component.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::base::names::{COREDNS, KUBE_PROXY};
use crate::cluster::{Cluster, Role};
use crate::config::Api;
use crate::pki::{Authority, certificates};
use crate::render::pod_network;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
// Agents of several versions read it, so unknown fields are allowed.
#[serde(rename_all = "camelCase")]
pub struct Reserved {
    names: BTreeSet<String>,
    ranges: BTreeSet<IpNet>,
    /// Names that `api` in the configuration adds to the API servers' certificate. Only a controller may have one.
    api_names: BTreeSet<String>,
    /// The same for addresses.
    api_addresses: BTreeSet<IpAddr>,
}

impl Reserved {
    /// Collects the names and addresses in the cluster's certificates, and the ranges of pods and Services.
    pub fn of(cluster: &Cluster) -> Self {
        let api = &cluster.config.api;
        let mut without_extras = cluster.clone();
        without_extras.config.api = Api { vip: api.vip, ..Api::default() };
        let table = certificates(&without_extras);
        // Users are called `system:kube-proxy`, for example.
        let users = table.iter().filter_map(|row| row.common_name.rsplit(':').next());
        let names = table.iter().flat_map(|row| &row.names).map(String::as_str).chain(users);
        let names = names.chain(Authority::ALL.map(Authority::common_name));
        let names = names.chain([COREDNS, KUBE_PROXY]).chain(pod_network::ALL.map(|it| it.name));
        let addresses = table.iter().flat_map(|row| &row.addresses).copied().map(IpNet::from);
        let network = &cluster.config.network;
        let addresses = addresses.chain(network.load_balancer.pool().into_iter().map(IpNet::from));
        Self {
            names: names.map(str::to_lowercase).collect(),
            ranges: addresses.chain(network.pods.all()).chain(network.services.all()).collect(),
            api_names: api.name.iter().chain(&api.extra_names).map(|name| name.to_lowercase()).collect(),
            api_addresses: api.extra_addresses.iter().copied().collect(),
        }
    }

    /// Returns why a machine may not join with this name and these addresses. `is_recorded`: the name joined before.
    pub fn check(
        &self,
        node: &str,
        mut addresses: impl Iterator<Item = IpAddr>,
        may_control: bool,
        is_recorded: bool,
    ) -> Result<(), String> {
        if self.names.contains(node) {
            return Err(format!("the name `{node}` is reserved for the cluster"));
        }
        if self.api_names.contains(node) && !(may_control && is_recorded) {
            return Err(format!(
                "the name `{node}` is reserved for the API server by `api` in the configuration"
            ));
        }
        if !is_recorded && Role::of_node_name(node).is_some() {
            return Err(format!("the name `{node}` is reserved for nodes of the configuration"));
        }
        let is_taken = |address: &IpAddr| {
            self.ranges.iter().any(|range| range.contains(address))
                || (self.api_addresses.contains(address) && !may_control)
        };
        match addresses.find(is_taken) {
            Some(address) => Err(format!("the address {address} is reserved for the cluster")),
            None => Ok(()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not an address at which other machines can reach a node")]
pub struct InvalidAddress(IpAddr);

/// Checks that other machines can reach a node at this address.
pub fn node_address(address: IpAddr) -> Result<IpAddr, InvalidAddress> {
    let is_special = match address {
        IpAddr::V4(four) => {
            four.is_link_local() || four.octets()[0] == 0 || four >= Ipv4Addr::new(240, 0, 0, 0)
        }
        // Go treats IPv4-mapped addresses as IPv4.
        IpAddr::V6(six) => six.is_unicast_link_local() || six.to_ipv4_mapped().is_some(),
    };
    if is_special || address.is_loopback() || address.is_unspecified() || address.is_multicast() {
        return Err(InvalidAddress(address));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;

    const HOME: &str = "join: true\nnetwork: { mode: host, interface: tun0 }\n\
                        api: { vip: 10.8.0.250, name: Home, extraNames: [attic], extraAddresses: [10.8.0.7] }";

    fn check(node: &str, address: &str, may_control: bool, is_recorded: bool) -> Result<(), String> {
        let reserved = Reserved::of(&resolve(HOME).unwrap());
        let text = serde_json::to_string(&reserved).unwrap();
        assert_eq!(serde_json::from_str::<Reserved>(&text).unwrap(), reserved);
        reserved.check(node, [address.parse().unwrap()].into_iter(), may_control, is_recorded)
    }

    #[test]
    fn names_in_certificates_are_reserved() {
        assert_eq!(check("cellar", "10.8.0.9", false, false), Ok(()));
        let table = certificates(&resolve(HOME).unwrap());
        let names = table.iter().flat_map(|row| row.names.clone());
        for name in names.map(|name| name.to_lowercase()).filter(|name| name != "attic" && name != "home") {
            assert!(check(&name, "10.8.0.9", true, true).is_err(), "{name}");
        }
        for name in [
            "kubernetes",
            "localhost",
            "kube-apiserver",
            "kube-proxy",
            "flannel",
            "etcd",
            "front-proxy-client",
        ] {
            assert!(check(name, "10.8.0.9", true, true).unwrap_err().contains("reserved"), "{name}");
        }
    }

    #[test]
    fn addresses_of_the_cluster_are_reserved() {
        let cluster = resolve(HOME).unwrap();
        let pods = cluster.config.network.pods.first.addr().to_string();
        let dns = cluster.dns_service_ips()[0].to_string();
        let api = cluster.api_node_ip().to_string();
        for address in ["10.8.0.250", "10.8.0.1", "127.0.0.1", &pods, &dns, &api] {
            assert!(check("cellar", address, true, true).unwrap_err().contains(address), "{address}");
        }
    }

    #[test]
    fn extra_names_of_the_api_are_reserved_for_controllers() {
        assert!(check("cellar", "10.8.0.7", false, true).is_err());
        assert_eq!(check("cellar", "10.8.0.7", true, false), Ok(()));
        for (may_control, is_recorded) in [(false, false), (false, true), (true, false)] {
            assert!(check("attic", "10.8.0.9", may_control, is_recorded).is_err());
            assert!(check("home", "10.8.0.9", may_control, is_recorded).is_err());
        }
        assert_eq!(check("attic", "10.8.0.9", true, true), Ok(()), "it rejoins");
    }

    #[test]
    fn names_of_future_nodes_are_reserved() {
        for name in ["controller-5", "worker-0"] {
            assert!(
                check(name, "10.8.0.9", false, false).unwrap_err().contains("nodes of the configuration"),
                "{name}"
            );
            assert_eq!(check(name, "10.8.0.9", false, true), Ok(()), "it joined before");
        }
        assert_eq!(check("worker-x", "10.8.0.9", false, false), Ok(()));
    }

    #[test]
    fn node_addresses_are_reachable() {
        for wrong in [
            "0.0.0.0",
            "0.1.2.3",
            "127.0.0.2",
            "169.254.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "fe80::1",
            "ff02::1",
            "::ffff:192.0.2.7",
        ] {
            assert!(node_address(wrong.parse().unwrap()).is_err(), "{wrong}");
        }
        for right in ["192.0.2.7", "100.64.0.1", "fd00::7", "2001:db8::7"] {
            assert!(node_address(right.parse().unwrap()).is_ok(), "{right}");
        }
    }
}
