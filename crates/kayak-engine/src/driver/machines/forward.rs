//! Reaches the controllers of `machines` from anywhere: ports on this machine's loopback address lead to them through the
//! connections. TLS stays end to end, so other users of this machine still need credentials.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use kayak_core::base::chain::chain;
use kayak_core::base::ports::API_PORT;
use kayak_core::cluster::{Node, Role};
use kayak_core::config::Config;
use kayak_system::runtime::RUNTIME;
use tokio::net::{TcpListener, TcpStream};

use super::Machines;
use super::connection::{Connection, Stream};
use super::protocol::{self, Request};
use crate::api;
use crate::driver::{Cause, NodeId};

#[derive(Clone)]
struct Target {
    connection: Arc<Connection>,
    node: NodeId,
    address: SocketAddr,
}

impl Machines {
    /// Makes the clients of [`api`] reach the API servers. An unreachable controller is replaced by another one.
    pub(super) fn forward_api(&self, config: &Config) -> Result<(), Cause> {
        let nodes: Vec<_> =
            self.configured().flat_map(|(_, it)| it.resolved_nodes(&config.network)).collect();
        let controllers: Vec<_> = nodes.iter().filter(|node| node.role == Role::Controller).collect();
        for (at, node) in controllers.iter().enumerate() {
            let mut preferred = controllers.clone();
            preferred.rotate_left(at);
            let local = self.forward(&preferred, API_PORT, 0)?;
            api::redirect(&format!("https://{}", node.at(API_PORT)), local);
            if let Some(url) = config.api.shared_url().filter(|_| at == 0) {
                api::redirect(&url, local);
            }
        }
        Ok(())
    }

    /// Forwards a loopback port to a port of the first of these nodes that answers, until this process ends. `local_port` 0
    /// chooses a free one. Returns the address.
    pub fn forward(&self, nodes: &[&Node], port: u16, local_port: u16) -> Result<SocketAddr, Cause> {
        let target = |node: &&Node| {
            let connection = Arc::clone(&self.machine_of(&node.name).ok()?.connection);
            Some(Target { connection, node: NodeId::new(&self.cluster, &node.name), address: node.at(port) })
        };
        let targets: Vec<_> = nodes.iter().filter_map(target).collect();
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, local_port))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        RUNTIME.spawn(async move {
            let Err(error) = accept(listener, targets).await;
            tracing::warn!("{address} no longer leads to the cluster: {error}");
        });
        Ok(address)
    }
}

async fn accept(
    listener: std::net::TcpListener,
    targets: Vec<Target>,
) -> io::Result<std::convert::Infallible> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (client, targets) = (listener.accept().await?.0, targets.clone());
        tokio::spawn(async move {
            relay(client, targets).await.unwrap_or_else(|error| tracing::debug!("{}", chain(&*error)));
        });
    }
}

async fn relay(mut client: TcpStream, mut targets: Vec<Target>) -> Result<(), Cause> {
    // A login on a machine that is off takes seconds to fail.
    targets.sort_by_key(|target| !target.connection.is_open());
    for target in targets {
        match connect(target).await {
            Ok(mut stream) => {
                client.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut stream).await?;
                break;
            }
            Err(error) => tracing::debug!("{}", chain(&*error)),
        }
    }
    Ok(())
}

async fn connect(Target { connection, node, address }: Target) -> Result<Stream, Cause> {
    let mut stream = connection.call(&Request::Connect(node, address)).await?;
    protocol::reply::<()>(connection.read(&mut stream).await?)?;
    Ok(stream)
}
