//! Tries what the configuration promises of the network: name servers that answer, and published ports.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{MACHINE_NETWORK, NODE_CONFIG};
use kayak_core::node::NodeConfig;
use kayak_core::node::services::{Mode, Service, Summary};
use kayak_core::plan::look::Probes;
use kayak_system::pace::timeout;
use kube::api::{Api, ListParams};
use tokio::net::TcpSocket;

use crate::client::raw::Raw;
use crate::client::{cluster, dns};
use crate::network::services::{Failure, machine};
use crate::node::config;
use crate::status;

/// With the API's answer after it, this stays below the timeout of `kayak status`.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_millis(2200);

/// Other parts of a node's status report that its configuration, agent or API cannot be read.
pub(crate) async fn run() -> Probes {
    let Ok(config) = config::read(NODE_CONFIG.as_ref()) else { return Probes::default() };
    let (nameservers, forwarding, published) = tokio::join!(
        dns::probe_nameservers(&config.nameservers),
        async { if config.nameservers.is_empty() { Ok(()) } else { dns::probe_forwarding().await } },
        timeout(TIMEOUT, published(&config)),
    );
    let published = published.unwrap_or_else(|late| Err(late.into())).unwrap_or_else(|error| {
        tracing::info!("the published ports were not tried: {}", chain(&*error));
        BTreeMap::new()
    });
    Probes { nameservers: nameservers.err(), forwarding: forwarding.err(), published }
}

/// Connects to the ports from the machine's network. Only controllers can enter it.
async fn published(config: &NodeConfig) -> Result<BTreeMap<String, String>, Failure> {
    let Mode::Publish(interfaces) = &config.services else { return Ok(BTreeMap::new()) };
    if config.controller.is_none() || !fs_err::exists(MACHINE_NETWORK)? {
        return Ok(BTreeMap::new());
    }
    let (own, services) = (machine::addresses(interfaces).await?, status::read().await?.services);
    let check = async |service: &Summary| {
        let failures =
            join_all(tcp_ports(service, &own).map(try_port)).await.into_iter().find_map(Result::err);
        match failures {
            Some(failure) if should_answer(config, &service.name).await? => {
                Ok(Some((service.name.clone(), failure)))
            }
            Some(_) | None => Ok::<_, Failure>(None),
        }
    };
    join_all(services.iter().map(check)).await.into_iter().filter_map(Result::transpose).collect()
}

fn tcp_ports<'a>(service: &'a Summary, own: &'a [IpAddr]) -> impl Iterator<Item = SocketAddr> + 'a {
    let addresses = service.assignment.addresses().iter().filter(|address| own.contains(address));
    let ports = || service.ports.iter().filter_map(|port| port.strip_suffix("/tcp")?.parse::<u16>().ok());
    addresses.flat_map(move |&address| ports().map(move |port| (address, port).into()))
}

/// Resets the connection instead of completing its handshake, so that the application does not notice it: MySQL blocks
/// clients that connect without logging in.
async fn try_port(address: SocketAddr) -> Result<(), String> {
    let connect = async {
        let socket =
            machine::enter(move || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() })
                .await?;
        rustix::net::sockopt::set_tcp_quickack(&socket, false)?;
        rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
        timeout(CONNECT_TIMEOUT, socket.connect(address))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    };
    connect.await.map(drop).map_err(|error: io::Error| format!("{address}: {}", error.kind()))
}

/// A Service without a ready pod, or for some clients only, is no fault of the cluster.
async fn should_answer(config: &NodeConfig, service: &str) -> Result<bool, Failure> {
    let (namespace, name) = service.split_once('/').ok_or("the Service has no namespace")?;
    let client = cluster::client(&config.kubeconfig).await?;
    let services = Api::<Raw<core::Service>>::namespaced(client.clone(), namespace);
    let slices = Api::<Raw<EndpointSlice>>::namespaced(client, namespace);
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let by_label = ListParams::default().labels(&format!("kubernetes.io/service-name={name}"));
    let (services, slices) = tokio::try_join!(services.list(&by_name), slices.list(&by_label))?;
    let slices: Vec<_> = slices.into_iter().map(Raw::into_value).collect();
    Ok(services
        .into_iter()
        .filter_map(|it| Service::of(&it.into_value()))
        .any(|it| it.answers_all_clients(&slices)))
}
