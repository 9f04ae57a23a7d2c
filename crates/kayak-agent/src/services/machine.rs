//! The network of the machine, for `network.publish`. kayak has no process there, so a controller enters its namespace.

use std::io;
use std::os::fd::AsFd as _;

use kayak_core::object::list;
use kayak_core::paths::MACHINE_NETWORK;
use kayak_core::services::{Host, Service};
use kayak_core::sockets::{Listener, listeners};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use tokio::sync::oneshot;

use super::Failure;
use crate::command;

/// Returns the permanent addresses of the interfaces, and which ports of the Services are free there.
pub(super) async fn look(interfaces: &[String], services: &[Service]) -> Result<Host, Failure> {
    let links: Value = serde_json::from_str(&run(&["ip", "-json", "address", "show"], "").await?)?;
    let named = list(&links).filter(|link| interfaces.iter().any(|name| link["ifname"] == *name));
    let is_permanent =
        |it: &&Value| it["scope"] == "global" && it["temporary"] != true && it["deprecated"] != true;
    let addresses = named.flat_map(|link| list(&link["addr_info"])).filter(is_permanent);
    let addresses = addresses.filter_map(|it| it["local"].as_str()?.parse().ok()).collect();
    let (sender, listeners) = oneshot::channel();
    // Not a thread of the runtime, which would stay in the namespace.
    std::thread::Builder::new().spawn(|| sender.send(enter_and_list()))?;
    Ok(Host::new(addresses, &listeners.await??, services))
}

fn enter_and_list() -> io::Result<Vec<Listener>> {
    move_into_link_name_space(
        fs_err::File::open(MACHINE_NETWORK)?.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?;
    listeners(|path| fs_err::read_to_string(path.replace("/proc/", "/proc/thread-self/")))
}

pub(super) async fn apply(rules: &str) -> io::Result<()> {
    run(&["nft", "--file", "-"], rules).await.map(drop)
}

async fn run(command: &[&str], input: &str) -> io::Result<String> {
    command::run("nsenter", &[&[format!("--net={MACHINE_NETWORK}").as_str()], command].concat(), input).await
}
