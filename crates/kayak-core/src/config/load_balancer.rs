//! Settings of LoadBalancer Services.

use std::net::IpAddr;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::path::Path;
use super::problem::Problem;
use super::{Config, NetworkMode, vip};

/// Of each item. Agents and the driver handle the addresses one by one.
const MAX_ADDRESSES: usize = 256;

/// Services of the type `LoadBalancer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct LoadBalancerSettings {
    /// Gives addresses to Services without a `loadBalancerClass`. Disable it if you install MetalLB, for example.
    pub enabled: bool,
    /// Free addresses of the nodes' network, one for each Service: `192.0.2.240-192.0.2.250`, a CIDR, or single
    /// addresses. Default: Services share the addresses of the nodes, or of the interfaces in `network.publish`.
    pub addresses: Vec<String>,
}

impl Default for LoadBalancerSettings {
    fn default() -> Self {
        Self { enabled: true, addresses: Vec::new() }
    }
}

impl LoadBalancerSettings {
    /// Returns all addresses, in the order of the configuration.
    pub fn pool(&self) -> Vec<IpAddr> {
        self.addresses.iter().filter_map(|text| expand(text)).flatten().collect()
    }
}

fn expand(text: &str) -> Option<Vec<IpAddr>> {
    let ends = if let Ok(net) = text.parse::<IpNet>() {
        // `192.0.2.240/24` is an address with its network rather than a range.
        (net.addr() == net.network()).then(|| (net.network(), net.broadcast()))?
    } else {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        (first.trim().parse().ok()?, last.trim().parse().ok()?)
    };
    let range: IpAddrRange = match ends {
        (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4AddrRange::new(first, last).into(),
        (IpAddr::V6(first), IpAddr::V6(last)) => Ipv6AddrRange::new(first, last).into(),
        _ => return None,
    };
    let addresses: Vec<_> = range.take(MAX_ADDRESSES + 1).collect();
    (1..=MAX_ADDRESSES).contains(&addresses.len()).then_some(addresses)
}

pub(super) fn problems(config: &Config, problems: &mut Vec<Problem>) {
    let settings = &config.network.load_balancer;
    for (index, text) in settings.addresses.iter().enumerate() {
        let path = Path::to("network.loadBalancer.addresses").item(index);
        let Some(addresses) = expand(text) else {
            let message = format!("`{text}` is not a range of 1 to {MAX_ADDRESSES} addresses");
            problems.push(Problem::new(
                path,
                message,
                "such as `192.0.2.240-192.0.2.250` or `192.0.2.224/28`",
            ));
            continue;
        };
        let unusable = |address: IpAddr| {
            let is_vip = (config.api.vip == Some(address)).then(|| "is `api.vip`".to_owned());
            Some(format!(
                "`{text}` contains {address}, which {}",
                is_vip.or_else(|| vip::unusable(config, address))?
            ))
        };
        let hint = match config.network.mode {
            NetworkMode::Bridge => {
                "nodes on a bridge are not on the LAN: use `network.publish`, or free addresses of `network.nodes`"
            }
            NetworkMode::Host => "use free addresses of the interface's network",
        };
        problems.extend(
            addresses.into_iter().find_map(unusable).map(|message| Problem::new(path, message, hint)),
        );
    }
    let conflicts = [
        (config.network.mode == NetworkMode::Host, "mode: host"),
        (!settings.addresses.is_empty(), "loadBalancer.addresses"),
        (!settings.enabled, "loadBalancer.enabled: false"),
    ];
    for (_, other) in
        conflicts.into_iter().filter(|(is_set, _)| *is_set && !config.network.publish.is_empty())
    {
        let message = format!("`network.publish` does not work with `network.{other}`");
        problems.push(Problem::of_name(Path::to("network.publish"), message, "remove one of them"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_contains_only_free_addresses() {
        let parse = |range| {
            Config::parse(&format!(
                "api: {{ vip: 10.254.0.250 }}\nnetwork: {{ loadBalancer: {{ addresses: ['{range}'] }} }}"
            ))
        };
        for (range, count) in
            [("10.254.0.200 - 10.254.0.209", 10), ("10.254.0.224/28", 16), ("10.254.0.99", 1)]
        {
            assert_eq!(parse(range).unwrap().network.load_balancer.pool().len(), count);
        }
        for (range, reason) in [
            ("10.254.0.2-10.254.0.9", "`controller-0`'s"),
            ("10.254.0.248/30", "`api.vip`"),
            ("192.0.2.240", "not in `network.nodes"),
            ("10.254.0.9-10.254.0.8", "not a range"),
            ("10.254.0.240/24", "not a range"),
            ("fd00::/64", "not a range"),
        ] {
            assert!(parse(range).unwrap_err().findings[0].message.contains(reason), "{range}");
        }
    }
}
