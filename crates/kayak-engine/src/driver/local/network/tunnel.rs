//! Joins the bridges of a cluster's machines into one network, with VXLAN.

use std::fmt::Write as _;
use std::net::IpAddr;

use super::super::{LocalError, command, paths};
use super::{Tools, is_link};
use crate::driver::Tunnel;
use crate::driver::local::preflight::interfaces;

/// The MTU of nodes. Packets of the tunnel then fit into WireGuard's 1420 bytes, and pods keep the 1280 that IPv6 needs.
/// On narrower links the kernel fragments them.
pub(super) const MTU: u32 = 1350;

/// The source ports of the tunnel's packets. Only root on a peer can send from them, and Linux's NAT keeps them below 1024.
const FIRST_PORT: u16 = 600;
const LAST_PORT: u16 = 1023;

/// Clusters on the same machines share the port, and differ in this number of 24 bits.
fn network_id(cluster: &str) -> u32 {
    paths::metric(cluster) & 0x00ff_ffff
}

impl Tools {
    pub(super) async fn connect_tunnel(&self, cluster: &str, tunnel: &Tunnel) -> Result<(), LocalError> {
        let (link, bridge) = (paths::tunnel(cluster), paths::bridge(cluster));
        let Some(address) = tunnel.address.filter(|_| !tunnel.peers.is_empty()) else { return Ok(()) };
        if !is_link(&link)? {
            let own = interfaces().map_err(LocalError::Addresses)?;
            // Behind NAT, as in Docker, the machine does not have the address that others know it by.
            let local = match address {
                _ if own.iter().flat_map(|it| &it.addresses).any(|it| it.net.addr() == address) => {
                    address.to_string()
                }
                IpAddr::V4(_) => "0.0.0.0".into(),
                IpAddr::V6(_) => "::".into(),
            };
            let (id, port) = (network_id(cluster), tunnel.port);
            self.ip(&format!(
                "link add name {link} mtu {MTU} type vxlan id {id} local {local} dstport {port} srcport {FIRST_PORT} {LAST_PORT}\n"
            ))
            .await?;
        }
        // Broadcasts go to all peers. The kernel learns where the other addresses are.
        let flood = |peer| format!("fdb append 00:00:00:00:00:00 dev {link} dst {peer}\n");
        let batch: String = tunnel.peers.iter().map(flood).collect();
        command::run(command::in_root(&self.root, "bridge").args(["-batch", "-"]), &batch).await?;
        Ok(self.ip(&format!("link set dev {link} master {bridge} up\n")).await?)
    }
}

/// Returns chains for the cluster's table. VXLAN has no authentication, so they admit the peers only.
pub(super) fn chains(cluster: &str, tunnel: &Tunnel) -> String {
    let (bridge, port, id) = (paths::bridge(cluster), tunnel.port, network_id(cluster));
    // The kernel listens at every address. The identifier follows 8 bytes of UDP and 4 of VXLAN.
    let packets = format!("udp dport {port} @th,96,24 {id}");
    let mut accepted = String::new();
    for peer in &tunnel.peers {
        let family = if peer.is_ipv4() { "ip" } else { "ip6" };
        // Only on the interface that leads to the peer.
        let _ = writeln!(
            accepted,
            "    {packets} udp sport <= {LAST_PORT} {family} saddr {peer} fib saddr . iif oif exists accept"
        );
    }
    format!(
        "  chain tunnel_input {{
    type filter hook input priority filter - 1; policy accept;
    iifname \"{bridge}\" tcp dport {port} reject with tcp reset comment \"the check of the tunnel expects this\"
{accepted}    {packets} drop
  }}
  chain tunnel_forward {{
    type filter hook forward priority filter - 1; policy accept;
    {packets} drop comment \"pods and containers would get this machine's address\"
  }}
{}",
        if tunnel.peers.is_empty() { String::new() } else { published(&bridge) }
    )
}

/// A node on another machine would send its replies through that machine.
fn published(bridge: &str) -> String {
    format!(
        "  chain tunnel_postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    oifname \"{bridge}\" ct status dnat masquerade
  }}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_peers_reach_the_tunnel() {
        let peers = vec![[192, 0, 2, 11].into(), [192, 0, 2, 12].into()];
        insta::assert_snapshot!(chains(
            "home",
            &Tunnel { port: 8473, address: Some([192, 0, 2, 10].into()), peers }
        ));
    }
}
