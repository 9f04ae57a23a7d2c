//! Validation of `api.vip`.

use std::net::IpAddr;

use super::path::Path;
use super::problem::Problem;
use super::{Config, Network, NetworkMode};

pub(super) fn problems(config: &Config, problems: &mut Vec<Problem>) {
    let Some(vip) = config.api.vip else { return };
    let hint = match config.network.mode {
        NetworkMode::Bridge => "use a free address near the end of `network.nodes`",
        NetworkMode::Host => "use a free address of the interface's network",
    };
    if let Some(reason) = unusable(config, vip) {
        problems.push(Problem::new(Path::to("api.vip"), format!("`api.vip: {vip}` {reason}"), hint));
    }
}

/// Returns why an address cannot move between nodes.
pub(super) fn unusable(config: &Config, vip: IpAddr) -> Option<String> {
    let network = &config.network;
    match network.mode {
        NetworkMode::Bridge if !network.nodes.contains(vip) => {
            Some(format!("is not in `network.nodes: {}`", network.nodes))
        }
        NetworkMode::Bridge => config.owner_of(vip).map(|owner| format!("is {owner}")),
        NetworkMode::Host => unusable_on_host(network, vip),
    }
}

fn unusable_on_host(network: &Network, vip: IpAddr) -> Option<String> {
    let is_link_local = match vip {
        IpAddr::V4(vip) => vip.is_broadcast(),
        IpAddr::V6(vip) => vip.is_unicast_link_local(),
    };
    if is_link_local || vip.is_unspecified() || vip.is_loopback() || vip.is_multicast() {
        return Some("is not the address of a machine".into());
    }
    let mut ranges = [("pods", network.pods), ("services", network.services)].into_iter();
    if let Some((name, range)) = ranges.find(|(_, range)| range.contains(vip)) {
        return Some(format!("is in `network.{name}: {range}`"));
    }
    (!network.has_family_of(vip)).then(|| "has an address family that pods do not have".into())
}
