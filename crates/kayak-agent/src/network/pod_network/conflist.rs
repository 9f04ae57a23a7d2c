//! The configuration of the CNI plugins.

use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde_json::{Value, json};

pub(crate) const VERSION: &str = "1.0.0";
/// The capability by which containerd passes a pod's annotations to a plugin.
pub(crate) const POD_ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";
const NAME: &str = "kayak";
/// A restart of the node clears it, as it ends the pods that have the addresses.
const DATA_DIR: &str = "/run/kayak/cni";

/// Returns the directory in which the plugin `host-local` reserves the pods' addresses.
pub(crate) fn reservations() -> PathBuf {
    Path::new(DATA_DIR).join(NAME)
}

pub(super) struct Conflist<'a> {
    /// The node's pod ranges.
    pub(super) ranges: &'a [IpNet],
    /// The MTU of the pods' links.
    pub(super) mtu: u32,
    /// Whether pods wait for their NetworkPolicies.
    pub(super) has_policies: bool,
}

impl Conflist<'_> {
    pub(super) fn render(&self) -> String {
        let ranges: Vec<_> = self.ranges.iter().map(|r| json!([{ "subnet": r }])).collect();
        let routes: Vec<_> = self.ranges.iter().map(default_route).collect();
        let mut list = json!({
            "cniVersion": VERSION,
            "name": NAME,
            "plugins": [
                {
                    // `bridge` needs the kernel module br_netfilter, or Services between pods of one node bypass
                    // the packet filter. A container cannot load modules.
                    "type": "ptp",
                    "mtu": self.mtu,
                    // The plugin would also hide the addresses of pods from pods of other nodes. flannel masquerades
                    // only connections that leave the cluster.
                    "ipMasq": false,
                    "ipam": {
                        "type": "host-local",
                        "dataDir": DATA_DIR,
                        "ranges": ranges,
                        "routes": routes,
                    },
                },
                {
                    "type": "portmap",
                    "capabilities": { "portMappings": true },
                    "backend": "nftables",
                    "snat": true,
                },
            ],
        });
        if let Some(plugins) = list["plugins"].as_array_mut().filter(|_| self.has_policies) {
            plugins.push(json!({ "type": "kayak", "capabilities": { POD_ANNOTATIONS: true } }));
        }
        format!("{list:#}\n")
    }
}

fn default_route(range: &IpNet) -> Value {
    match range {
        IpNet::V4(_) => json!({ "dst": "0.0.0.0/0" }),
        IpNet::V6(_) => json!({ "dst": "::/0" }),
    }
}

/// Returns the ranges in the configuration of an earlier run.
pub(super) fn ranges_on_disk(path: &Path) -> Option<Vec<IpNet>> {
    let text = std::fs::read(path).ok()?;
    let list: Value = serde_json::from_slice(&text).ok()?;
    let ranges = list["plugins"][0]["ipam"]["ranges"].as_array()?;
    let subnet = |range: &Value| range[0]["subnet"].as_str()?.parse().ok();
    ranges.iter().map(subnet).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_families_get_ranges_and_default_routes() {
        let ranges = ["10.244.1.0/24", "fd00:1::/64"].map(|range| range.parse().unwrap());
        let text = Conflist { ranges: &ranges, mtu: 1450, has_policies: true }.render();
        let list: Value = serde_json::from_str(&text).unwrap();
        let pods = &list["plugins"][0];
        assert_eq!(pods["mtu"], 1450);
        assert_eq!(
            pods["ipam"]["ranges"],
            json!([[{ "subnet": "10.244.1.0/24" }], [{ "subnet": "fd00:1::/64" }]])
        );
        assert_eq!(pods["ipam"]["routes"], json!([{ "dst": "0.0.0.0/0" }, { "dst": "::/0" }]));
    }

    #[test]
    fn ranges_are_read_back() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("list");
        let ranges = ["10.244.1.0/24"].map(|range| range.parse().unwrap());
        assert_eq!(ranges_on_disk(&path), None);
        std::fs::write(&path, Conflist { ranges: &ranges, mtu: 1500, has_policies: false }.render()).unwrap();
        assert_eq!(ranges_on_disk(&path), Some(ranges.to_vec()));
    }
}
