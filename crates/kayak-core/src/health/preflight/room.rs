//! Checks of memory and disks.

use super::{Directory, Findings, Machine, Memory};
use crate::cluster::{Cluster, Node, Role};
use crate::node::disk::{EVICTION_BYTES, EVICTION_INODES};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Memory of a cluster with one node, without user workloads.
const MEMORY: u64 = GIB;
/// Memory of each additional node.
const MEMORY_OF_CONTROLLER: u64 = 512 * MIB;
const MEMORY_OF_WORKER: u64 = 192 * MIB;
/// Disk space for etcd, logs and the files of containers.
const DISK: u64 = GIB;

pub(super) fn check(cluster: &Cluster, machine: &Machine, found: &mut Findings) {
    if let Some(memory) = found.known("the memory", &machine.memory) {
        check_memory(needed(cluster), memory, found);
    }
    let state = found.known("the state directory", &machine.state);
    let cache = found.known("the cache directory", &machine.cache);
    if let Some(state) = state {
        check_path(state, found);
        check_state(state, found);
        check_overlay(state, machine, found);
    }
    if let Some(cache) = cache
        && cache.options.contains("noexec")
        && !state.is_some_and(|state| state.options.contains("noexec"))
    {
        found.error(
            "mounted-restricted",
            format!("the file system of `{}` is mounted with `noexec`", cache.path),
            "kayak runs programs from there to import images",
            "set KAYAK_CACHE_DIR to another file system, or mount this one without the option",
        );
    }
    if let (Some(state), Some(cache)) = (state, cache)
        && state.device != cache.device
    {
        check_path(cache, found);
        check_overlay(cache, machine, found);
        found.warning(
            "not-hard-linked",
            format!("`{}` and `{}` are on different file systems", state.path, cache.path),
            "kayak copies the images for each cluster, about 1 GiB, instead of hard-linking them",
            "set KAYAK_CACHE_DIR to a directory on the file system of KAYAK_STATE_DIR",
        );
    }
}

fn needed(cluster: &Cluster) -> u64 {
    let of = |node: &Node| match node.role {
        Role::Controller => MEMORY_OF_CONTROLLER,
        Role::Worker => MEMORY_OF_WORKER,
    };
    MEMORY + cluster.nodes.iter().skip(1).map(of).sum::<u64>()
}

fn check_memory(needed: u64, memory: &Memory, found: &mut Findings) {
    if memory.available < needed {
        found.error(
            "memory-short",
            format!(
                "{} MiB of memory are available, and the cluster needs {}",
                memory.available / MIB,
                needed / MIB
            ),
            "the cluster would run out of memory even without your workloads",
            "stop other programs, or give the machine more memory",
        );
    } else if memory.total < 2 * GIB {
        found.warning(
            "memory-small",
            format!("this machine has {} MiB of memory", memory.total / MIB),
            "the cluster uses about half of it",
            "give the machine 2 GiB or more",
        );
    }
    if memory.swap > 0 {
        found.warning(
            "swap-on",
            format!("the machine has {} MiB of swap space", memory.swap / MIB),
            "pods that are swapped out are slow, and their Secrets may be written to the disk unencrypted",
            "nothing needs to change for zram or encrypted swap, nor with cgroup v2, where the kubelet keeps pods in memory; \
             otherwise run `swapoff -a`",
        );
    }
}

/// In mount options of an overlay, `,` and `:` are separators.
fn check_path(directory: &Directory, found: &mut Findings) {
    let path = &directory.path;
    if path.is_relative() || path.as_str().contains([':', ',', '\\', '"']) {
        found.error(
            "path-unsuitable",
            format!("`{path}` is relative, or contains `:`, `,`, `\\` or `\"`"),
            "the path is part of mount options",
            "set KAYAK_STATE_DIR and KAYAK_CACHE_DIR to absolute paths without these characters",
        );
    }
}

fn check_state(state: &Directory, found: &mut Findings) {
    let (path, kind) = (&state.path, &state.kind);
    for (option, reason) in [
        ("ro", "kayak writes the files of clusters there"),
        ("noexec", "kayak runs programs from there to create nodes"),
    ] {
        if state.options.contains(option) {
            found.error(
                "mounted-restricted",
                format!("the file system of `{path}` is mounted with `{option}`"),
                reason,
                "set KAYAK_STATE_DIR to another file system, or mount this one without the option",
            );
        }
    }
    let weak: Vec<_> = ["nosuid", "nodev"].into_iter().filter(|name| state.options.contains(*name)).collect();
    if !weak.is_empty() {
        found.warning(
            "mounted-restricted",
            format!("the file system of `{path}` is mounted with `{}`", weak.join(",")),
            "setuid programs and device files in volumes of pods do not work",
            "mount it without the option if a pod needs them",
        );
    }
    if ["tmpfs", "ramfs"].contains(&kind.as_str()) {
        found.warning(
            "state-volatile",
            format!("`{path}` is on a {kind}"),
            "the cluster and its data are lost when the machine restarts",
            "set KAYAK_STATE_DIR to a directory on a disk",
        );
    }
    if state.bytes.free < DISK || state.bytes.is_below(EVICTION_BYTES) {
        found.error(
            "disk-full",
            format!("`{path}` has {} MiB of free space", state.bytes.free / MIB),
            &format!(
                "a cluster needs 1 GiB, and the kubelet evicts pods if less than {EVICTION_BYTES} % are free"
            ),
            "delete files, or set KAYAK_STATE_DIR to another file system",
        );
    }
    if state.inodes.is_below(EVICTION_INODES) {
        found.error(
            "inodes-used-up",
            format!("`{path}` has {} free inodes", state.inodes.free),
            &format!("the kubelet evicts pods if less than {EVICTION_INODES} % are free"),
            "delete files, or set KAYAK_STATE_DIR to another file system",
        );
    }
}

fn check_overlay(directory: &Directory, machine: &Machine, found: &mut Findings) {
    let path = &directory.path;
    let result = found.known(&format!("whether overlays can be mounted in `{path}`"), &directory.overlay);
    if let Some(Err(error)) = result {
        let confined = match machine.rights.confined_by.as_slice() {
            [] => String::new(),
            filters => format!("; this process is confined by {}", filters.join(" and ")),
        };
        found.error(
            "overlay-refused",
            format!("no overlay can be mounted in `{path}` ({}): {error}{confined}", directory.kind),
            "nodes and pods use overlay file systems",
            "set KAYAK_STATE_DIR and KAYAK_CACHE_DIR to ext4, XFS or btrfs; in a container, to a volume",
        );
    }
}
