use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::flags::{STRONG_CIPHERS, flags};
use super::spec::{Component, Entry, Env, HostDir, Workload, instance_probes};
use crate::base::names::KUBE_APISERVER;
use crate::base::paths::secret_dir;
use crate::base::ports::API_PORT;
use crate::cluster::Cluster;
use crate::config::PodSecurity;
use crate::node::instance::{PLACEHOLDER, POD_UID};
use crate::object::to_yaml;
use crate::pki::{
    API_SERVER_NAME, Authority, FRONT_PROXY_CLIENT, KUBELET_CLIENT, KeyStore, MissingKey, Secret,
};

/// The etcd member on the same node.
const ETCD_URL: &str = "https://127.0.0.1:2379";
/// How long a terminating API server still accepts connections: two probes of the agent. After that the agent
/// connects clients to another instance.
const SHUTDOWN_DELAY: &str = "1s";

/// `DenyServiceExternalIPs` keeps users who may create Services from redirecting connections to any address, such as
/// a controller's (CVE-2020-8554).
const ADMISSION_PLUGINS: [&str; 3] = ["NodeRestriction", "DenyServiceExternalIPs", "EventRateLimit"];

/// The temporary API server stops at once, since its successor is ready.
pub(super) const TEMPORARY_FLAGS: [(&str, &str); 1] = [("shutdown-delay-duration", "0s")];

pub(super) fn component(cluster: &Cluster, keys: &KeyStore) -> Result<Component, MissingKey> {
    let dir = secret_dir(KUBE_APISERVER);
    let file = |name: &str| format!("{dir}/{name}");
    let network = &cluster.config.network;
    let advertise = cluster.api_node_ip().to_string();
    let services = network.services.joined();
    let issuer = format!("https://kubernetes.default.svc.{}", network.domain);
    let port = API_PORT.to_string();
    let mut command = flags(
        KUBE_APISERVER,
        &[
            ("bind-address", PLACEHOLDER),
            ("secure-port", &port),
            ("advertise-address", &advertise),
            // kayak writes the `kubernetes` EndpointSlice: a terminating API server would empty it for seconds.
            ("endpoint-reconciler-type", "none"),
            ("allow-privileged", "true"),
            ("profiling", "false"),
            ("shutdown-delay-duration", SHUTDOWN_DELAY),
            // Watches continue at the successor. By default each rollout waits a minute for them, then cuts them off.
            ("shutdown-watch-termination-grace-period", "1s"),
            ("service-cluster-ip-range", &services),
            // Serving
            ("tls-cert-file", &file("tls.crt")),
            ("tls-private-key-file", &file("tls.key")),
            ("tls-min-version", "VersionTLS12"),
            ("tls-cipher-suites", &STRONG_CIPHERS.join(",")),
            // Authentication, authorization, admission
            ("client-ca-file", &file("ca.crt")),
            ("authentication-config", &file("authentication.yaml")),
            ("authorization-mode", "Node,RBAC"),
            ("enable-admission-plugins", &admission_plugins(cluster)),
            ("admission-control-config-file", &file("admission.yaml")),
            ("requestheader-client-ca-file", &file("front-proxy-ca.crt")),
            ("requestheader-allowed-names", FRONT_PROXY_CLIENT),
            ("requestheader-username-headers", "X-Remote-User"),
            ("requestheader-group-headers", "X-Remote-Group"),
            ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
            ("proxy-client-cert-file", &file("front-proxy-client.crt")),
            ("proxy-client-key-file", &file("front-proxy-client.key")),
            // Service-account tokens
            ("service-account-issuer", &issuer),
            ("service-account-key-file", &file("service-account.pub")),
            ("service-account-signing-key-file", &file("service-account.key")),
            // By default tokens for an hour are valid for a year, for clients from before 2021 that never reload
            // them.
            ("service-account-extend-token-expiration", "false"),
            // etcd
            ("etcd-servers", ETCD_URL),
            ("etcd-cafile", &file("etcd-ca.crt")),
            ("etcd-certfile", &file("etcd-client.crt")),
            ("etcd-keyfile", &file("etcd-client.key")),
            ("encryption-provider-config", &file("encryption.yaml")),
            // Kubelets
            ("kubelet-certificate-authority", &file("ca.crt")),
            ("kubelet-client-certificate", &file("kubelet-client.crt")),
            ("kubelet-client-key", &file("kubelet-client.key")),
            ("kubelet-preferred-address-types", "InternalIP,Hostname"),
            // Audit
            ("audit-policy-file", &file("audit-policy.yaml")),
            ("audit-log-path", "/var/log/kubernetes/audit.log"),
            // Compression shrinks rotated files to less than a tenth, so the log takes at most 200 MB.
            ("audit-log-maxsize", "100"),
            ("audit-log-maxbackup", "10"),
            ("audit-log-maxage", "30"),
            ("audit-log-compress", "true"),
        ],
    );
    if cluster.config.join {
        command.push("--enable-bootstrap-token-auth=true".into());
    }
    let mut entry = vec![
        // Without etcd the API server would exit after 20 s, and sit in a crash loop when etcd is back. `/health`
        // succeeds on a learner, which rejects the API server's requests. It fails on a member with a full disk, which
        // still answers reads and can be repaired through the API.
        format!("--wait={ETCD_URL}/readyz"),
        format!("--wait-ca={}", file("etcd-ca.crt")),
        format!("--wait-cert={}", file("etcd-client.crt")),
        format!("--wait-key={}", file("etcd-client.key")),
    ];
    entry.extend(single_sign_on(cluster));
    Ok(Component {
        entry: Some(Entry::instance(entry)),
        secrets: secrets(keys, cluster.config.pod_security)?,
        host_dirs: vec![HostDir { name: "audit", path: "/var/log/kubernetes", writable: true }],
        env: vec![Env::Field(POD_UID, "metadata.uid")],
        probes: instance_probes(KUBE_APISERVER, API_PORT, API_SERVER_NAME, "/readyz"),
        cpu: 200,
        memory: 256,
        // The delay above, a minute for running requests, and a reserve.
        grace: 75,
        ..Component::new(KUBE_APISERVER, &cluster.images.kubernetes, Workload::ControllerDaemonSet, command)
    })
}

