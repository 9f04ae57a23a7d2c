//! Gives the links of the pod network the MAC address that the API expects of this node's end of the tunnels.
//!
//! flannel takes the address from the Node when it creates its links, but keeps those that exist, and in clusters of
//! format 1 they have random addresses.

use std::fmt::Write as _;
use std::io;

use kayak_core::render::pod_network::PodNetwork;
use kayak_cri::CONTAINER_NAME;
use kayak_cri::v1::StopContainerRequest;

use crate::client::runtime::{self, RuntimeError, running_system_containers};
use crate::system::command::run;

#[derive(Debug, thiserror::Error)]
pub(super) enum TunnelError {
    #[error(transparent)]
    Links(#[from] io::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

pub(super) async fn keep_mac(network: &PodNetwork, mac: &str) -> Result<(), TunnelError> {
    let outdated = outdated(network.links, mac).await?;
    if !outdated.is_empty() {
        // Other nodes may change their address at this moment. The next instance looks up all of them.
        kill(network.name).await?;
    }
    for link in outdated {
        set_mac(&link, mac).await?;
    }
    Ok(())
}

/// Kills a component's container. The kubelet starts the next one.
async fn kill(component: &str) -> Result<(), RuntimeError> {
    let mut runtime = runtime::connect().await?;
    for container in running_system_containers().await? {
        if container.labels.get(CONTAINER_NAME).is_some_and(|name| name == component) {
            let request = StopContainerRequest { container_id: container.id, timeout: 0 };
            runtime.stop_container(request).await.map_err(RuntimeError::failed_to("kill a container"))?;
        }
    }
    Ok(())
}

/// Lists those of the links that exist and have another address.
async fn outdated(links: &[&str], mac: &str) -> io::Result<Vec<String>> {
    let existing = run("ip", &["-brief", "link", "show", "type", "vxlan"], "").await?;
    let outdated = existing.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let (link, current) = (fields.next()?, fields.nth(1)?);
        (links.contains(&link) && current != mac).then(|| link.to_owned())
    });
    Ok(outdated.collect())
}

/// Changes the address, and restores the link's neighbours, which the kernel deletes with the old address: without them
/// the node's pods would reach no others until the network's next instance is ready.
async fn set_mac(link: &str, mac: &str) -> io::Result<()> {
    let neighbours = run("ip", &["neighbour", "show", "dev", link, "nud", "permanent"], "").await?;
    let mut batch = format!("link set dev {link} address {mac}\n");
    for neighbour in neighbours.lines().filter_map(|line| line.trim_end().strip_suffix("PERMANENT")) {
        // Writing to a string does not fail.
        let _ = writeln!(batch, "neighbour replace {neighbour} dev {link} nud permanent");
    }
    run("ip", &["-batch", "-"], &batch).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ip, runs_in_network_namespace};

    #[tokio::test]
    async fn links_change_their_address_and_keep_their_neighbours() {
        const TEST: &str =
            "network::pod_network::tunnel::tests::links_change_their_address_and_keep_their_neighbours";
        const MAC: &str = "0a:58:0a:f4:00:00";
        if !runs_in_network_namespace(TEST) {
            return;
        }
        let links = [("flannel.1", "192.0.2.1", "10.244.1.0"), ("flannel-v6.1", "fd00::1", "fd00:244:0:1::")];
        for (link, local, neighbour) in links {
            ip(&format!("link add {link} type vxlan id 1 dstport 8472 local {local} nolearning"));
            ip(&format!("link set {link} up"));
            ip(&format!("neighbour add {neighbour} lladdr 02:00:00:00:00:01 dev {link} nud permanent"));
        }
        ip("link add other type vxlan id 2 dstport 8473 local 192.0.2.1");
        let names = ["flannel.1", "flannel-v6.1"];
        assert_eq!(outdated(&names, MAC).await.unwrap(), names);
        for (link, _, neighbour) in links {
            set_mac(link, MAC).await.unwrap();
            let now = ip(&format!("neighbour show dev {link} nud permanent"));
            assert_eq!(now.trim_end(), format!("{neighbour} lladdr 02:00:00:00:00:01 PERMANENT"));
        }
        assert!(outdated(&names, MAC).await.unwrap().is_empty());
    }
}
