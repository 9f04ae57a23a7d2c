//! The table of a cluster's certificates, and the store of the issued ones. `kayak-engine` issues them, as that needs
//! a clock and random numbers.

mod rotation;
mod uses;

pub use rotation::{Rotation, RotationStep};
pub use uses::{Use, use_of};

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use crate::base::names::{
    ADMINS_GROUP, AGENT_USER_PREFIX, AGENTS_GROUP, CONTROLLER_AGENTS_GROUP, METRICS_SERVER,
};
use crate::cluster::{Cluster, Node, Role};

pub const LEAF_DAYS: u32 = 365;
pub const CA_DAYS: u32 = 3650;
/// A name in the certificate of every API server.
pub const API_SERVER_NAME: &str = "kubernetes";
/// The certificate in the group `system:masters`, which needs no RBAC.
pub(crate) const SUPER_ADMIN: &str = "super-admin";
/// The API server as a client of kubelets: its user and its certificate.
pub(crate) const KUBELET_CLIENT: &str = "kube-apiserver-kubelet-client";
/// The API server as a client of aggregated API servers: its user and its certificate.
pub(crate) const FRONT_PROXY_CLIENT: &str = "front-proxy-client";

/// The file stem of the key pair that signs service accounts' tokens.
pub const SERVICE_ACCOUNT: &str = "service-account";
/// The file stem of the key that encrypts Secrets in etcd.
pub const ENCRYPTION: &str = "encryption";

/// The path of [`KeyStore::s3_credentials`] in the asset directory.
pub const S3_CREDENTIALS: &str = "auth/s3.env";
/// The suffix of a root's successor until it signs.
pub const NEXT: &str = ".next";

/// Returns the names of the files in [`KeyStore::root_files`].
pub fn root_file_names() -> impl Iterator<Item = String> {
    let cas =
        Authority::ALL.into_iter().flat_map(|ca| ["crt", "key"].map(|kind| format!("{}.{kind}", ca.id())));
    cas.chain([
        format!("{SERVICE_ACCOUNT}.pub"),
        format!("{SERVICE_ACCOUNT}.key"),
        format!("{ENCRYPTION}.key"),
    ])
}

/// Whether an id or file stem is that of a CA or of a key on which the whole cluster depends.
pub fn is_root(id: &str) -> bool {
    let id = id.strip_suffix(NEXT).unwrap_or(id);
    [SERVICE_ACCOUNT, ENCRYPTION].contains(&id) || Authority::ALL.iter().any(|ca| ca.id() == id)
}

/// Whether a component's file is a certificate that a CA of the cluster signed, or its key. Kubernetes' components and
/// etcd read such files again when these change, so their renewal needs no restart.
pub fn is_leaf(file: &str) -> bool {
    file.rsplit_once('.').is_some_and(|(id, kind)| ["crt", "key"].contains(&kind) && !is_root(id))
}

/// Splits a text after each PEM block.
pub fn pem_blocks(text: &str) -> Vec<String> {
    let (mut blocks, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let end = rest.find("-----END ").and_then(|end| Some(end + rest[end..].find('\n')? + 1));
        let (block, others) = rest.split_at(end.unwrap_or(rest.len()));
        blocks.push(block.to_owned());
        rest = others;
    }
    blocks
}

/// A text that must not be shown, so it has neither `Debug` nor `Display`.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// Returns the text. Write it only to files of mode 0600, or to Secrets.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// A CA of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Authority {
    /// For the Kubernetes API.
    Kubernetes,
    /// For etcd's servers, peers and clients.
    Etcd,
    /// For the API server as a client of aggregated API servers.
    FrontProxy,
}

impl Authority {
    pub const ALL: [Self; 3] = [Self::Kubernetes, Self::Etcd, Self::FrontProxy];