/// The admission plugins beyond Kubernetes' defaults. The API server does not start if a plugin is both enabled and
/// disabled.
fn admission_plugins(cluster: &Cluster) -> String {
    const DISABLE: &str = "disable-admission-plugins";
    let disabled = cluster.config.components.kube_apiserver.extra_args.get(DISABLE);
    let disabled: Vec<_> =
        disabled.iter().flat_map(|names| names.values()).map(ToString::to_string).collect();
    let is_disabled =
        |plugin: &str| disabled.iter().any(|names| names.split(',').any(|name| name.trim() == plugin));
    ADMISSION_PLUGINS.into_iter().filter(|plugin| !is_disabled(plugin)).collect::<Vec<_>>().join(",")
}

fn secrets(keys: &KeyStore, pod_security: PodSecurity) -> Result<BTreeMap<String, Secret>, MissingKey> {
    let mut files = keys.pair_files("tls", "kube-apiserver")?;
    files.extend(keys.pair_files("etcd-client", "kube-apiserver-etcd-client")?);
    files.extend(keys.pair_files("kubelet-client", KUBELET_CLIENT)?);
    files.extend(keys.pair_files("front-proxy-client", FRONT_PROXY_CLIENT)?);
    let ca = keys.ca(Authority::Kubernetes)?;
    // Clients that know only the CA's hash get the CA in the handshake.
    let chain = Secret::new(format!("{}{ca}", files["tls.crt"].expose()));
    let account = keys.service_account()?;
    let others = [
        ("ca.crt", keys.ca_file(Authority::Kubernetes)?),
        ("etcd-ca.crt", keys.ca_file(Authority::Etcd)?),
        ("front-proxy-ca.crt", keys.ca_file(Authority::FrontProxy)?),
        ("tls.crt", chain),
        ("service-account.pub", Secret::new(account.certificate.clone())),
        ("service-account.key", account.key.clone()),
        ("authentication.yaml", Secret::new(to_yaml(&authentication()))),
        ("encryption.yaml", encryption(&keys.encryption_keys()?)),
        ("audit-policy.yaml", Secret::new(audit_policy())),
        ("admission.yaml", Secret::new(admission(pod_security))),
    ];
    files.extend(others.map(|(name, content)| (name.to_owned(), content)));
    Ok(files)
}

/// Anonymous clients may only read the API server's health, for probes and load balancers.
fn authentication() -> Value {
    let paths: Vec<_> = ["/livez", "/readyz", "/healthz"].iter().map(|p| json!({ "path": p })).collect();
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "anonymous": { "enabled": true, "conditions": paths },
    })
}

/// Puts the user's authenticators into the pod. In the node's file, a bad one would keep the checkpoint from starting too.
fn single_sign_on(cluster: &Cluster) -> Option<String> {
    let mut config = authentication();
    config["jwt"] = Some(cluster.config.api.authenticators()).filter(|all| !all.is_empty())?.into();
    // The kubelet expands `$(NAME)`.
    Some(format!("--file=authentication-config={config}").replace('$', "$$"))
}

