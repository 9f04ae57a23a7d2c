//! Asks other nodes whether their rules have a new pod. The question is a ping to one of their pods with the new pod's token
//! ([`PROBE_MARK`]). It takes the way of the pod's own packets, and needs no port in any firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use kayak_core::policy::{PROBE_MARK, Progress, Unconfirmed};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto};
use rustix::net::{recvfrom, sendto, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// Longer than the pods of a removed node stay in the API.
const COMPLAIN_AFTER: Duration = Duration::from_mins(2);

/// The address of a pod on another node, and a token.
pub(super) type Ping = (IpAddr, u32);

#[derive(Clone, Default)]
pub(super) struct Confirmations {
    /// The pods that some node has not confirmed, by link, with the nodes that have.
    pending: BTreeMap<String, (Progress, BTreeSet<String>)>,
    /// The addresses of isolated pods, by node.
    nodes: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The nodes that pods do not wait for, with the time of their first failure.
    silent: BTreeMap<String, Instant>,
    round: usize,
}

impl Confirmations {
    /// `progress` has the links of all pods, and `new` those of the pods that start.
    pub(super) fn update(
        &mut self,
        progress: &BTreeMap<String, Progress>,
        new: &[String],
        nodes: impl FnOnce() -> BTreeMap<String, BTreeSet<IpAddr>>,
    ) {
        for link in new {
            self.pending.entry(link.clone()).or_insert((Progress::Unknown, BTreeSet::new()));
        }
        self.nodes = if self.pending.is_empty() { BTreeMap::new() } else { nodes() };
        self.pending.retain(|link, (known, confirmed)| {
            let Some(&now) = progress.get(link) else { return false };
            if std::mem::replace(known, now) != now {
                confirmed.clear();
            }
            // A node whose first isolated pod is not in the objects yet sees this pod before that one starts.
            !matches!(now, Progress::Published(_)) || self.nodes.keys().any(|node| !confirmed.contains(node))
        });
        let unconfirmed = self.unconfirmed();
        self.silent.retain(|node, _| unconfirmed.contains_key(node));
    }

    pub(super) fn unconfirmed(&self) -> Unconfirmed {
        let links = |node: &String| {
            let pending = self.pending.iter().filter(|(_, (_, confirmed))| !confirmed.contains(node));
            let links: BTreeSet<_> = pending.map(|(link, _)| link.clone()).collect();
            (!links.is_empty()).then(|| (node.clone(), links))
        };
        self.nodes.keys().filter_map(links).collect()
    }

    /// Whether a pod should wait.
    pub(super) fn is_expected(&self, link: &str) -> bool {
        self.pending.get(link).is_some_and(|(progress, confirmed)| {
            !matches!(progress, Progress::Published(_))
                || self.nodes.keys().any(|node| !confirmed.contains(node) && !self.silent.contains_key(node))
        })
    }

    /// No further pod waits for the nodes that have not confirmed this one, until they answer.
    pub(super) fn give_up(&mut self, link: &str, now: Instant) {
        let Some((Progress::Published(_), confirmed)) = self.pending.get(link) else { return };
        for node in self.nodes.keys().filter(|node| !confirmed.contains(*node)) {
            self.silent.entry(node.clone()).or_insert(now);
        }
    }

    /// Each round asks another pod of a node, since any may have ended, and asks a silent node about one pod only.
    pub(super) fn pings(&mut self) -> Vec<Ping> {
        self.round = self.round.wrapping_add(1);
        let mut pings = Vec::new();
        for (node, addresses) in &self.nodes {
            let tokens = self.pending.values().filter_map(|(progress, confirmed)| match progress {
                Progress::Published(token) if !confirmed.contains(node) => Some(*token),
                Progress::Published(_) | Progress::Known | Progress::Unknown => None,
            });
            let mut tokens: Vec<_> = tokens.collect();
            if self.silent.contains_key(node) && !tokens.is_empty() {
                tokens = vec![tokens[self.round / addresses.len().max(1) % tokens.len()]];
            }
            let target = addresses.iter().nth(self.round % addresses.len().max(1));
            pings.extend(target.into_iter().flat_map(|target| tokens.iter().map(|token| (*target, *token))));
        }
        pings
    }

    pub(super) fn confirm(&mut self, answers: &[Ping]) {
        for (address, token) in answers {
            let Some((node, _)) = self.nodes.iter().find(|(_, pods)| pods.contains(address)) else {
                continue;
            };
            for (_, confirmed) in self.pending.values_mut().filter(|it| it.0 == Progress::Published(*token)) {
                confirmed.insert(node.clone());
                self.silent.remove(node);
            }
        }
    }

    pub(super) fn complaint(&self, now: Instant) -> Option<String> {
        let (node, _) = self.silent.iter().find(|(_, since)| now - **since >= COMPLAIN_AFTER)?;
        Some(format!(
            "New pods of this node are kept from the pods that NetworkPolicies isolate on `{node}`: that node is down, cannot \
             reach the API, or pings from here to its pods are lost."
        ))
    }
}

/// A raw socket for each family that was needed.
#[derive(Default)]
pub(super) struct Pinger([Option<AsyncFd<OwnedFd>>; 2]);

/// For IPv4 and IPv6: the family, and the types of request and reply.
const KINDS: [(AddressFamily, u8, u8); 2] = [(AddressFamily::INET, 8, 0), (AddressFamily::INET6, 128, 129)];

impl Pinger {
    pub(super) fn send(&mut self, pings: &[Ping]) -> io::Result<()> {
        for (address, token) in pings {
            let (index, protocol) = if address.is_ipv4() { (0, ipproto::ICMP) } else { (1, ipproto::ICMPV6) };
            let (family, request, _) = KINDS[index];
            let socket = match &mut self.0[index] {
                Some(socket) => socket,
                empty => {
                    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?;
                    empty.insert(kayak_system::descriptor::watch(socket)?)
                }
            };
            let packet = echo_request(request, *token);
            if let Err(error) =
                sendto(socket.get_ref(), &packet, SendFlags::DONTWAIT, &SocketAddr::new(*address, 0))
            {
                // Routes to a new node come late. The node stays unconfirmed, which is reported if it lasts.
                tracing::debug!("failed to ping {address}: {error}");
            }
        }
        Ok(())
    }

    /// Waits for replies; without a pinger for ever. May be cancelled.
    pub(super) async fn answers(pinger: Option<&Self>) -> io::Result<Vec<Ping>> {
        let of = async |index: usize| {
            let Some(socket) = pinger.and_then(|pinger| pinger.0[index].as_ref()) else {
                return std::future::pending().await;
            };
            socket.async_io(Interest::READABLE, |socket| read_replies(socket, index)).await
        };
        tokio::select! {
            answers = of(0) => answers,
            answers = of(1) => answers,
        }
    }
}

/// Reads all waiting packets. Fails with `WouldBlock` if none is a reply to a probe.
fn read_replies(socket: &OwnedFd, index: usize) -> io::Result<Vec<Ping>> {
    let (mut answers, mut buffer) = (Vec::new(), [0; 128]);
    loop {
        let (length, from) = match recvfrom(socket, &mut buffer[..], RecvFlags::DONTWAIT) {
            Ok((length, _, from)) => (length, from.and_then(|from| SocketAddr::try_from(from).ok())),
            Err(rustix::io::Errno::AGAIN) if !answers.is_empty() => return Ok(answers),
            Err(error) => return Err(error.into()),
        };
        // Only sockets of IPv4 get the IP header.
        let header = if index == 0 { usize::from(buffer[0] & 0xf) * 4 } else { 0 };
        if let (Some(&[kind, _, _, _, _, _, _, _, m0, m1, m2, m3, t0, t1, t2, t3]), Some(from)) =
            (buffer.get(header..length), from)
            && kind == KINDS[index].2
            && [m0, m1, m2, m3] == PROBE_MARK
        {
            answers.push((from.ip(), u32::from_be_bytes([t0, t1, t2, t3])));
        }
    }
}

/// The kernel replaces the checksum for IPv6.
fn echo_request(kind: u8, token: u32) -> Vec<u8> {
    let mut packet = [&[kind, 0, 0, 0, 0, 0, 0, 0][..], &PROBE_MARK, &token.to_be_bytes()].concat();
    let sum = packet.chunks(2).fold(0_u16, |sum, word| {
        let (sum, carries) = sum.overflowing_add(u16::from_be_bytes([word[0], word[1]]));
        sum + u16::from(carries)
    });
    packet[2..4].copy_from_slice(&(!sum).to_be_bytes());
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 1, 2));
    const DEAD: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 2, 2));

    fn update(confirmations: &mut Confirmations, pods: &[(&str, Progress)], new: &[&str]) {
        let progress = pods.iter().map(|(link, progress)| ((*link).to_owned(), *progress)).collect();
        let new: Vec<_> = new.iter().map(|link| (*link).to_owned()).collect();
        confirmations.update(&progress, &new, || {
            [("near".into(), [NEAR].into()), ("dead".into(), [DEAD].into())].into()
        });
    }

    #[test]
    fn only_the_first_pod_waits_for_a_dead_node_and_all_are_kept_from_it() {
        let (mut confirmations, now) = (Confirmations::default(), Instant::now());
        update(&mut confirmations, &[("a", Progress::Known)], &["a"]);
        assert!(confirmations.is_expected("a") && confirmations.pings().is_empty());
        update(&mut confirmations, &[("a", Progress::Published(1))], &[]);
        assert_eq!(confirmations.pings(), [(DEAD, 1), (NEAR, 1)]);
        confirmations.confirm(&[(NEAR, 1), (DEAD, 7)]);
        assert!(confirmations.is_expected("a"));
        confirmations.give_up("a", now);

        let both = [("a", Progress::Published(1)), ("b", Progress::Published(2))];
        update(&mut confirmations, &both, &["b"]);
        assert!(confirmations.is_expected("b"));
        confirmations.confirm(&[(NEAR, 2)]);
        assert!(!confirmations.is_expected("b"));
        assert_eq!(confirmations.unconfirmed(), [("dead".into(), ["a".into(), "b".into()].into())].into());
        assert_eq!(confirmations.pings().len(), 1);
        assert_eq!(confirmations.complaint(now), None);
        assert!(confirmations.complaint(now + COMPLAIN_AFTER).unwrap().contains("`dead`"));

        confirmations.confirm(&[(DEAD, 1), (DEAD, 2)]);
        update(&mut confirmations, &both, &[]);
        assert!(confirmations.pending.is_empty() && confirmations.complaint(now + COMPLAIN_AFTER).is_none());
    }
}
