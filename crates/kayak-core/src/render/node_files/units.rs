//! The units of a node, containerd and kubelet, with their configuration files.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::json;

use crate::base::names::KUBELET;
use crate::base::paths::{
    BINARY_DIR, CA_FILE, CNI_CONFIG_DIR, CRI_SOCKET, KUBELET_CONFIG, KUBELET_KUBECONFIG, KUBELET_PKI,
    MANIFEST_DIR, RESOLV_CONF,
};
use crate::base::ports::KUBELET_HEALTH_PORT;
use crate::cluster::{Cluster, Joined, Node};
use crate::config::profile::GOGC;
use crate::node::disk::{EVICTION_BYTES, EVICTION_INODES};
use crate::node::{Health, Unit};
use crate::object::{merge, to_yaml};
use crate::render::component::{STRONG_CIPHERS, set_flags};
use crate::render::registry;

const CONTAINERD_CONFIG: &str = "/etc/kubernetes/containerd/config.toml";

pub(super) fn units(cluster: &Cluster, node: &Node) -> Vec<Unit> {
    vec![containerd_unit(cluster), kubelet_unit(cluster, node)]
}

pub(super) fn config_files(cluster: &Cluster, node: &Node) -> [(&'static str, String); 2] {
    [(CONTAINERD_CONFIG, containerd_config(cluster)), (KUBELET_CONFIG, kubelet_config(cluster, node))]
}

/// The kubelet's limit of pods: that of its flag, of its file, or its default.
pub(super) fn max_pods(cluster: &Cluster) -> usize {
    let kubelet = &cluster.config.kubelet;
    let flag =
        kubelet.extra_args.get("max-pods").and_then(|flag| flag.values().last().map(ToString::to_string));
    let configured = flag.or_else(|| kubelet.config.get("maxPods").map(ToString::to_string));
    configured.and_then(|limit| limit.parse().ok()).unwrap_or(110)
}

/// The variables of all units: the garbage collector's setting, and the proxy to registries.
fn environment(cluster: &Cluster) -> BTreeMap<String, String> {
    let mut env = registry::proxy(cluster);
    env.insert(GOGC.to_owned(), cluster.config.profile.gogc().to_owned());
    env
}

fn containerd_unit(cluster: &Cluster) -> Unit {
    Unit {
        name: "containerd".into(),
        command: ["/usr/local/bin/containerd", "--config", CONTAINERD_CONFIG].map(str::to_owned).into(),
        // Shims inherit the variables.
        env: environment(cluster),
        health: Some(Health::Runtime { socket: CRI_SOCKET.into() }),
        files: vec![CONTAINERD_CONFIG.into()],
    }
}

fn kubelet_unit(cluster: &Cluster, node: &Node) -> Unit {
    let desired = &cluster.config.kubelet;
    let node_ips: Vec<_> = node.addresses().map(|address| address.to_string()).collect();
    let mut command = vec![
        "/usr/local/bin/kubelet".into(),
        format!("--config={KUBELET_CONFIG}"),
        format!("--kubeconfig={KUBELET_KUBECONFIG}"),
        format!("--cert-dir={KUBELET_PKI}"),
        format!("--hostname-override={}", node.name),
        format!("--node-ip={}", node_ips.join(",")),
    ];
    if let Some(Joined { labels, .. }) = &cluster.joined
        && !labels.is_empty()
    {
        command.push(format!("--node-labels={}", labels.join(",")));
    }
    set_flags(&mut command, &desired.extra_args);
    let mut env = environment(cluster);
    env.extend(desired.env.iter().map(|(name, value)| (name.clone(), value.to_string())));
    // Without a restart the kubelet uses old passwords for minutes, and an old certificate until it expires.
    let mut files =
        [KUBELET_CONFIG, KUBELET_KUBECONFIG, CA_FILE, registry::LOGINS].map(str::to_owned).to_vec();
    files
        .extend(["client", "server"].map(|kind| format!("{KUBELET_PKI}/{}", super::first_certificate(kind))));
    Unit {
        name: KUBELET.into(),
        command,
        env,
        health: Some(Health::Http {
            address: SocketAddr::new(Ipv4Addr::LOCALHOST.into(), KUBELET_HEALTH_PORT),
            path: "/healthz".into(),
        }),
        files,
    }
}

fn kubelet_config(cluster: &Cluster, node: &Node) -> String {
    let mut settings = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": node.address,
        "authentication": {
            "anonymous": { "enabled": false },
            "webhook": { "enabled": true },
            "x509": { "clientCAFile": CA_FILE },
        },
        "authorization": { "mode": "Webhook" },
        "containerRuntimeEndpoint": format!("unix://{CRI_SOCKET}"),
        "cgroupDriver": "cgroupfs",
        // Users may run kayak on machines with cgroup v1 or swap.
        "failCgroupV1": false,
        "failSwapOn": false,
        "clusterDNS": cluster.dns_service_ips(),
        "clusterDomain": cluster.config.network.domain,
        "resolvConf": RESOLV_CONF,
        // Deleting images frees little: those of the bundle are pinned. So allow fuller disks than the default.
        "evictionHard": {
            "memory.available": "100Mi",
            "nodefs.available": format!("{EVICTION_BYTES}%"),
            "nodefs.inodesFree": format!("{EVICTION_INODES}%"),
            "imagefs.available": format!("{EVICTION_BYTES}%"),
        },
        // By default, pods return five minutes after there is space again.
        "evictionPressureTransitionPeriod": "1m",
        "healthzBindAddress": "127.0.0.1",
        // Nodes have no iptables.
        "makeIPTablesUtilChains": false,
        // Includes threads.
        "podPidsLimit": 4096,
        "rotateCertificates": true,
        "seccompDefault": true,
        "serverTLSBootstrap": true,
        "staticPodPath": MANIFEST_DIR,
        "tlsCipherSuites": STRONG_CIPHERS,
        "tlsMinVersion": "VersionTLS12",
        "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    });
    if let Some(Joined { taints, .. }) = &cluster.joined {
        settings["registerWithTaints"] = json!(taints);
    }
    merge(&mut settings, &cluster.config.kubelet.config);
    to_yaml(&settings)
}

fn containerd_config(cluster: &Cluster) -> String {
    let pause = &cluster.images.pause;
    let registries = registry::config_path();
    format!(
        r#"version = 3
root = "/var/lib/containerd"
state = "/run/containerd"
oom_score = 0
disabled_plugins = [
    "io.containerd.differ.v1.erofs",
    "io.containerd.internal.v1.opt",
    "io.containerd.internal.v1.tracing",
    "io.containerd.monitor.container.v1.restart",
    "io.containerd.monitor.task.v1.cgroups",
    "io.containerd.mount-handler.v1.erofs",
    "io.containerd.nri.v1.nri",
    "io.containerd.snapshotter.v1.blockfile",
    "io.containerd.snapshotter.v1.erofs",
    "io.containerd.snapshotter.v1.native",
    "io.containerd.tracing.processor.v1.otlp",
    "io.containerd.ttrpc.v1.otelttrpc",
]

[grpc]
address = "{CRI_SOCKET}"

[plugins."io.containerd.cri.v1.runtime"]
# Many hosts forbid these settings in a node's container.
restrict_oom_score_adj = true
disable_apparmor = true
tolerate_missing_hugetlb_controller = true

[plugins."io.containerd.cri.v1.runtime".containerd]
default_runtime_name = "runc"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
SystemdCgroup = false

[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = ["/opt/cni/bin", "{BINARY_DIR}"]
conf_dir = "{CNI_CONFIG_DIR}"

[plugins."io.containerd.cri.v1.images"]
snapshotter = "overlayfs"
# Otherwise a power cut can empty the files of an image that was just pulled.
image_pull_with_sync_fs = true

[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "{pause}"

[plugins."io.containerd.cri.v1.images".registry]
config_path = "{registries}"
"#
    )
}
