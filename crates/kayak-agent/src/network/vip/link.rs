//! Adds the virtual address to the node's link, and removes it.

use std::io;
use std::net::IpAddr;

use kayak_core::base::chain::chain;
use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice::name_to_index, socket_with};
use tokio::task::JoinSet;

use super::announce;
use crate::network::address::{AddressError, is_here};
use crate::network::pod_network::link::{self, LinkError as UnknownLink};
use crate::system::link_address::{self, LinkAddress, SCOPE_GLOBAL};

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Unknown(#[from] UnknownLink),
    #[error(transparent)]
    Look(#[from] AddressError),
    #[error("failed to find the index of the link `{link}`")]
    Index {
        link: String,
        #[source]
        source: io::Error,
    },
    #[error("failed to add {address} to the link `{link}`")]
    Add {
        address: IpAddr,
        link: String,
        #[source]
        source: io::Error,
    },
    #[error("failed to remove {address} from the link `{link}`")]
    Remove {
        address: IpAddr,
        link: String,
        #[source]
        source: io::Error,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VirtualAddress {
    pub(crate) address: IpAddr,
    /// The address's label on the link, by which `kayak` finds it when it cleans up a machine.
    pub(crate) label: String,
    /// The address is added to the link of the node's own address, unless an interface is configured.
    pub(crate) node_address: IpAddr,
    pub(crate) interface: Option<String>,
}

impl VirtualAddress {
    /// Adds the address until the result is dropped.
    pub(crate) fn add(&self) -> Result<Held, LinkError> {
        let (address, link) = (self.address, self.link()?);
        let link_address = LinkAddress { label: Some(&self.label), ..on_link(address, &link)? };
        link_address::add(&link_address).map_err(|source| LinkError::Add {
            address,
            link: link.clone(),
            source,
        })?;
        let mut announcing = JoinSet::new();
        announcing.spawn(announce::run(address, link.clone(), link_address.link));
        Ok(Held { address, link, announcing })
    }

    /// Removes the address if a killed agent left it.
    pub(crate) fn remove_stale(&self) -> Result<(), LinkError> {
        if !is_here(self.address)? {
            return Ok(());
        }
        remove(self.address, &self.link()?)
    }

    fn link(&self) -> Result<String, LinkError> {
        match &self.interface {
            Some(name) => Ok(name.clone()),
            None => Ok(link::of(self.node_address)?),
        }
    }
}

/// The address, while it is on the link.
#[derive(Debug)]
pub(crate) struct Held {
    address: IpAddr,
    link: String,
    announcing: JoinSet<()>,
}

impl Drop for Held {
    /// Also when the task is aborted.
    fn drop(&mut self) {
        self.announcing.abort_all();
        if let Err(error) = remove(self.address, &self.link) {
            tracing::warn!("{}", chain(&error));
        }
    }
}

fn remove(address: IpAddr, link: &str) -> Result<(), LinkError> {
    let deleted = link_address::delete(&on_link(address, link)?);
    deleted.map_err(|source| LinkError::Remove { address, link: link.to_owned(), source })
}

fn on_link(address: IpAddr, link: &str) -> Result<LinkAddress<'static>, LinkError> {
    let index = || {
        // Any socket will do.
        let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        Ok(name_to_index(&socket, link)?)
    };
    let index = index().map_err(|source| LinkError::Index { link: link.to_owned(), source })?;
    Ok(LinkAddress { address, link: index, scope: SCOPE_GLOBAL, label: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ip, runs_in_network_namespace};

    #[tokio::test]
    async fn address_is_on_the_link_while_it_is_held() {
        if !runs_in_network_namespace("network::vip::link::tests::address_is_on_the_link_while_it_is_held") {
            return;
        }
        ip("link add name vip0 type bridge");
        ip("address add 10.253.43.2/24 dev vip0");
        ip("link set dev vip0 up");
        ip("-6 address add fd00:43::2/64 dev vip0 nodad");
        let four = [[10, 253, 43, 250], [10, 253, 43, 2]].map(IpAddr::from);
        let six = ["fd00:43::250", "fd00:43::2"].map(|text| text.parse().unwrap());
        let named = Some("vip0".to_owned());
        for ([address, node_address], interface) in
            [(four, named.clone()), (four, None), (six, named), (six, None)]
        {
            let label = "kayakvip-123456".into();
            let vip = VirtualAddress { address, label, node_address, interface };
            let held = vip.add().unwrap();
            assert!(is_here(address).unwrap());
            // As if the agent was killed.
            std::mem::forget(held);
            let held = vip.add().unwrap();
            drop(held);
            assert!(!is_here(address).unwrap());
            std::mem::forget(vip.add().unwrap());
            vip.remove_stale().unwrap();
            vip.remove_stale().unwrap();
            assert!(!is_here(address).unwrap() && is_here(node_address).unwrap());
            // The driver removes it from a machine in this way.
            std::mem::forget(vip.add().unwrap());
            ip(if address.is_ipv4() {
                "address flush label kayakvip-123456"
            } else {
                "address flush to fd00:43::250/128"
            });
            assert!(!is_here(address).unwrap() && is_here(node_address).unwrap());
        }
        let [address, node_address] = four;
        let interface = Some("tun9".to_owned());
        let vip = VirtualAddress { address, label: String::new(), node_address, interface };
        assert_eq!(vip.add().unwrap_err().to_string(), "failed to find the index of the link `tun9`");
    }
}
