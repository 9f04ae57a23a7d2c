//! All files of a cluster. Users may compare and edit them between `kayak render` and `kayak start`.

mod by_hand;

pub use crate::render::node_files::{Content, is_seed};
pub use by_hand::{Edited, RENDERED, Rendered};

use std::collections::BTreeMap;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use camino::Utf8Path;

use crate::base::format::{self, FormatError};
use crate::base::names::{COREDNS, TEMPORARY_PREFIX};
use crate::base::paths::{MANIFEST_DIR, SECRETS_DIR};
use crate::cluster::{self, Cluster, MachineFacts};
use crate::object::{Object, ObjectError, ObjectId, to_yaml};
use crate::pki::{KeyStore, MissingKey, SUPER_ADMIN};
use crate::render::component::{self, Component, coredns};
use crate::render::{access, kubeconfig, monitoring, node_files, registry, shared_secrets, workload};

/// The resolved [`Cluster`].
pub const CLUSTER_FILE: &str = "cluster.json";
pub const KUBECONFIG: &str = "auth/kubeconfig";
/// kayak's own kubeconfig, which works without RBAC objects.
pub const SUPER_KUBECONFIG: &str = "auth/super-admin.kubeconfig";

#[derive(Debug, thiserror::Error)]
pub enum AssetsError {
    #[error("the directory has no `{CLUSTER_FILE}`: use one that `kayak render` wrote")]
    NoCluster,
    #[error("`{CLUSTER_FILE}` cannot be read")]
    Cluster(#[source] FormatError),
    #[error("`{path}` cannot be read")]
    Manifest {
        path: String,
        #[source]
        source: ObjectError,
    },
    #[error("`{0}` is not UTF-8")]
    NotText(String),
}

#[derive(Clone, PartialEq)]
pub struct Assets {
    pub cluster: Cluster,
    /// Files by their path in the asset directory.
    pub files: BTreeMap<String, Content>,
}

impl Assets {
    /// The text of kayak's own kubeconfig, or of the administrator's in assets of format 1. Without either it
    /// is empty, and creating a client fails.
    pub fn kubeconfig(&self) -> String {
        match self.files.get(SUPER_KUBECONFIG).or_else(|| self.files.get(KUBECONFIG)) {
            Some(Content::File(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
            Some(Content::Link(_)) | None => String::new(),
        }
    }

    /// Renders a cluster. The same cluster and keys give the same bytes.
    pub fn render(cluster: &Cluster, keys: &KeyStore) -> Result<Self, MissingKey> {
        let mut files = BTreeMap::new();
        let mut put = |path: String, text: &str| {
            files.insert(path, Content::File(text.as_bytes().to_vec()));
        };
        put(CLUSTER_FILE.into(), &format::write(cluster).unwrap_or_default());
        for (path, id) in [(KUBECONFIG, "admin"), (SUPER_KUBECONFIG, SUPER_ADMIN)] {
            put(path.into(), kubeconfig::administrator(cluster, keys, id)?.expose());
        }
        for (id, pair) in &keys.pairs {
            put(format!("tls/{id}.crt"), &pair.certificate);
            // A machine that joined has no CA keys.
            if !pair.key.expose().is_empty() {
                put(format!("tls/{id}.key"), pair.key.expose());
            }
        }
        if cluster.joined.is_none() {
            Self::render_control_plane(cluster, keys, &mut put)?;
        }
        for node in &cluster.nodes {
            for (path, content) in node_files::files(cluster, node, keys)? {
                files.insert(format!("nodes/{}{path}", node.name), content);
            }
        }
        let rendered = serde_json::to_vec_pretty(&Rendered::of(&files)).unwrap_or_default();
        files.insert(RENDERED.into(), Content::File(rendered));
        Ok(Self { cluster: cluster.clone(), files })
    }

    /// The files that machines which joined do not have.
    fn render_control_plane(
        cluster: &Cluster,
        keys: &KeyStore,
        put: &mut impl FnMut(String, &str),
    ) -> Result<(), MissingKey> {
        for (name, content) in keys.root_files()? {
            put(format!("tls/{name}"), content.expose());
        }
        for (path, text) in keys.given_files() {
            put(path, &text);
        }
        for component in component::temporary(cluster, keys)? {
            let name = component.name;
            put(format!("bootstrap-manifests/{name}.yaml"), &to_yaml(&workload::temporary_pod(&component)));
        }
        for (path, object) in manifests(cluster, keys)? {
            let mut text = String::new();
            for object in object {
                text.push_str("---\n");
                text.push_str(&to_yaml(object.value()));
            }
            put(format!("manifests/{path}.yaml"), &text);
        }
        Ok(())
    }

    /// Checks files from an asset directory.
    pub fn from_files(files: BTreeMap<String, Content>) -> Result<Self, AssetsError> {
        let Some(Content::File(facts)) = files.get(CLUSTER_FILE) else { return Err(AssetsError::NoCluster) };
        let cluster = format::read(facts).map_err(AssetsError::Cluster)?;
        let assets = Self { cluster, files };
        assets.objects()?;
        Ok(assets)
    }

    /// Returns the cluster's objects in the order of applying.
    pub fn objects(&self) -> Result<Vec<Object>, AssetsError> {
        let mut objects = Vec::new();
        for (path, content) in self.below("manifests/").filter(|(path, _)| is_manifest(path)) {
            let Content::File(bytes) = content else { continue };
            let text = std::str::from_utf8(bytes).map_err(|_| AssetsError::NotText(path.into()))?;
            let parsed = Object::parse_all(text)
                .map_err(|source| AssetsError::Manifest { path: path.into(), source })?;
            // Users who edit a manifest do not update its digest.
            objects.extend(parsed.into_iter().map(Object::stamped_throughout));
        }
        Ok(objects)
    }

    /// Restores users' edits after rendering.
    pub fn keep(&mut self, edited: &Edited) {
        for (path, content) in edited {
            match content {
                Some(content) => self.files.insert(path.clone(), content.clone()),
                None => self.files.remove(path),
            };
        }
    }

    /// Replaces texts such as certificates in all files, also where they are in base64. Nothing is rendered again: a newer
    /// kayak would render other manifests.
    pub fn replace(&mut self, texts: &BTreeMap<String, String>) {
        let edited = self.rendered().edited(&self.files);
        let texts: Vec<_> = texts
            .iter()
            .flat_map(|(old, new)| [(old.clone(), new.clone()), (BASE64.encode(old), BASE64.encode(new))])
            .collect();
        for content in self.files.values_mut() {
            let Content::File(bytes) = content else { continue };
            let Ok(text) = std::str::from_utf8(bytes) else { continue };
            let new = texts.iter().fold(text.to_owned(), |text, (old, new)| text.replace(old, new));
            *bytes = new.into_bytes();
        }
        // The file with the digests is optional.
        if self.files.contains_key(RENDERED) {
            let rendered = self.rendered().after_change(&self.files, &edited);
            let rendered = serde_json::to_vec_pretty(&rendered).unwrap_or_default();
            self.files.insert(RENDERED.into(), Content::File(rendered));
        }
    }

    /// Replaces the name servers by the machine's present ones: they change with the network that the machine is in.
    pub fn follow_nameservers(&mut self, machine: &MachineFacts) {
        let new = cluster::nameservers(&self.cluster.config, machine);
        let old = std::mem::replace(&mut self.cluster.nameservers, new.clone());
        // At boot, the machine may have none yet.
        if old == new || old.is_empty() || new.is_empty() {
            self.cluster.nameservers = old;
            return;
        }
        let texts = |servers: &Vec<IpAddr>| {
            let json = serde_json::to_string_pretty(servers).unwrap_or_default().replace('\n', "\n  ");
            [format!("\n  \"nameservers\": {json}"), coredns::forward_to(servers)]
        };
        let inputs = self.inputs_of_dns();
        self.replace(&texts(&old).into_iter().zip(texts(&new)).collect());
        // Restarts the pods of CoreDNS, which would read their new configuration after minutes only.
        self.replace(&inputs.into_iter().zip(self.inputs_of_dns()).collect());
    }

    /// Returns the digest of CoreDNS's files that its pods have as an annotation.
    fn inputs_of_dns(&self) -> Option<String> {
        let config = ObjectId::in_system("v1", "ConfigMap", COREDNS);
        let config = self.objects().ok()?.into_iter().find(|object| object.id() == config)?;
        let files = config.value()["data"].as_object()?.iter();
        Some(workload::digest(files.filter_map(|(name, content)| Some((name.as_str(), content.as_str()?)))))
    }

    /// Returns the digests of the rendered files, or none if the assets lack that file.
    pub fn rendered(&self) -> Rendered {
        match self.files.get(RENDERED) {
            Some(Content::File(bytes)) => serde_json::from_slice(bytes).unwrap_or_default(),
            Some(Content::Link(_)) | None => Rendered::default(),
        }
    }

    /// Returns a node's files by their absolute paths there.
    pub fn node_files(&self, node: &str) -> BTreeMap<String, &Content> {
        self.below(&format!("nodes/{node}")).map(|(path, content)| (path.to_owned(), content)).collect()
    }

    /// Returns the temporary control plane's manifests by their absolute paths in a node.
    pub fn temporary_manifests(&self) -> impl Iterator<Item = (String, &Content)> {
        let manifests = self.below("bootstrap-manifests/").filter(|(path, _)| is_manifest(path));
        manifests.map(|(path, content)| (format!("{MANIFEST_DIR}/{TEMPORARY_PREFIX}{path}"), content))
    }

    fn below<'a>(&'a self, prefix: &str) -> impl Iterator<Item = (&'a str, &'a Content)> {
        let prefix = prefix.to_owned();
        self.files.iter().filter_map(move |(path, content)| Some((path.strip_prefix(&prefix)?, content)))
    }
}

/// Skips files that editors leave behind.
fn is_manifest(path: &str) -> bool {
    matches!(Utf8Path::new(path).extension(), Some("yaml" | "yml" | "json"))
}

/// Whether a file is secret. Such files get mode 0600 and are never shown.
pub fn is_secret(path: &str) -> bool {
    path.starts_with("auth/")
        || matches!(Utf8Path::new(path).extension(), Some("key" | "pem"))
        || path.ends_with("/kubeconfig")
        || path.ends_with(registry::LOGINS)
        || path.contains(SECRETS_DIR)
}

/// The cluster's objects by file name, which determines the order of applying.
fn manifests(cluster: &Cluster, keys: &KeyStore) -> Result<Vec<(String, Vec<Object>)>, MissingKey> {
    let components = component::self_hosted(cluster, keys)?;
    let each =
        |render: fn(&Component) -> Option<Object>| components.iter().filter_map(render).collect::<Vec<_>>();
    let mut facts = access::facts(cluster);
    facts.extend(shared_secrets::digest_object(cluster, keys)?);
    let mut manifests = vec![
        ("00-namespaces".to_owned(), access::namespaces()),
        ("01-rights".to_owned(), access::rights(cluster)),
        ("02-facts".to_owned(), facts),
        ("03-component-objects".to_owned(), component::extra_objects(cluster)),
        ("11-config".to_owned(), each(workload::config_map)),
    ];
    for component in &components {
        let workload = workload::workload(component, &cluster.config.controller_label).into_iter().collect();
        manifests.push((format!("20-{}", component.name), workload));
    }
    for (component, objects) in component::add_ons(cluster, keys)? {
        manifests.push((format!("04-{}", component.name), objects));
    }
    manifests
        .extend(monitoring::objects(&cluster.config).map(|objects| ("05-monitoring".to_owned(), objects)));
    for (_, objects) in &mut manifests {
        *objects = std::mem::take(objects).into_iter().map(|o| o.labelled().stamped()).collect();
    }
    // Without kayak's label, so that a node does not count as stale when it leaves the configuration.
    let joined: Vec<_> = access::joined_nodes(cluster).into_iter().map(Object::stamped).collect();
    manifests.extend((!joined.is_empty()).then(|| ("06-joined-nodes".to_owned(), joined)));
    Ok(manifests)
}