    /// The file stem of the CA's certificate and key.
    pub fn id(self) -> &'static str {
        match self {
            Self::Kubernetes => "ca",
            Self::Etcd => "etcd-ca",
            Self::FrontProxy => "front-proxy-ca",
        }
    }

    pub fn common_name(self) -> &'static str {
        match self {
            Self::Kubernetes => "kubernetes",
            Self::Etcd => "etcd",
            Self::FrontProxy => "kubernetes-front-proxy",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
    /// For etcd's peers.
    Both,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateSpec {
    /// File stem under `tls/`.
    pub id: String,
    pub authority: Authority,
    /// The user's name in Kubernetes.
    pub common_name: String,
    /// The user's groups in Kubernetes.
    pub organizations: Vec<String>,
    pub usage: Usage,
    /// Subject alternative DNS names.
    pub names: Vec<String>,
    /// Subject alternative IP addresses.
    pub addresses: Vec<IpAddr>,
    pub days: u32,
}

/// Returns every leaf certificate of the cluster.
pub fn certificates(cluster: &Cluster) -> Vec<CertificateSpec> {
    use Authority::{Etcd, FrontProxy, Kubernetes};
    let mut table = vec![
        api_server(cluster),
        client(Kubernetes, KUBELET_CLIENT, KUBELET_CLIENT, &[]),
        // etcd compares names and addresses in a client's certificate with the connection, so clients' certificates
        // have none.
        client(Etcd, "kube-apiserver-etcd-client", "kube-apiserver-etcd-client", &[]),
        etcd_client(),
        client(FrontProxy, FRONT_PROXY_CLIENT, FRONT_PROXY_CLIENT, &[]),
        client(Kubernetes, "admin", "kubernetes-admin", &[ADMINS_GROUP]),
        // For kayak itself: it works without any role binding.
        client(Kubernetes, SUPER_ADMIN, "kubernetes-super-admin", &["system:masters"]),
        client(Kubernetes, "kube-controller-manager", "system:kube-controller-manager", &[]),
        client(Kubernetes, "kube-scheduler", "system:kube-scheduler", &[]),
        serving("kube-controller-manager-serving", "kube-controller-manager"),
        serving("kube-scheduler-serving", "kube-scheduler"),
        serving(METRICS_SERVER, &format!("{METRICS_SERVER}.kube-system.svc")),
    ];
    for node in &cluster.nodes {
        let name = node.name.as_str();
        let user = format!("system:node:{name}");
        let kubelet = client(Kubernetes, &format!("{name}-kubelet"), &user, &["system:nodes"]);
        table.push(CertificateSpec {
            id: format!("{name}-kubelet-serving"),
            usage: Usage::Server,
            names: vec![name.into()],
            addresses: node.addresses().collect(),
            ..kubelet.clone()
        });
        table.push(kubelet);
        if node.role == Role::Controller {
            table.push(client(
                Kubernetes,
                &agent_id(node),
                &format!("{AGENT_USER_PREFIX}{name}"),
                &[AGENTS_GROUP, CONTROLLER_AGENTS_GROUP],
            ));
            table.push(etcd_member(&etcd_member_id(node, "server"), node));
            table.push(etcd_member(&etcd_member_id(node, "peer"), node));
        }
    }
    table
}

fn api_server(cluster: &Cluster) -> CertificateSpec {
    let domain = &cluster.config.network.domain;
    let mut names = vec![
        API_SERVER_NAME.to_owned(),
        "kubernetes.default".into(),
        "kubernetes.default.svc".into(),
        format!("kubernetes.default.svc.{domain}"),
        "localhost".into(),
    ];
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into(), cluster.api_service_ip(), cluster.api_node_ip()];
    for node in cluster.possible_controllers() {
        names.push(node.name.clone());
        addresses.extend(node.addresses());
    }
    names.extend(cluster.config.api.name.iter().chain(&cluster.config.api.extra_names).cloned());
    addresses.extend(cluster.config.api.vip);
    addresses.extend(cluster.config.api.extra_addresses.iter().copied());
    CertificateSpec { names, addresses, ..serving("kube-apiserver", "kube-apiserver") }
}

