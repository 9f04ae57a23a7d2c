//! How many connections clients may have at once, so that none uses up what the node needs to reach the API.
//!
//! Each connection takes two file descriptors of the agent, and one port between agent and instance. The connections
//! are divided among three groups of clients, and no group can use those of another.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use rustix::process::{Resource, getrlimit};

use super::pool::TrafficPolicy;
use crate::status::{FRONTEND, StatusStore};

/// Between two addresses there are about 28,000 ports (`net.ipv4.ip_local_port_range`).
const MAX_CONNECTIONS: usize = 24_000;

/// Each client gets this number even if its group is at its limit. Otherwise a few pods could use up all connections of
/// the pods. A node has at most some hundred pods.
const GUARANTEED: usize = 8;

/// Clients that share a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    /// The node's components, and pods with `hostNetwork`, which cannot be distinguished from them.
    Node,
    Pods,
    /// Other nodes' agents, and clients outside the cluster.
    Machines,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Limit {
    per_client: usize,
    total: usize,
}

impl Group {
    fn of(policy: TrafficPolicy, frontend: IpAddr, client: IpAddr) -> Self {
        // The node uses the frontend's own address as its source.
        if client.is_loopback() || client == frontend {
            return Self::Node;
        }
        match policy {
            TrafficPolicy::Cluster => Self::Pods,
            TrafficPolicy::Local => Self::Machines,
        }
    }

    fn limit(self, max: usize) -> Limit {
        let (node, pods) = (max / 8, max / 16);
        match self {
            Self::Node => Limit { per_client: node, total: node },
            Self::Pods => Limit { per_client: pods / 4, total: pods },
            // Another node's agent connects for its components and its pods.
            Self::Machines => Limit { per_client: node + pods, total: max - node - pods },
        }
    }
}

/// One client of a group, or the whole group.
type Key = (Group, Option<IpAddr>);

#[derive(Debug, Default)]
struct Count {
    open: usize,
    /// Whether the status store says that the limit is reached.
    reported: bool,
}

/// Counts the connections of all frontends. Outlives them.
#[derive(Debug, Clone)]
pub(crate) struct Limits {
    max: usize,
    counts: Arc<Mutex<BTreeMap<Key, Count>>>,
    status_store: StatusStore,
}

impl Limits {
    /// Derives the limits from the file descriptors that this process may have.
    pub(crate) fn of_process(status_store: &StatusStore) -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        // Two for each connection, and a quarter of them for everything else.
        Self::new(usize::try_from(files / 8 * 3).unwrap_or(usize::MAX).min(MAX_CONNECTIONS), status_store)
    }

    pub(super) fn new(max: usize, status_store: &StatusStore) -> Self {
        Self { max, counts: Arc::default(), status_store: status_store.clone() }
    }

    /// Admits one more connection of a client, unless a limit is reached.
    pub(super) fn admit(&self, policy: TrafficPolicy, frontend: IpAddr, client: IpAddr) -> Option<Permit> {
        let group = Group::of(policy, frontend, client);
        let Limit { per_client, total } = group.limit(self.max);
        let limits = [((group, Some(client)), per_client), ((group, None), total)];
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let of_client = counts.get(&limits[0].0).map_or(0, |count| count.open);
        for (key, limit) in limits {
            let count = counts.entry(key).or_default();
            if count.open >= limit && of_client >= GUARANTEED.min(per_client) {
                if !std::mem::replace(&mut count.reported, true) {
                    self.status_store.trouble(&subject(key), &sentence(key, limit));
                }
                return None;
            }
        }
        for (key, _) in limits {
            counts.entry(key).or_default().open += 1;
        }
        Some(Permit { counted_by: self.clone(), limits })
    }
}

