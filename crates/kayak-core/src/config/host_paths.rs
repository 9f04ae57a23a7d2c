//! A `hostPath` names a path in the node. This module says which of them probably mean the machine instead.

use camino::{Utf8Path, Utf8PathBuf};

use crate::config::{MountSettings, NodeSettings};

/// Pods that name one of these paths, or a path below it, mean the node: its kernel, programs, runtime and logs.
pub(crate) const NODE_TREES: [&str; 29] = [
    "/bin",
    "/boot",
    "/dev/fuse",
    "/dev/kmsg",
    "/dev/net",
    "/dev/null",
    "/dev/shm",
    "/etc",
    "/lib",
    "/lib64",
    "/opt/cni",
    "/opt/kayak",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/var/lib/calico",
    "/var/lib/cni",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/lib/etcd",
    "/var/lib/kayak",
    "/var/lib/kubelet",
    "/var/lock",
    "/var/log",
    "/var/run",
    "/var/volumes",
];
/// The same for these directories, but not for what is in them.
pub(crate) const NODE_DIRECTORIES: [&str; 5] = ["/", "/dev", "/opt", "/var", "/var/lib"];
/// Exceptions from [`NODE_TREES`]: only the machine has these services and files.
pub(crate) const MACHINE_TREES: [&str; 8] = [
    "/etc/letsencrypt",
    "/run/avahi-daemon",
    "/run/dbus",
    "/run/docker.sock",
    "/run/udev",
    "/var/run/avahi-daemon",
    "/var/run/dbus",
    "/var/run/docker.sock",
];

/// Returns the paths in a node that show something of the machine.
pub(crate) fn listed(node: &NodeSettings) -> impl Iterator<Item = &Utf8PathBuf> {
    node.mounts.iter().map(MountSettings::node).chain(&node.devices)
}

/// Whether a path is neither the node's own nor one that its settings mount from the machine.
pub fn is_unlisted(path: &Utf8Path, node: Option<&NodeSettings>) -> bool {
    let is_below = |trees: &[&str]| trees.iter().any(|tree| path.starts_with(tree));
    let is_own = NODE_DIRECTORIES.iter().any(|own| path == *own)
        || (is_below(&NODE_TREES) && !is_below(&MACHINE_TREES));
    !is_own && !node.into_iter().flat_map(listed).any(|listed| path.starts_with(listed))
}

/// Returns the entry of `nodes` that gives a node a path of its machine.
pub fn setting(node: &str, path: &Utf8Path) -> String {
    if path.starts_with("/dev") {
        format!("nodes: [{{ name: {node}, devices: [{path}] }}]")
    } else {
        format!("nodes: [{{ name: {node}, mounts: [{{ host: {path}, writable: true }}] }}]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn paths_of_the_node_and_of_its_mounts_are_not_unlisted() {
        let config =
            "nodes: [{ name: controller-0, mounts: [{ host: /mnt/a, node: /media }], devices: [/dev/dri] }]";
        let config = Config::parse(config).unwrap();
        let is_unlisted = |path: &str| is_unlisted(path.into(), config.nodes.first());
        for path in
            ["/", "/dev", "/var/log/pods", "/etc/localtime", "/media/", "/media/films", "/dev/dri/card0"]
        {
            assert!(!is_unlisted(path), "{path}");
        }
        for path in ["/srv/photos", "/mnt/a", "/media2", "/var/lib/plex", "/dev/ttyUSB0", "/run/dbus"] {
            assert!(is_unlisted(path), "{path}");
        }
    }

    #[test]
    fn suggested_setting_is_valid_and_lists_the_path() {
        for path in ["/srv/photos", "/dev/ttyUSB0", "/run/dbus"].map(Utf8Path::new) {
            let config = Config::parse(&setting("controller-0", path)).unwrap();
            assert!(!is_unlisted(path, config.nodes.first()), "{path}");
        }
    }
}