fn client(authority: Authority, id: &str, user: &str, groups: &[&str]) -> CertificateSpec {
    CertificateSpec {
        id: id.into(),
        authority,
        common_name: user.into(),
        organizations: groups.iter().map(|&g| g.into()).collect(),
        usage: Usage::Client,
        names: Vec::new(),
        addresses: Vec::new(),
        days: LEAF_DAYS,
    }
}

fn serving(id: &str, name: &str) -> CertificateSpec {
    CertificateSpec {
        usage: Usage::Server,
        names: vec![name.into()],
        ..client(Authority::Kubernetes, id, name, &[])
    }
}

/// The client certificate of agents and probes for etcd.
pub fn etcd_client() -> CertificateSpec {
    client(Authority::Etcd, "etcd-health-client", "etcd-health-client", &[])
}

/// The id of the client certificate of a controller's agent. Other agents use that of the kubelet, which renews it.
pub(crate) fn agent_id(node: &Node) -> String {
    format!("{}-agent", node.name)
}

/// The id of an etcd member's certificate, for clients (`server`) or other members (`peer`).
pub fn etcd_member_id(node: &Node, what: &str) -> String {
    format!("{}-etcd-{what}", node.name)
}

pub fn etcd_member(id: &str, node: &Node) -> CertificateSpec {
    CertificateSpec {
        // etcd's gateway connects to its own client port with the server certificate.
        usage: Usage::Both,
        names: vec![node.name.clone(), "localhost".into()],
        addresses: [Ipv4Addr::LOCALHOST.into()].into_iter().chain(node.addresses()).collect(),
        ..client(Authority::Etcd, id, &node.name, &[])
    }
}

/// A certificate and its private key in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Pair {
    pub certificate: String,
    /// PKCS#8.
    pub key: Secret,
}

/// All keys and certificates of a cluster.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyStore {
    /// CAs by [`Authority::id`] and leaves by [`CertificateSpec::id`]. A CA's certificate may be followed by others, which
    /// are trusted too.
    pub pairs: BTreeMap<String, Pair>,
    /// The key pair that signs service-account tokens. `certificate` holds the *public key*: the API server rejects a
    /// PKCS#8 EC private key as `--service-account-key-file`.
    pub service_account: Option<Pair>,
    /// The keys that encrypt Secrets in etcd, one a line: 32 bytes in base64, after a name and a colon. The first key of a
    /// cluster has no name.
    pub encryption_key: Option<Secret>,
    /// CAs and passwords of registries, by name.
    pub registries: BTreeMap<String, RegistryKeys>,
    /// The content of `backup.s3CredentialsFile`.
    pub s3_credentials: Option<Secret>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct RegistryKeys {
    pub ca: Option<String>,
    pub password: Option<Secret>,
}

#[derive(Debug, thiserror::Error)]
#[error("the key store holds no `{0}`")]
pub struct MissingKey(pub String);

impl KeyStore {
    pub fn pair(&self, id: &str) -> Result<&Pair, MissingKey> {
        self.pairs.get(id).ok_or_else(|| MissingKey(id.into()))
    }

    pub fn ca(&self, authority: Authority) -> Result<&str, MissingKey> {
        Ok(&self.pair(authority.id())?.certificate)
    }

    /// Returns a pair as the files `{name}.crt` and `{name}.key`.
    pub(crate) fn pair_files(&self, name: &str, id: &str) -> Result<BTreeMap<String, Secret>, MissingKey> {
        let Pair { certificate, key } = self.pair(id)?.clone();
        Ok([(format!("{name}.crt"), Secret::new(certificate)), (format!("{name}.key"), key)].into())
    }

    /// Returns the certificates to trust. Their order does not depend on which one signs, so that etcd's members do not
    /// restart for it.
    pub(crate) fn ca_file(&self, authority: Authority) -> Result<Secret, MissingKey> {
        let mut certificates = pem_blocks(self.ca(authority)?);
        certificates.sort();
        Ok(Secret::new(certificates.concat()))
    }

