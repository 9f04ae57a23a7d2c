//! Checks of the kernel: features, cgroups and limits.

use super::{Cgroups, Findings, Limits, Machine};

/// Features that the kernel must have, each with its build option and the reason.
pub const FEATURES: [(&str, &str, &str); 20] = [
    ("veth", "CONFIG_VETH", "nodes and pods are connected by veth pairs"),
    ("bridge", "CONFIG_BRIDGE", "nodes are connected by a bridge"),
    ("vxlan", "CONFIG_VXLAN", "the pod network between nodes uses VXLAN"),
    ("nf_tables", "CONFIG_NF_TABLES", "Services and the cluster's firewall use nftables"),
    ("nft_ct", "CONFIG_NFT_CT", "the rules for Services and isolation depend on the state of connections"),
    ("nft_fib", "CONFIG_NFT_FIB_IPV4, _IPV6 and _INET", "kube-proxy's and kayak's rules look routes up"),
    ("nft_masq", "CONFIG_NFT_MASQ", "pods reach the outside by the address of their node"),
    ("nft_nat", "CONFIG_NFT_NAT", "kube-proxy translates the addresses of Services"),
    ("nft_numgen", "CONFIG_NFT_NUMGEN", "kube-proxy chooses a pod of a Service at random"),
    ("nft_reject", "CONFIG_NFT_REJECT and _INET", "connections to Services without pods are rejected"),
    ("tmpfs", "CONFIG_TMPFS", "nodes keep temporary files in a tmpfs, and pods their Secrets"),
    ("proc", "CONFIG_PROC_FS", "each node mounts it"),
    ("sysfs", "CONFIG_SYSFS", "each node mounts it"),
    ("devpts", "CONFIG_UNIX98_PTYS", "each node mounts it"),
    ("mqueue", "CONFIG_POSIX_MQUEUE", "each node mounts it"),
    ("pid namespaces", "CONFIG_PID_NS", "each node and pod has its own"),
    ("ipc namespaces", "CONFIG_IPC_NS", "each node and pod has its own"),
    ("uts namespaces", "CONFIG_UTS_NS", "each node and pod has its own"),
    ("net namespaces", "CONFIG_NET_NS", "each node and pod has its own"),
    ("cgroup namespaces", "CONFIG_CGROUPS", "each node and pod has its own"),
];

/// The oldest kernel that kube-proxy supports in nftables mode (`pkg/proxy/nftables/supported.go`).
const OLDEST: (u32, u32) = (5, 13);

/// The controllers that the kubelet and runc need.
const CONTROLLERS_V1: [&str; 6] = ["cpu", "cpuacct", "cpuset", "devices", "memory", "pids"];
const CONTROLLERS_V2: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];

/// With less, components of Kubernetes are known to fail.
const INOTIFY_INSTANCES: u64 = 128;
const INOTIFY_WATCHES: u64 = 8192;
const OPEN_FILES: u64 = 16_384;

pub(super) fn check(machine: &Machine, found: &mut Findings) {
    let kernel = &machine.kernel;
    if let Some(&(major, minor)) = found.known("the kernel's version", &kernel.version)
        && (major, minor) < OLDEST
    {
        found.error(
            "kernel-old",
            format!("the kernel is {major}.{minor}"),
            "kube-proxy needs Linux 5.13 or newer for its nftables mode",
            "boot a newer kernel",
        );
    }
    for (name, option, reason) in FEATURES {
        let Some(fact) = kernel.features.get(name) else { continue };
        if found.known(&format!("the kernel's feature {name}"), fact) == Some(&false) {
            found.error(
                "kernel-feature-missing",
                format!("the kernel has no {name}"),
                reason,
                format!("load its module, or boot a kernel with {option}"),
            );
        }
    }
    if !kernel.settings_writable {
        found.error(
            "proc-sys-read-only",
            "/proc/sys is not writable".into(),
            "kayak enables IP forwarding there",
            "if this machine is a container, make it privileged",
        );
    }
    if let Some(cgroups) = found.known("the cgroups", &machine.cgroups) {
        check_cgroups(cgroups, found);
    }
    check_limits(&machine.limits, found);
}

fn check_cgroups(cgroups: &Cgroups, found: &mut Findings) {
    let needed: &[&str] = if cgroups.v1 { &CONTROLLERS_V1 } else { &CONTROLLERS_V2 };
    let missing: Vec<_> =
        needed.iter().copied().filter(|name| !cgroups.controllers.contains(*name)).collect();
    if !missing.is_empty() {
        found.error(
            "cgroup-controllers-missing",
            format!("these cgroup controllers are not mounted: {}", missing.join(", ")),
            "the kubelet does not start without them",
            "enable them in the kernel's command line (on a Raspberry Pi, `cgroup_enable=memory` in /boot/firmware/cmdline.txt), \
             and mount /sys/fs/cgroup",
        );
    }
    if !cgroups.read_only.is_empty() {
        let points = cgroups.read_only.iter().map(|path| path.as_str()).collect::<Vec<_>>().join(", ");
        found.error(
            "cgroups-read-only",
            format!("cgroups are mounted read-only at {points}"),
            "every node and pod needs its own cgroup",
            "mount them writable; if this machine is a container, make it privileged",
        );
    }
    if cgroups.occupied {
        found.error(
            "cgroups-not-delegated",
            "there are processes in the top cgroup of this container".into(),
            "the kernel then enables no controllers for child cgroups, and nodes cannot be limited or measured",
            "move the processes to a child cgroup, and write the controllers to cgroup.subtree_control",
        );
    }
    if cgroups.v1 {
        found.warning(
            "cgroup-v1",
            "this machine uses cgroup v1".into(),
            "it works, but Kubernetes will remove support for it",
            "boot with `systemd.unified_cgroup_hierarchy=1`, or the equivalent of your init system",
        );
    }
}

fn check_limits(limits: &Limits, found: &mut Findings) {
    for (fact, least, name) in [
        (&limits.inotify_instances, INOTIFY_INSTANCES, "fs.inotify.max_user_instances"),
        (&limits.inotify_watches, INOTIFY_WATCHES, "fs.inotify.max_user_watches"),
    ] {
        if let Some(&value) = found.known(name, fact)
            && value < least
        {
            found.warning(
                "inotify-low",
                format!("{name} is {value}"),
                "the components of the cluster watch files, and share this limit with all processes of root",
                format!("run `sysctl {name}={least}`, or use a higher value"),
            );
        }
    }
    if limits.open_files < OPEN_FILES {
        found.warning(
            "open-files-low",
            format!("a process can open only {} files", limits.open_files),
            "etcd and the API server have an open file for each client",
            format!("run `ulimit -n {OPEN_FILES}` before kayak, or use a higher value"),
        );
    }
}
