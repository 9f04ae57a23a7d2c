//! Relays DNS queries of nodes and pods to name servers that only the machine reaches, such as Pi-hole at 127.0.0.1.
//!
//! Such servers usually occupy port 53 of all addresses. So the relay has another port, to which the cluster's table
//! translates the queries.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use kayak_core::base::dns;
use kayak_core::base::ports::DNS_RELAY_PORT;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::driver::local::{LocalError, paths};
use crate::driver::{ClusterNetwork, ClusterSpec};

/// Queries and connections at a time, for each protocol. Each needs descriptors, of which a process has 1,024.
const CONCURRENCY: usize = 256;
/// After this time the next name server is asked too.
const FALLBACK: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Larger responses go by TCP.
const DATAGRAM: usize = 4096;

/// Returns where the relay listens, if the cluster has one.
pub(in crate::driver::local::network) fn listener(cluster: &ClusterSpec) -> Option<SocketAddr> {
    let address = match &cluster.network {
        ClusterNetwork::Bridge { gateway, .. } => *gateway,
        ClusterNetwork::Host(network) => cluster.api_address.unwrap_or(network.address),
    };
    cluster.dns_relay.as_ref().map(|_| (address, DNS_RELAY_PORT).into())
}

/// Returns chains for the cluster's table. Only translated queries reach the relay, and only the cluster's are translated.
pub(in crate::driver::local::network) fn chains(cluster: &ClusterSpec) -> String {
    let Some(listener) = listener(cluster) else { return String::new() };
    let (family, address) =
        (if listener.is_ipv4() { "ip" } else { "ip6" }, dns::relay_address(listener.is_ipv4()));
    let translation =
        format!("{family} daddr {address} meta l4proto {{ 6, 17 }} th dport 53 dnat {family} to {listener}");
    let chain = |hook: &str, from: &str| {
        format!(
            "  chain dns_{hook} {{\n    type nat hook {hook} priority -110; policy accept;\n    {from}{translation}\n  }}\n"
        )
    };
    let translations = match &cluster.network {
        ClusterNetwork::Bridge { .. } => {
            chain("prerouting", &format!("iifname \"{}\" ", paths::bridge(&cluster.name)))
        }
        ClusterNetwork::Host(_) => {
            let pods = cluster.pod_ranges.iter().find(|range| range.addr().is_ipv4() == listener.is_ipv4());
            let pods = pods.map(|pods| chain("prerouting", &format!("{family} saddr {pods} ")));
            pods.unwrap_or_default() + &chain("output", "")
        }
    };
    let queries =
        format!("{family} daddr {} meta l4proto {{ 6, 17 }} th dport {DNS_RELAY_PORT}", listener.ip());
    format!(
        "{translations}  chain dns_input {{
    type filter hook input priority filter - 1; policy accept;
    {queries} ct status dnat accept
    {queries} drop
  }}
"
    )
}

pub(super) struct Relay {
    datagrams: UdpSocket,
    connections: TcpListener,
    /// Empty for the machine's own name servers.
    configured: Vec<IpAddr>,
}

impl Relay {
    pub(super) fn bind(cluster: &ClusterSpec) -> Result<Option<Self>, LocalError> {
        let (Some(address), Some(configured)) = (listener(cluster), cluster.dns_relay.clone()) else {
            return Ok(None);
        };
        let bind = || {
            let connections = socket(address, SocketType::STREAM)?;
            rustix::net::listen(&connections, 128)?;
            Ok(Some(Self {
                datagrams: UdpSocket::from_std(socket(address, SocketType::DGRAM)?.into())?,
                connections: TcpListener::from_std(connections.into())?,
                configured,
            }))
        };
        bind().map_err(|source| LocalError::Relay { address, source })
    }

    pub(super) async fn run(self) {
        let relay = Arc::new(self);
        tokio::join!(Arc::clone(&relay).relay_datagrams(), relay.relay_connections());
    }

    /// Reads the machine's file for each query: it changes with the machine's network.
    fn servers(&self) -> Vec<SocketAddr> {
        let mut servers = self.configured.clone();
        if servers.is_empty() {
            servers = dns::nameservers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
        }
        // The default of resolv.conf(5).
        if servers.is_empty() {
            servers.push(Ipv4Addr::LOCALHOST.into());
        }
        servers.into_iter().map(|server| (server, 53).into()).collect()
    }

    /// A client that gets no response asks again, so failures only end the query.
    async fn relay_datagrams(self: Arc<Self>) {
        let (places, mut buffer) = (Arc::new(Semaphore::new(CONCURRENCY)), vec![0; DATAGRAM]);
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            let Ok((length, client)) = self.datagrams.recv_from(&mut buffer).await else { continue };
            let (relay, query) = (Arc::clone(&self), buffer[..length].to_vec());
            tokio::spawn(timeout(QUERY_TIMEOUT, async move {
                let _place = place;
                let response = first_success(relay.servers(), |server| ask(server, &query)).await?;
                relay.datagrams.send_to(&response, client).await
            }));
        }
    }

    async fn relay_connections(self: Arc<Self>) {
        let places = Arc::new(Semaphore::new(CONCURRENCY));
        while let Ok(place) = Arc::clone(&places).acquire_owned().await {
            let Ok((mut client, _)) = self.connections.accept().await else {
                // There may be no free descriptor.
                sleep(FALLBACK).await;
                continue;
            };
            let servers = self.servers();
            tokio::spawn(timeout(CONNECTION_TIMEOUT, async move {
                let _place = place;
                let mut server = first_success(servers, TcpStream::connect).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            }));
        }
    }
}

/// The address may not exist yet: on the host network, the node's agent adds it.
fn socket(address: SocketAddr, kind: SocketType) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    sockopt::set_ip_freebind(&socket, true)?;
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

/// Tries the servers in their order. The next one is tried at once after a failure, and beside a slow one.
async fn first_success<T, F: Future<Output = io::Result<T>>>(
    servers: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    use futures::StreamExt as _;
    let (mut waiting, mut attempts) = (servers.into_iter(), futures::stream::FuturesUnordered::new());
    loop {
        attempts.extend(waiting.next().map(&attempt));
        match timeout(FALLBACK, attempts.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(None) => return Err(io::Error::other("no name server answers")),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

async fn ask(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = vec![0; DATAGRAM];
    let length = socket.recv(&mut response).await?;
    response.truncate(length);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn next_server_is_asked_after_a_failure_and_beside_a_slow_one() {
        // The port is the time until the answer, in milliseconds. Port 1 refuses.
        let answer = async |ports: &[u16]| {
            let servers = ports.iter().map(|port| (Ipv4Addr::LOCALHOST, *port).into()).collect();
            let attempt = async |server: SocketAddr| {
                sleep(Duration::from_millis(server.port().into())).await;
                if server.port() == 1 { Err(io::Error::other("refused")) } else { Ok(server.port()) }
            };
            first_success(servers, attempt).await.ok()
        };
        assert_eq!(answer(&[900, 10]).await, Some(900));
        assert_eq!(answer(&[1, 20, 10]).await, Some(20));
        assert_eq!(answer(&[3000, 10]).await, Some(10));
        assert_eq!(answer(&[3000, 1]).await, Some(3000));
        assert_eq!(answer(&[1, 1]).await, None);
    }
}
