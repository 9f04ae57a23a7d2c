//! The address behind the Service `kubernetes`. Every node has it on its loopback, for its own load balancer.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;

use kayak_core::node::{NodeConfig, api_address_label};
use tokio::task::JoinSet;

use crate::network::address::{AddressError, Changes};
use crate::runner::retry;
use crate::status::StatusStore;
use crate::system::link_address::{self, LinkAddress, SCOPE_HOST};

const SUBJECT: &str = "API address";

/// The index of the loopback in every network namespace.
const LOOPBACK: u32 = 1;

#[derive(Debug, thiserror::Error)]
enum ApiAddressError {
    #[error("failed to add {address} to the loopback")]
    Add {
        address: IpAddr,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Changes(AddressError),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiAddress {
    address: IpAddr,
    label: String,
}

impl ApiAddress {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        Self { address: config.api_address, label: api_address_label(&config.cluster) }
    }
}

/// Adds the address before it returns, and again whenever another program removes it.
pub(crate) fn start(wanted: &ApiAddress, status_store: &StatusStore, tasks: &mut JoinSet<()>) {
    // The task reports an error.
    let _result = add(wanted);
    tasks.spawn(keep(wanted.clone(), status_store.clone()));
}

async fn keep(wanted: ApiAddress, status_store: StatusStore) {
    retry::keep(&status_store, SUBJECT, "Pods may not reach the API", || follow(&wanted, &status_store))
        .await;
}

async fn follow(wanted: &ApiAddress, status_store: &StatusStore) -> Result<Infallible, ApiAddressError> {
    let changes = Changes::listen().map_err(ApiAddressError::Changes)?;
    loop {
        add(wanted).map_err(|source| ApiAddressError::Add { address: wanted.address, source })?;
        status_store.resolved(SUBJECT);
        changes.next().await.map_err(ApiAddressError::Changes)?;
    }
}

fn add(wanted: &ApiAddress) -> io::Result<()> {
    let label = Some(wanted.label.as_str());
    link_address::add(&LinkAddress { address: wanted.address, link: LOOPBACK, scope: SCOPE_HOST, label })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::net::UdpSocket;

    use super::*;
    use crate::testing::{ip, node_config, runs_in_network_namespace};

    #[tokio::test]
    async fn removed_address_is_added_again() {
        if !runs_in_network_namespace("network::api_address::tests::removed_address_is_added_again") {
            return;
        }
        ip("link set dev lo up");
        let status_store = StatusStore::new();
        let mut tasks = JoinSet::new();
        let wanted = ApiAddress::of(&node_config());
        let (address, label) = (wanted.address, &wanted.label);
        start(&wanted, &status_store, &mut tasks);
        UdpSocket::bind((address, 0)).unwrap();
        add(&wanted).unwrap();
        let listed = ip("address show dev lo");
        assert!(listed.contains(&format!("inet {address}/32 scope host {label}\n")), "{listed}");
        let added_again = async {
            ip(&format!("address delete {address}/32 dev lo"));
            while UdpSocket::bind((address, 0)).is_err() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(5), added_again).await.unwrap();
        // The driver removes it from a machine in this way.
        tasks.shutdown().await;
        for _ in 0..2 {
            ip(&format!("address flush dev lo label {label}"));
            let listed = ip("address show dev lo");
            assert!(!listed.contains(label) && listed.contains("127.0.0.1"), "{listed}");
        }
    }

    #[tokio::test]
    async fn ipv6_address_is_usable_at_once() {
        if !runs_in_network_namespace("network::api_address::tests::ipv6_address_is_usable_at_once") {
            return;
        }
        ip("link set dev lo up");
        let address: IpAddr = "fd00:244::ffff".parse().unwrap();
        let wanted = ApiAddress { address, ..ApiAddress::of(&node_config()) };
        add(&wanted).unwrap();
        add(&wanted).unwrap();
        UdpSocket::bind((address, 0)).unwrap();
        let listed = ip("address show dev lo");
        assert!(
            listed.contains("inet6 fd00:244::ffff/128 scope global nodad deprecated noprefixroute"),
            "{listed}"
        );
        assert_eq!(
            ip("-6 route show table main"),
            "",
            "preflight would report a conflict with the pods' range"
        );
    }

    #[tokio::test]
    async fn error_is_reported() {
        let status_store = StatusStore::new();
        let address = IpAddr::from([0, 0, 0, 0, 0, 0, 0, 0]);
        let impossible = ApiAddress { address, ..ApiAddress::of(&node_config()) };
        let keeping = tokio::spawn(keep(impossible, status_store.clone()));
        let status = status_store.wait(|status| !status.troubles.is_empty()).await;
        assert!(status.troubles[0].contains("failed to add :: to the loopback"), "{:?}", status.troubles);
        keeping.abort();
    }
}