/// The permission for one connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    counted_by: Limits,
    limits: [(Key, usize); 2],
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Limits { counts, status_store, .. } = &self.counted_by;
        let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
        for (key, limit) in self.limits {
            let Some(count) = counts.get_mut(&key) else { continue };
            count.open -= 1;
            // A client that stays near its limit is reported once.
            if count.reported && count.open <= limit / 2 {
                count.reported = false;
                status_store.resolved(&subject(key));
            }
            if count.open == 0 {
                counts.remove(&key);
            }
        }
    }
}

fn subject((group, client): Key) -> String {
    client.map_or_else(|| format!("{FRONTEND} {group:?}"), |client| format!("{FRONTEND} client {client}"))
}

fn sentence((group, client): Key, limit: usize) -> String {
    let connections = format!("{limit} connections to the control plane, the maximum: more are refused");
    match (group, client) {
        (Group::Pods, Some(pod)) => format!(
            "The pod with the address {pod} has {connections}. `kayak kubectl get pods --all-namespaces \
             --field-selector status.podIP={pod}` names it."
        ),
        (Group::Machines, Some(machine)) => {
            format!("The machine with the address {machine} has {connections}.")
        }
        (Group::Node, _) => {
            format!("This node's own components and pods with `hostNetwork` have {connections}.")
        }
        (Group::Pods, None) => format!("All pods of this node together have {connections}."),
        (Group::Machines, None) => format!("All other machines together have {connections}."),
    }
}

#[cfg(test)]
mod tests {
    use super::TrafficPolicy::{Cluster, Local};
    use super::*;

    const FRONTEND_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 244, 255, 255));

    fn pod(number: u8) -> IpAddr {
        IpAddr::from([10, 244, 1, number])
    }

    /// Opens connections until one is refused.
    fn exhaust(limits: &Limits, policy: TrafficPolicy, client: IpAddr) -> Vec<Permit> {
        std::iter::from_fn(|| limits.admit(policy, FRONTEND_IP, client)).collect()
    }

    #[test]
    fn pods_cannot_use_up_connections_of_the_node_or_of_all_pods() {
        let limits = Limits::new(1600, &StatusStore::new());
        let greedy = exhaust(&limits, Cluster, pod(1));
        assert_eq!(greedy.len(), 25);
        let others: Vec<_> = (2..9).map(|number| exhaust(&limits, Cluster, pod(number))).collect();
        assert_eq!(others.iter().map(Vec::len).collect::<Vec<_>>(), [25, 25, 25, 8, 8, 8, 8]);
        for node in [IpAddr::from([127, 0, 0, 1]), FRONTEND_IP] {
            assert_eq!(exhaust(&limits, Cluster, node).len(), 200, "{node}");
        }
        let agent = exhaust(&limits, Local, pod(1));
        assert_eq!(agent.len(), 300, "another node's agent has both limits");
    }

    #[test]
    fn client_at_its_limit_is_reported_once_until_it_has_half_as_many() {
        let status_store = StatusStore::new();
        let limits = Limits::new(1600, &status_store);
        let mut greedy = exhaust(&limits, Cluster, pod(1));
        let reported = status_store.status().troubles;
        assert!(reported.len() == 1 && reported[0].contains("10.244.1.1 has 25 connections"), "{reported:?}");
        greedy.truncate(13);
        assert_eq!(status_store.status().troubles, reported);
        greedy.truncate(12);
        assert!(status_store.status().troubles.is_empty());
        drop(greedy);
        assert!(limits.counts.lock().unwrap().is_empty(), "clients without connections are not kept");
    }

    #[test]
    fn limits_of_groups_add_up_to_the_maximum() {
        let limits = Limits::of_process(&StatusStore::new());
        let groups = [Group::Node, Group::Pods, Group::Machines].map(|group| group.limit(limits.max));
        assert_eq!(groups.iter().map(|limit| limit.total).sum::<usize>(), limits.max);
        assert!(limits.max <= MAX_CONNECTIONS);
        assert!(groups.iter().all(|limit| limit.per_client <= limit.total && limit.per_client > 0));
    }
}
