//! Watches whether the node has its addresses. Those of a VPN exist only while its tunnel is up.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};

use kayak_system::netlink::Events;

use crate::status::StatusStore;

/// `RTMGRP_IPV4_IFADDR` and `RTMGRP_IPV6_IFADDR` of `linux/rtnetlink.h`.
const ADDRESSES: u32 = 0x10 | 0x100;
const SUBJECT: &str = "address";

#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("failed to receive the kernel's events about addresses")]
    Events(#[source] io::Error),
    #[error("failed to check whether {address} is an address of this machine")]
    Check {
        address: IpAddr,
        #[source]
        source: io::Error,
    },
}

/// Reports a trouble while an address is missing. `link` is the interface that should have it.
pub(crate) async fn follow(
    addresses: &[IpAddr],
    link: Option<&str>,
    status_store: &StatusStore,
) -> Result<std::convert::Infallible, AddressError> {
    let link = link.map(|link| format!(" (interface `{link}`)")).unwrap_or_default();
    let changes = Changes::listen()?;
    let mut when = "yet";
    loop {
        if let Some(address) = missing(addresses)? {
            status_store.trouble(SUBJECT, &format!("No link has the address {address} {when}{link}."));
        } else {
            status_store.resolved(SUBJECT);
            when = "any more";
        }
        changes.next().await?;
    }
}

/// Waits until links have all the addresses.
pub(crate) async fn wait_for(addresses: &[IpAddr]) -> Result<(), AddressError> {
    let changes = Changes::listen()?;
    while missing(addresses)?.is_some() {
        changes.next().await?;
    }
    Ok(())
}

/// Returns the first missing address.
fn missing(addresses: &[IpAddr]) -> Result<Option<IpAddr>, AddressError> {
    for &address in addresses {
        if !is_here(address)? {
            return Ok(Some(address));
        }
    }
    Ok(None)
}

/// Binds a socket to the address, which fails for addresses that the machine does not have.
pub(crate) fn is_here(address: IpAddr) -> Result<bool, AddressError> {
    match UdpSocket::bind((address, 0)) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => Ok(false),
        Err(source) => Err(AddressError::Check { address, source }),
    }
}

/// The kernel's events about addresses. Their content is not read, so check the addresses after each.
pub(crate) struct Changes(Events);

impl Changes {
    pub(crate) fn listen() -> Result<Self, AddressError> {
        Events::subscribe(None, ADDRESSES).map(Self).map_err(AddressError::Events)
    }

    pub(crate) async fn next(&self) -> Result<(), AddressError> {
        self.0.next().await.and_then(|()| self.0.discard()).map_err(AddressError::Events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn missing_address_is_reported_with_its_interface() {
        let here = IpAddr::from([127, 0, 0, 1]);
        wait_for(&[here]).await.unwrap();
        let status_store = StatusStore::new();
        // Reserved for documentation.
        let missing = IpAddr::from([192, 0, 2, 1]);
        let following = status_store.clone();
        let follow = tokio::spawn(async move { follow(&[here, missing], Some("tun0"), &following).await });
        let status = status_store.wait(|status| !status.troubles.is_empty()).await;
        assert_eq!(status.troubles, ["No link has the address 192.0.2.1 yet (interface `tun0`)."]);
        follow.abort();
    }
}
