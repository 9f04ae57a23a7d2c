//! Finds out whether a cluster is alive on machines that joined, although its first machine has lost its disk.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use kayak_core::base::ports::{API_PORT, ETCD_PEER_PORT};
use kayak_core::cluster::{Cluster, Node};
use rustix::net::sockopt::{Timeout, set_socket_timeout};

use crate::driver::NodeId;
use crate::driver::local::Paths;
use crate::host::dirs::{Dirs, RUN};

/// etcd calls a missing member every 100 ms, with or without a majority.
const WAIT: Duration = Duration::from_secs(1);

/// Returns the address of a controller that waits for this machine's etcd member, or that has the virtual address.
///
/// Only looks before the first node of a cluster that machines may join is created.
pub(super) fn look(cluster: &Cluster, dirs: &Dirs) -> io::Result<Option<IpAddr>> {
    let paths = Paths { state: dirs.state.clone(), run: RUN.into(), cache: dirs.cache.clone() };
    let is_new = |node: &&Node| !paths.node_record(&NodeId::new(cluster.name(), &node.name)).exists();
    let node = cluster.first_controller().filter(is_new);
    match node.filter(|_| cluster.config.join) {
        Some(node) => find(node.at(ETCD_PEER_PORT), cluster.config.api.vip.map(|vip| (vip, API_PORT).into())),
        None => Ok(None),
    }
}

fn find(member: SocketAddr, api: Option<SocketAddr>) -> io::Result<Option<IpAddr>> {
    let listener = TcpListener::bind(member)?;
    set_socket_timeout(&listener, Timeout::Recv, Some(WAIT))?;
    match listener.accept() {
        Ok((_, caller)) => Ok(Some(caller.ip())),
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Ok(api.filter(|api| TcpStream::connect_timeout(api, WAIT).is_ok()).map(|api| api.ip()))
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_at_the_virtual_address_is_found() {
        let (member, api) = ("127.0.0.1:0".parse().unwrap(), TcpListener::bind("127.0.0.2:0").unwrap());
        let address = api.local_addr().unwrap();
        assert_eq!(find(member, Some(address)).unwrap(), Some(address.ip()));
        drop(api);
        assert_eq!(find(member, Some(address)).unwrap(), None);
    }
}
