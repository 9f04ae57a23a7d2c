//! The local driver's paths and names.

use camino::{Utf8Path, Utf8PathBuf};
use sha2::{Digest as _, Sha256};

use super::error::LocalError;
use crate::driver::NodeId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// Persistent data, one directory per cluster.
    pub state: Utf8PathBuf,
    /// Runtime files that may vanish on reboot, one directory per cluster.
    pub run: Utf8PathBuf,
    /// Bundle, unpacked node images and prepared stores, which can be re-created.
    pub cache: Utf8PathBuf,
}

impl Paths {
    pub(crate) fn cluster(&self, cluster: &str) -> Utf8PathBuf {
        self.state.join(cluster)
    }

    /// The cluster's specification.
    pub(crate) fn cluster_record(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster(cluster).join("local.json")
    }

    /// The state of the machine before the cluster.
    pub(crate) fn inventory(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster(cluster).join("before.json")
    }

    /// The node images of the cluster. They are hard links to those in the cache, so that running nodes keep their files
    /// when the cache is emptied.
    pub(crate) fn roots(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster(cluster).join("rootfs")
    }

    pub(crate) fn nodes(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster(cluster).join("nodes")
    }

    pub(crate) fn node(&self, node: &NodeId) -> Utf8PathBuf {
        self.nodes(&node.cluster).join(&node.name)
    }

    /// The node's specification.
    pub(crate) fn node_record(&self, node: &NodeId) -> Utf8PathBuf {
        self.node(node).join("local.json")
    }

    /// The output of the node's first process.
    pub(crate) fn console(&self, node: &NodeId) -> Utf8PathBuf {
        self.node(node).join("console.log")
    }

    /// The path on this machine of one of the node's persistent directories.
    pub(crate) fn persistent(&self, node: &NodeId, directory: &Utf8Path) -> Utf8PathBuf {
        self.node(node).join(directory.as_str().trim_start_matches('/').replace('/', "-"))
    }

    pub(crate) fn cluster_run(&self, cluster: &str) -> Utf8PathBuf {
        self.run.join(cluster)
    }

    /// The state of the cluster's firewall rules and of its network daemon.
    pub(crate) fn network_run(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster_run(cluster).join("network")
    }

    pub(crate) fn daemon_log(&self, cluster: &str) -> Utf8PathBuf {
        self.network_run(cluster).join("daemon.log")
    }

    /// runc's state directory.
    pub(crate) fn runc(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster_run(cluster).join("runc")
    }

    pub(crate) fn nodes_run(&self, cluster: &str) -> Utf8PathBuf {
        self.cluster_run(cluster).join("nodes")
    }

    /// The OCI bundle of the node's container.
    pub(crate) fn node_run(&self, node: &NodeId) -> Utf8PathBuf {
        self.nodes_run(&node.cluster).join(&node.name)
    }
}

/// Names of clusters and nodes become parts of paths and control groups: `..` or an empty name would lead out of kayak's.
pub(crate) fn valid_name(name: &str) -> bool {
    kayak_core::config::is_dns_label(name)
}

pub(crate) fn check_name(name: &str) -> Result<(), LocalError> {
    if valid_name(name) { Ok(()) } else { Err(LocalError::Name(name.to_owned())) }
}

pub(crate) fn check_node(node: &NodeId) -> Result<(), LocalError> {
    check_name(&node.cluster)?;
    check_name(&node.name)
}

/// The unpacked images in a cache.
pub(crate) fn unpacked(cache: &Utf8Path) -> Utf8PathBuf {
    cache.join("rootfs")
}

/// Control groups are relative to the root of each hierarchy, without a leading slash.
pub(crate) fn cgroup(node: &NodeId) -> String {
    format!("{}/{}", cluster_cgroup(&node.cluster), node.name)
}

pub(crate) fn cluster_cgroup(cluster: &str) -> String {
    format!("{CGROUP}/{cluster}")
}

/// No node can have this name.
pub(crate) fn daemon_cgroup(cluster: &str) -> String {
    format!("{}/network_daemon", cluster_cgroup(cluster))
}

/// The control group of everything that kayak runs.
pub(crate) const CGROUP: &str = "kayak";

/// Returns the name of the cluster's bridge. The kernel allows 15 bytes: long names are hashed.
pub(crate) fn bridge(cluster: &str) -> String {
    if cluster.len() <= 9 { format!("kayak-{cluster}") } else { format!("kayak-{}", tag(cluster)) }
}

/// Returns the name of the link to the cluster's other machines.
pub(crate) fn tunnel(cluster: &str) -> String {
    format!("kayak{}", tag(cluster))
}

/// Returns the name of this machine's end of the node's link.
pub(crate) fn link(node: &NodeId) -> String {
    format!("kayak{}", tag(&format!("{}/{}", node.cluster, node.name)))
}

/// Returns a stable link-layer address. With a new one after each restart, packets would go to the old address until the
/// neighbour tables of the peers expire.
pub(crate) fn link_address(name: &str) -> String {
    // Locally administered, unicast.
    let mut address = String::from("02");
    address.extend(hash(name)[..5].iter().map(|byte| format!(":{byte:02x}")));
    address
}

/// Returns the metric of the cluster's routes. It has the lowest priority, and identifies the routes for removal.
pub(crate) fn metric(cluster: &str) -> u32 {
    let [first, second, third, ..] = hash(cluster);
    u32::from_be_bytes([0xf0, first, second, third])
}

/// Returns a hash of eight characters.
pub(crate) fn tag(text: &str) -> String {
    let [first, second, third, fourth, ..] = hash(text);
    format!("{:08x}", u32::from_be_bytes([first, second, third, fourth]))
}

fn hash(text: &str) -> [u8; 32] {
    Sha256::digest(text.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_links_are_short_and_stable() {
        assert_eq!(bridge("home"), "kayak-home");
        assert_eq!(bridge("a-rather-long-name"), "kayak-87d02c79");
        let node = NodeId::new("a-rather-long-name", "controller-1");
        assert!(link(&node).len() <= 15);
        assert_ne!(link(&node), link(&NodeId::new("home", "controller-1")));
        assert_eq!(link_address("x").len(), 17);
        assert!(metric("home") >= 0xf000_0000);
    }

    #[test]
    fn only_dns_labels_are_valid_names() {
        let long = "a".repeat(64);
        for name in ["", ".", "..", "a/b", "A", "-a", "a-", "a.b", "a\0", "ä", &long] {
            assert!(!valid_name(name), "{name}");
            assert!(check_node(&NodeId::new("c", name)).is_err());
            assert!(check_node(&NodeId::new(name, "n")).is_err());
        }
        for name in ["a", "7", "worker-1", &long[1..]] {
            assert!(valid_name(name), "{name}");
        }
    }

    #[test]
    fn persistent_directories_have_distinct_paths() {
        let paths = Paths { state: "/s".into(), run: "/r".into(), cache: "/c".into() };
        let node = NodeId::new("c", "n");
        assert_eq!(paths.persistent(&node, "/var".into()), "/s/c/nodes/n/var");
        assert_eq!(paths.persistent(&node, "/etc/kubernetes".into()), "/s/c/nodes/n/etc-kubernetes");
    }
}
