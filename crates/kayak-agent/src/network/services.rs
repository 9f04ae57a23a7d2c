//! Services of the type `LoadBalancer`. A controller assigns their addresses ([`controller`]). Each node announces those
//! that name it, or reports which of their ports are free at its own addresses.

pub(crate) mod controller;
mod liveness;
pub(crate) mod machine;

use std::collections::btree_map::{BTreeMap, Entry};
use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1 as core;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::KUBELET_KUBECONFIG;
use kayak_core::node::services::{Host, Mode, Node, PORTS_ANNOTATION, Service};
use kayak_core::node::sockets::listeners;
use kayak_core::node::{NodeConfig, vip_label};
use kayak_system::pace::timeout;
use kube::api::Api;
use serde_json::Value;
use serde_json::json;
use tokio::time::sleep;

use crate::client::cluster;
use crate::client::mirror::{self, Mirror};
use crate::network::vip::link::{Held, VirtualAddress};
use crate::runner::retry::Retry;
use crate::status::StatusStore;

const SUBJECT: &str = "services";
/// The kernel has no events for new listeners.
const RECHECK: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);

/// All failures are handled alike: they are reported, and the work is repeated.
pub(crate) type Failure = Box<dyn Error + Send + Sync>;

fn watch_services(status_store: &StatusStore) -> Mirror<Service> {
    Mirror::of::<core::Service>(
        KUBELET_KUBECONFIG,
        Api::all,
        "spec.type=LoadBalancer",
        Service::of,
        status_store,
    )
}

/// What a node needs of its configuration. Other changes must not take its addresses away.
#[derive(Clone, PartialEq)]
pub(crate) struct Settings {
    node: String,
    addresses: Vec<IpAddr>,
    shares_addresses: bool,
    pool: Vec<VirtualAddress>,
}

impl Settings {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        let pool = if let Mode::Pool(pool) = &config.services { &pool[..] } else { &[] };
        let on_link = |&address: &IpAddr| VirtualAddress {
            address,
            label: vip_label(&config.cluster),
            node_address: config.address,
            interface: config.interface.clone(),
        };
        Self {
            node: config.name.clone(),
            addresses: config.addresses().collect(),
            shares_addresses: config.services == Mode::Nodes,
            pool: pool.iter().map(on_link).collect(),
        }
    }
}

pub(crate) async fn run(settings: Settings, status_store: StatusStore) {
    let (mut mirror, mut held) = (watch_services(&status_store), BTreeMap::new());
    let (mut own, mut retry) = (mirror::own_node(&settings.node, &status_store), Retry::new(&status_store));
    loop {
        let services = mirror.get().await;
        status_store.services(services.iter().map(Service::summary).collect());
        let done = if settings.shares_addresses && !services.is_empty() {
            timeout(TIMEOUT, report_ports(&settings, &mut own, &services))
                .await
                .unwrap_or_else(|late| Err(late.into()))
        } else {
            announce(&settings, &services, &mut held)
        };
        match &done {
            Ok(()) => status_store.resolved(SUBJECT),
            Err(error) => status_store.trouble(
                SUBJECT,
                &format!("The node cannot serve LoadBalancer Services: {}.", chain(&**error)),
            ),
        }
        tokio::select! {
            () = mirror.changed() => {}
            () = sleep(RECHECK), if !services.is_empty() => {}
            () = retry.pause(), if done.is_err() => {}
        }
    }
}

/// Gives the node's link the addresses that are assigned to it, and no others of the pool.
fn announce(
    settings: &Settings,
    services: &[Service],
    held: &mut BTreeMap<IpAddr, Held>,
) -> Result<(), Failure> {
    let own = services.iter().map(|it| &it.assignment).filter(|it| it.node() == Some(&settings.node));
    let own: Vec<_> = own.flat_map(|it| it.addresses().iter().copied()).collect();
    // A network manager removes all addresses when the cable is pulled.
    held.retain(|address, _| {
        own.contains(address) && crate::network::address::is_here(*address).unwrap_or(true)
    });
    for link in &settings.pool {
        if !own.contains(&link.address) {
            link.remove_stale()?;
        } else if let Entry::Vacant(place) = held.entry(link.address) {
            place.insert(link.add()?);
            tracing::info!(address = %link.address, "this node announces the address of a Service");
        }
    }
    Ok(())
}

async fn report_ports(
    settings: &Settings,
    own: &mut Mirror<Value>,
    services: &[Service],
) -> Result<(), Failure> {
    let listeners = tokio::task::spawn_blocking(|| listeners(|path| fs_err::read_to_string(path))).await??;
    let ports = Host::new(settings.addresses.clone(), &listeners, services).ports;
    if own.get().await.iter().filter_map(Node::of).any(|node| node.host.ports != ports) {
        cluster::annotate_node(&settings.node, json!({ PORTS_ANNOTATION: json!(ports).to_string() })).await?;
    }
    Ok(())
}
