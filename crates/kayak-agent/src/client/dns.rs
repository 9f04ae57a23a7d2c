//! Asks name servers as the node and its pods do.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::select_ok;
use kayak_core::base::dns::{self, PodDns};
use kayak_core::base::paths::KUBELET_CONFIG;
use kayak_system::pace::timeout;
use tokio::net::UdpSocket;
use tokio::time::interval;

/// UDP loses messages, and kube-proxy needs a moment for new pods.
const ATTEMPTS: u16 = 3;
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub(crate) enum DnsError {
    #[error("the kubelet's configuration cannot be read")]
    Read(#[from] io::Error),
    #[error("`{KUBELET_CONFIG}` has no DNS settings: {0}")]
    Settings(String),
    #[error("`{server}` does not resolve `{name}`: {reason}")]
    Resolve { server: IpAddr, name: String, reason: String },
}

/// Checks a response, given the id of its query.
type Check = fn(&[u8], u16) -> Result<(), String>;

/// Returns the address and the domain of the cluster's DNS.
fn cluster_dns() -> Result<(IpAddr, String), DnsError> {
    let config = fs_err::read_to_string(KUBELET_CONFIG)?;
    let PodDns { servers, domain } = PodDns::parse(&config).map_err(DnsError::Settings)?;
    Ok((*servers.first().ok_or_else(|| DnsError::Settings("`clusterDNS` is empty".into()))?, domain))
}

pub(crate) async fn resolve_api() -> Result<(), DnsError> {
    let (server, domain) = cluster_dns()?;
    let name = format!("kubernetes.default.svc.{domain}");
    let answer = resolve(SocketAddr::new(server, 53), &name, dns::check_response).await;
    answer.map_err(|reason| DnsError::Resolve { server, name, reason })
}

/// Succeeds if one of the servers answers, or if there is none.
pub(crate) async fn probe_nameservers(servers: &[IpAddr]) -> Result<(), String> {
    if servers.is_empty() {
        return Ok(());
    }
    select_ok(servers.iter().map(|&server| Box::pin(probe(server)))).await.map(drop)
}

/// Asks the cluster's DNS for a name that it forwards.
pub(crate) async fn probe_forwarding() -> Result<(), String> {
    probe(cluster_dns().map_err(|error| error.to_string())?.0).await
}

async fn probe(server: IpAddr) -> Result<(), String> {
    resolve(SocketAddr::new(server, 53), dns::PROBE_NAME, dns::check_processed).await
}

/// Returns the last attempt's error.
async fn resolve(server: SocketAddr, name: &str, check: Check) -> Result<(), String> {
    let mut interval = interval(INTERVAL);
    let mut answer = Ok(());
    for id in 1..=ATTEMPTS {
        interval.tick().await;
        let attempt = timeout(INTERVAL, ask(server, name, id, check)).await;
        answer = attempt.unwrap_or_else(|_| Err("there is no answer".into()));
        if answer.is_ok() {
            break;
        }
    }
    answer
}

/// Uses a new socket, since connection tracking remembers where an earlier query went.
async fn ask(server: SocketAddr, name: &str, id: u16, check: Check) -> Result<(), String> {
    let mut response = [0; 512];
    let exchange = async {
        let any: IpAddr =
            if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(server).await?;
        socket.send(&dns::query(name, server.ip(), id)).await?;
        socket.recv(&mut response).await
    };
    let length = exchange.await.map_err(|error: io::Error| error.to_string())?;
    check(&response[..length], id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lost_queries_are_repeated_and_errors_are_named() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        let serve = async |answers: &[Option<u8>]| {
            for answer in answers {
                let mut message = [0; 512];
                let (length, client) = server.recv_from(&mut message).await.unwrap();
                if let Some(code) = answer {
                    message[2..4].copy_from_slice(&[0x81, *code]);
                    message[7] = 1;
                    server.send_to(&message[..length], client).await.unwrap();
                }
            }
        };
        let (answer, ()) =
            tokio::join!(resolve(address, "a.b", dns::check_response), serve(&[None, Some(0)]));
        assert_eq!(answer, Ok(()));
        let (answer, ()) = tokio::join!(resolve(address, "a.b", dns::check_response), serve(&[Some(3); 3]));
        assert_eq!(answer, Err("NXDOMAIN".into()));
        drop(server);
        assert!(resolve(address, "a.b", dns::check_response).await.unwrap_err().contains("refused"));
    }
}