    pub fn service_account(&self) -> Result<&Pair, MissingKey> {
        self.service_account.as_ref().ok_or_else(|| MissingKey(SERVICE_ACCOUNT.into()))
    }

    pub fn encryption_key(&self) -> Result<&Secret, MissingKey> {
        self.encryption_key.as_ref().ok_or_else(|| MissingKey("encryption-key".into()))
    }

    /// Returns the keys that encrypt Secrets, by their names in etcd's data. The first one encrypts.
    pub(crate) fn encryption_keys(&self) -> Result<Vec<(String, Secret)>, MissingKey> {
        let named = |line: &str| {
            let (name, key) = line.split_once(':').unwrap_or(("kayak-1", line));
            (name.to_owned(), Secret::new(key.to_owned()))
        };
        Ok(self.encryption_key()?.expose().lines().map(named).collect())
    }

    /// Whether the store has all CAs and shared keys.
    pub fn has_roots(&self) -> bool {
        self.roots().iter().all(|(_, root)| root.is_some())
    }

    /// Returns the CAs and shared keys by their file names in `tls/`.
    pub fn root_files(&self) -> Result<BTreeMap<String, Secret>, MissingKey> {
        let account = self.service_account()?;
        let mut files = BTreeMap::from([
            (format!("{SERVICE_ACCOUNT}.pub"), Secret::new(account.certificate.clone())),
            (format!("{SERVICE_ACCOUNT}.key"), account.key.clone()),
            (format!("{ENCRYPTION}.key"), self.encryption_key()?.clone()),
        ]);
        for id in Authority::ALL.map(Authority::id) {
            files.extend(self.pair_files(id, id)?);
        }
        Ok(files)
    }

    /// Returns the copies of files that the configuration names, by their paths in the asset directory.
    pub fn given_files(&self) -> BTreeMap<String, String> {
        let text = |secret: &Option<Secret>| secret.as_ref().map(|secret| secret.expose().to_owned());
        let registries = self.registries.iter().flat_map(|(name, known)| {
            [
                (format!("registries/{name}.crt"), known.ca.clone()),
                (format!("registries/{name}.key"), text(&known.password)),
            ]
        });
        let files = registries.chain([(S3_CREDENTIALS.to_owned(), text(&self.s3_credentials))]);
        files.filter_map(|(path, text)| Some((path, text?))).collect()
    }

    /// Returns a CA's own certificate, without others that are trusted beside it.
    pub(crate) fn signer(&self, authority: Authority) -> Result<Pair, MissingKey> {
        let Pair { certificate, key } = self.pair(authority.id())?.clone();
        Ok(Pair { certificate: pem_blocks(&certificate).into_iter().next().unwrap_or_default(), key })
    }

    /// Returns the first CA or shared key that differs between two stores. Because of it one cluster rejects the
    /// other's certificates or tokens, or cannot decrypt its Secrets.
    pub fn differing_root(&self, other: &Self) -> Option<&'static str> {
        let both = self.roots().into_iter().zip(other.roots());
        let differ = |((_, ours), (_, theirs)): &(Root<'_>, Root<'_>)| {
            ours.zip(*theirs).is_some_and(|(ours, theirs)| ours.trim() != theirs.trim())
        };
        both.into_iter().find(differ).map(|((name, _), _)| name)
    }

    fn roots(&self) -> [Root<'_>; 5] {
        let ca = |ca: Authority| (ca.id(), self.pairs.get(ca.id()).map(|pair| pair.certificate.as_str()));
        let [kubernetes, etcd, front_proxy] = Authority::ALL.map(ca);
        let account = self.service_account.as_ref().map(|pair| pair.certificate.as_str());
        let encryption = self.encryption_key.as_ref().map(Secret::expose);
        [kubernetes, etcd, front_proxy, (SERVICE_ACCOUNT, account), (ENCRYPTION, encryption)]
    }
}

type Root<'a> = (&'static str, Option<&'a str>);