fn encryption(keys: &[(String, Secret)]) -> Secret {
    let keys: Vec<_> =
        keys.iter().map(|(name, key)| json!({ "name": name, "secret": key.expose() })).collect();
    Secret::new(to_yaml(&json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{
            "resources": ["secrets"],
            // `identity` reads Secrets from before there was a key.
            "providers": [
                { "secretbox": { "keys": keys } },
                { "identity": {} },
            ],
        }],
    })))
}

/// Pod Security for namespaces without labels, and a limit of events per namespace: pods that fail in a loop must not
/// fill etcd, nor displace other namespaces' events.
fn admission(pod_security: PodSecurity) -> String {
    let warned = pod_security.max(PodSecurity::Baseline);
    to_yaml(&json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [
            { "name": "PodSecurity", "configuration": {
                "apiVersion": "pod-security.admission.config.k8s.io/v1",
                "kind": "PodSecurityConfiguration",
                "defaults": { "enforce": pod_security, "audit": warned, "warn": warned },
            } },
            { "name": "EventRateLimit", "configuration": {
                "apiVersion": "eventratelimit.admission.k8s.io/v1alpha1",
                "kind": "Configuration",
                // A hundred starting pods cause about a thousand events within a minute.
                "limits": [{ "type": "Namespace", "qps": 50, "burst": 2000 }],
            } },
        ],
    }))
}

/// Logs all changes and all reads of Secrets, without contents. To save disk space it leaves out what a healthy
/// cluster writes all the time: leases, events, and status updates by kubelets and endpoint controllers.
fn audit_policy() -> String {
    let controller = |name: &str| format!("system:serviceaccount:kube-system:{name}");
    let endpoints = ["endpoint-controller", "endpointslice-controller", "endpointslicemirroring-controller"];
    to_yaml(&json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [
            { "level": "None", "resources": [{ "group": "coordination.k8s.io" }, { "group": "events.k8s.io" }, { "group": "", "resources": ["events"] }] },
            { "level": "None", "nonResourceURLs": ["/livez*", "/readyz*", "/healthz*", "/version", "/metrics"] },
            { "level": "Metadata", "verbs": ["get", "list", "watch"], "resources": [{ "group": "", "resources": ["secrets"] }] },
            // `kubectl exec` starts with a GET request.
            { "level": "Metadata", "resources": [{ "group": "", "resources": ["pods/exec", "pods/attach", "pods/portforward", "pods/proxy", "services/proxy", "nodes/proxy"] }] },
            { "level": "None", "verbs": ["get", "list", "watch"] },
            // NodeRestriction rejects updates of other nodes and their pods.
            { "level": "None", "userGroups": ["system:nodes"], "verbs": ["patch", "update"], "resources": [{ "group": "", "resources": ["nodes/status", "pods/status"] }] },
            { "level": "None", "users": endpoints.map(controller), "resources": [{ "group": "", "resources": ["endpoints"] }, { "group": "discovery.k8s.io" }] },
            { "level": "None", "verbs": ["create"], "resources": [{ "group": "authorization.k8s.io" }] },
            { "level": "Metadata" },
        ],
    }))
}

#[cfg(test)]
mod tests {
    use super::audit_policy;
    use crate::health::cis::audit_policy::{Request, level};

    #[test]
    fn audit_log_has_reads_of_secrets_and_unusual_writes_but_no_routine() {
        let policy = serde_saphyr::from_str(&audit_policy()).unwrap();
        let logged = |user, group, verb, api_group, resource| {
            level(&policy, &Request { user, group, verb, api_group, resource }) == "Metadata"
        };
        let slices = "discovery.k8s.io";
        let controller = "system:serviceaccount:kube-system:endpointslice-controller";
        for (user, group) in
            [("anna", "people"), ("system:serviceaccount:web:default", "system:serviceaccounts")]
        {
            assert!(logged(user, group, "watch", "", "secrets"));
            assert!(logged(user, group, "patch", "", "nodes/status"));
            assert!(logged(user, group, "update", slices, "endpointslices"));
            assert!(!logged(user, group, "watch", "", "pods"));
        }
        assert!(!logged("system:node:a", "system:nodes", "patch", "", "nodes/status"));
        assert!(!logged("system:node:a", "system:nodes", "update", "coordination.k8s.io", "leases"));
        assert!(logged("system:node:a", "system:nodes", "update", slices, "endpointslices"));
        assert!(!logged(controller, "system:serviceaccounts", "update", slices, "endpointslices"));
    }
}
