//! The machine's own firewall: what it does with a cluster's packets, and the rules that let them pass.
//!
//! A packet must pass the chains of all tables, so kayak's own table cannot accept what Docker, ufw or firewalld drop.
//! docs/firewall.md describes what users see.

mod accept;
mod evaluate;
pub mod iptables;
mod packet;
mod ports;
mod ruleset;

pub use accept::{Accept, Frontend, remedy};
pub use evaluate::{Blocked, Element, Sets, blocked};
pub use packet::{Link, Packet, State};
pub use ports::{CONTROLLER_PORTS, Exposure, Port};
pub use ruleset::{Backend, Chain, Comparison, Expression, Family, Field, Hook, Match, Rule, Table, Verdict};

/// Traffic from other machines that a chain of the firewall blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    /// The rule that opens the port.
    pub accept: Accept,
    pub blocked: Blocked,
}

/// Names the firewall and the ports: "ufw blocks 6443/tcp, 8472/udp".
pub fn describe(closed: &[Closed]) -> String {
    let firewalls = distinct(closed.iter().map(|it| it.blocked.firewall()));
    let ports = distinct(closed.iter().filter_map(|it| Some(it.accept.port?.to_string())));
    format!("{} blocks {}", firewalls.join(" and "), ports.join(", "))
}

fn distinct(texts: impl Iterator<Item = String>) -> Vec<String> {
    texts.fold(Vec::new(), |mut all, text| {
        if !all.contains(&text) {
            all.push(text);
        }
        all
    })
}
