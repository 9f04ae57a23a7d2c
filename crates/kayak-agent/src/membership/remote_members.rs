//! Writes down the controllers on other machines for the node's etcd member, which knows other members by name.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use kayak_core::base::chain::chain;
use kayak_core::base::paths::ETCD_REMOTE_MEMBERS_FILE;
use kayak_core::node::NodeConfig;
use tokio::sync::watch;

use crate::network::load_balancer::Peers;
use crate::node::prepare;
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "remote members";

/// Adds the other controllers to the hosts of a controller's configuration, unless it has them.
pub(crate) fn add_hosts(config: &NodeConfig, peers: &Peers) -> NodeConfig {
    let mut config = config.clone();
    if config.controller.is_some() {
        for (name, address) in addresses(peers) {
            config.hosts.entry(name).or_insert(address);
        }
    }
    config
}

fn addresses(peers: &Peers) -> BTreeMap<String, IpAddr> {
    peers.iter().map(|(frontend, node)| (node.clone(), frontend.ip())).collect()
}

pub(crate) async fn run(config: NodeConfig, mut peers: watch::Receiver<Peers>, status_store: StatusStore) {
    loop {
        let now = peers.borrow_and_update().clone();
        match write(&config, &now) {
            Ok(()) => status_store.resolved(SUBJECT),
            Err(error) => {
                let reason = chain(&error);
                status_store.trouble(SUBJECT, &format!("etcd does not know all controllers: {reason}."));
            }
        }
        if peers.changed().await.is_err() {
            return;
        }
    }
}

fn write(config: &NodeConfig, peers: &Peers) -> io::Result<()> {
    prepare::write_hosts(&add_hosts(config, peers))?;
    let path = Path::new(ETCD_REMOTE_MEMBERS_FILE);
    let mut all = addresses(peers);
    // No other file names a promoted node, whose member counts when it removes another one.
    all.insert(config.name.clone(), config.address);
    // A map of names and addresses can always be serialized.
    let text = serde_json::to_vec_pretty(&all).unwrap_or_default();
    if files::read_if_exists(path)?.is_none_or(|now| now != text) {
        files::write(path, &text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kayak_core::node::{Controller, EtcdClient};

    use super::*;
    use crate::testing::node_config;
    use kayak_core::config::ControllerLabel;

    #[test]
    fn controller_gets_hosts_that_its_configuration_lacks() {
        let at = |address: &str, node: &str| (address.parse().unwrap(), node.to_owned());
        let peers = [at("192.0.2.7:6443", "attic"), at("192.0.2.9:6443", "cp-1")].into();
        let worker = node_config();
        assert_eq!(add_hosts(&worker, &peers), worker);
        let etcd = EtcdClient {
            address: "127.0.0.1:2379".parse().unwrap(),
            ca_file: String::new(),
            certificate_file: String::new(),
            key_file: String::new(),
        };
        let mut controller = NodeConfig {
            controller: Some(Controller {
                etcd,
                vip: None,
                label: ControllerLabel::default(),
                signer: None,
                images: None,
                reserve: None,
            }),
            ..worker
        };
        controller.hosts = [("cp-1".to_owned(), IpAddr::from([10, 0, 0, 2]))].into();
        let hosts = add_hosts(&controller, &peers).hosts;
        assert_eq!(hosts["attic"], IpAddr::from([192, 0, 2, 7]));
        assert_eq!(hosts["cp-1"], IpAddr::from([10, 0, 0, 2]));
    }
}
