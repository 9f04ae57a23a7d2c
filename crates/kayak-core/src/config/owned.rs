//! Flags, fields and variables that the user cannot override.

use crate::base::names::{
    COREDNS, ETCD, FLANNEL, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER, KUBELET,
};

/// Names that only kayak sets, for one reason.
pub(super) struct Owned {
    /// Continues the sentence "NAME cannot be set: it …".
    pub(super) reason: &'static str,
    /// Flags without dashes, or fields with dots.
    pub(super) names: &'static [&'static str],
}

pub(super) const VARIABLES: Owned =
    Owned { reason: "is set by kayak for each pod", names: &["POD_UID", "NODE_NAME", "NODE_IP", "NODE_IPS"] };

/// The flags that kube-proxy uses in addition to its configuration file (`Options.Complete`,
/// cmd/kube-proxy/app/options.go).
pub(super) const PROXY_FLAGS: [&str; 5] =
    ["v", "vmodule", "logging-format", "log-flush-frequency", "log-text-split-stream"];

const fn owned(reason: &'static str, names: &'static [&'static str]) -> Owned {
    Owned { reason, names }
}

const FRONTEND: &str = "is fixed: the node's agent connects to each instance there";
const FILES: &str = "names a file that kayak writes and renews";
const NETWORK: &str = "is derived from the ranges in `network`";
const NODE_SETTINGS: &str = "is a setting of single nodes: use `nodes`";
const CONFIG_FILE: &str = "would replace all flags of kayak";

const APISERVER: &[Owned] = &[
    owned(FRONTEND, &["bind-address", "secure-port"]),
    owned("belongs to the node's API load balancer", &["advertise-address", "endpoint-reconciler-type"]),
    owned("is the address of the cluster's etcd", &["etcd-servers"]),
    owned(NETWORK, &["service-cluster-ip-range"]),
    owned(
        FILES,
        &[
            "admission-control-config-file",
            "audit-policy-file",
            "client-ca-file",
            "encryption-provider-config",
            "etcd-cafile",
            "etcd-certfile",
            "etcd-keyfile",
            "kubelet-certificate-authority",
            "kubelet-client-certificate",
            "kubelet-client-key",
            "proxy-client-cert-file",
            "proxy-client-key-file",
            "requestheader-client-ca-file",
            "service-account-key-file",
            "service-account-signing-key-file",
            "tls-cert-file",
            "tls-private-key-file",
        ],
    ),
    // The API server does not start with both.
    owned(
        "conflicts with the configuration file that kayak writes from `api.oidc` and `api.authentication`",
        &[
            "anonymous-auth",
            "authentication-config",
            "oidc-ca-file",
            "oidc-client-id",
            "oidc-groups-claim",
            "oidc-groups-prefix",
            "oidc-issuer-url",
            "oidc-required-claim",
            "oidc-signing-algs",
            "oidc-username-claim",
            "oidc-username-prefix",
        ],
    ),
];

const ELECTED: Owned =
    owned("keeps an old and a new instance from working at the same time", &["leader-elect"]);
const ELECTED_FILES: Owned = owned(
    FILES,
    &[
        "authentication-kubeconfig",
        "authorization-kubeconfig",
        "client-ca-file",
        "cluster-signing-cert-file",
        "cluster-signing-key-file",
        "kubeconfig",
        "requestheader-client-ca-file",
        "root-ca-file",
        "service-account-private-key-file",
        "tls-cert-file",
        "tls-private-key-file",
    ],
);

const CONTROLLER_MANAGER: &[Owned] = &[
    owned(FRONTEND, &["bind-address", "secure-port"]),
    owned(NETWORK, &["allocate-node-cidrs", "cluster-cidr", "service-cluster-ip-range"]),
    owned("is the setting `name`", &["cluster-name"]),
    ELECTED,
    ELECTED_FILES,
];

const SCHEDULER: &[Owned] = &[
    owned(FRONTEND, &["bind-address", "secure-port"]),
    owned(CONFIG_FILE, &["config"]),
    ELECTED,
    ELECTED_FILES,
];

const ETCD_FLAGS: &[Owned] = &[
    owned(
        "is how the API server and other members reach this member",
        &[
            "advertise-client-urls",
            "initial-advertise-peer-urls",
            "initial-cluster",
            "initial-cluster-state",
            "initial-cluster-token",
            "listen-client-urls",
            "listen-peer-urls",
            "name",
        ],
    ),
    owned("is the address that the kubelet probes", &["listen-metrics-urls"]),
    owned("is the directory in which the node keeps the cluster's state", &["data-dir", "wal-dir"]),
    owned("would turn one member into a separate cluster", &["force-new-cluster"]),
    owned(CONFIG_FILE, &["config-file"]),
    owned(
        FILES,
        &[
            "cert-file",
            "client-cert-auth",
            "key-file",
            "peer-cert-file",
            "peer-client-cert-auth",
            "peer-key-file",
            "peer-trusted-ca-file",
            "trusted-ca-file",
        ],
    ),
];

const FLANNEL_FLAGS: &[Owned] = &[
    owned(FILES, &["kubeconfig-file", "net-config-path"]),
    owned("is derived from the node's address", &["iface", "iface-regex", "public-ip", "public-ipv6"]),
    owned("makes flannel read the nodes and their pod ranges from the API", &["kube-subnet-mgr"]),
    owned("is the address that the kubelet probes", &["healthz-ip", "healthz-port"]),
    owned("needs rights to the Node object that flannel does not have", &["set-node-network-unavailable"]),
];

const COREDNS_FLAGS: &[Owned] = &[
    owned("is the setting `components.coredns.corefile`", &["conf"]),
    owned("is the port of the DNS Service", &["dns.port", "p"]),
];

const KUBELET_FLAGS: &[Owned] = &[
    owned(FILES, &["bootstrap-kubeconfig", "cert-dir", "kubeconfig"]),
    owned("is the setting `kubelet.config`", &["config", "config-dir"]),
    owned("is derived from the node's name and address", &["hostname-override", "node-ip"]),
    owned("is the socket of the node's container runtime", &["container-runtime-endpoint"]),
    owned(NODE_SETTINGS, &["node-labels", "register-with-taints"]),
];

const KUBELET_FIELDS: &[Owned] = &[
    owned("identifies the file format", &["apiVersion", "kind"]),
    owned("is the address at which the API server reaches the kubelet", &["address", "port"]),
    owned(FILES, &["authentication.x509.clientCAFile", "tlsCertFile", "tlsPrivateKeyFile"]),
    owned("renews the certificates of the kubelet", &["rotateCertificates", "serverTLSBootstrap"]),
    owned("is the socket of the node's container runtime", &["containerRuntimeEndpoint"]),
    owned("must match the node's container runtime", &["cgroupDriver"]),
    owned("is the setting `network.domain`", &["clusterDomain"]),
    owned("needs iptables, which nodes do not have", &["makeIPTablesUtilChains"]),
    owned("is the directory of etcd's manifest", &["staticPodPath"]),
    owned(NODE_SETTINGS, &["registerWithTaints"]),
];

const PROXY_FIELDS: &[Owned] = &[
    owned("identifies the file format", &["apiVersion", "kind"]),
    owned(FILES, &["clientConnection.kubeconfig"]),
    owned(NETWORK, &["clusterCIDR"]),
    // With any value but zero, kube-proxy tries to set them and exits.
    owned("changes kernel settings of the machine, which kube-proxy may not do", &["conntrack"]),
    owned("is the address that the kubelet probes", &["healthzBindAddress"]),
    owned("is derived from the node's name", &["hostnameOverride"]),
    owned("must be `nftables`: nodes have no iptables", &["mode"]),
];

/// Returns the flags of a component that only kayak sets.
pub(super) fn flags(component: &str) -> &'static [Owned] {
    match component {
        KUBE_APISERVER => APISERVER,
        KUBE_CONTROLLER_MANAGER => CONTROLLER_MANAGER,
        KUBE_SCHEDULER => SCHEDULER,
        ETCD => ETCD_FLAGS,
        COREDNS => COREDNS_FLAGS,
        KUBELET => KUBELET_FLAGS,
        FLANNEL => FLANNEL_FLAGS,
        _ => &[],
    }
}

/// Returns the fields of a component's configuration file that only kayak sets.
pub(super) fn fields(component: &str) -> &'static [Owned] {
    match component {
        KUBELET => KUBELET_FIELDS,
        KUBE_PROXY => PROXY_FIELDS,
        _ => &[],
    }
}

/// Returns the reason if a name cannot be overridden.
pub(super) fn refusal(owned: &[Owned], name: &str) -> Option<&'static str> {
    owned.iter().find(|owned| owned.names.contains(&name)).map(|owned| owned.reason)
}
