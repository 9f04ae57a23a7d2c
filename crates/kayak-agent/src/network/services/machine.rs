//! The network of the machine, for `network.publish`. A controller enters its namespace.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;

use kayak_core::base::paths::MACHINE_NETWORK;
use kayak_core::node::services::{Host, Service};
use kayak_core::node::sockets::listeners;
use kayak_core::object::list;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use tokio::sync::oneshot;

use super::Failure;
use crate::network::conntrack;
use crate::system::command;

/// Returns the permanent addresses of the interfaces, and which ports of the Services are free there.
pub(super) async fn look(interfaces: &[String], services: &[Service]) -> Result<Host, Failure> {
    let listening = || listeners(|path| fs_err::read_to_string(path.replace("/proc/", "/proc/thread-self/")));
    Ok(Host::new(addresses(interfaces).await?, &enter(listening).await?, services))
}

pub(crate) async fn addresses(interfaces: &[String]) -> Result<Vec<IpAddr>, Failure> {
    let links: Value = serde_json::from_str(&run(&["ip", "-json", "address", "show"], "").await?)?;
    let named = list(&links).filter(|link| interfaces.iter().any(|name| link["ifname"] == *name));
    let is_permanent =
        |it: &&Value| it["scope"] == "global" && it["temporary"] != true && it["deprecated"] != true;
    let addresses = named.flat_map(|link| list(&link["addr_info"])).filter(is_permanent);
    Ok(addresses.filter_map(|it| it["local"].as_str()?.parse().ok()).collect())
}

/// Runs `work` in the machine's network. Sockets that it creates stay there.
pub(crate) async fn enter<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    let entered = || {
        move_into_link_name_space(
            fs_err::File::open(MACHINE_NETWORK)?.as_fd(),
            Some(LinkNameSpaceType::Network),
        )?;
        work()
    };
    // Not a thread of the runtime, which would stay in the namespace.
    std::thread::Builder::new().spawn(|| sender.send(entered()))?;
    result.await.map_err(io::Error::other)?
}

/// Replaces the rules. `udp` are the published UDP ports, with their targets.
pub(super) async fn apply(rules: &str, udp: Vec<(SocketAddr, SocketAddr)>) -> io::Result<()> {
    run(&["nft", "--file", "-"], rules).await?;
    if udp.is_empty() {
        return Ok(());
    }
    enter(move || conntrack::remove_stale(&udp)).await
}

async fn run(command: &[&str], input: &str) -> io::Result<String> {
    command::run("nsenter", &[&[format!("--net={MACHINE_NETWORK}").as_str()], command].concat(), input).await
}
