//! Collects the facts for the CIS benchmark from the nodes of this machine, the API, and this machine's files.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use camino::Utf8Path;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use kayak_core::cluster::Cluster;
use kayak_core::health::cis::{ClusterFacts, FileFact};
use kayak_core::render::assets::KUBECONFIG;
use kube::Api;
use kube::api::PostParams;
use serde_json::Value;

use crate::api::{self, ApiError};
use crate::driver::Driver;
use crate::health::audit::{self, AuditError};
use crate::host::is_root;
use crate::store::asset_dir;

const KINDS: [(&str, &str); 9] = [
    ("v1", "Namespace"),
    ("v1", "Node"),
    ("v1", "Pod"),
    ("v1", "ServiceAccount"),
    ("networking.k8s.io/v1", "NetworkPolicy"),
    ("rbac.authorization.k8s.io/v1", "ClusterRole"),
    ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding"),
    ("rbac.authorization.k8s.io/v1", "Role"),
    ("rbac.authorization.k8s.io/v1", "RoleBinding"),
];

#[derive(Debug, thiserror::Error)]
pub enum CisError {
    #[error(transparent)]
    Node(#[from] AuditError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("failed to get the administrator's groups from the API")]
    Administrator(#[source] Box<kube::Error>),
    #[error(transparent)]
    File(#[from] io::Error),
}

/// `assets` is the cluster's asset directory.
pub async fn collect(
    cluster: &Cluster,
    assets: &Utf8Path,
    driver: &dyn Driver,
) -> Result<ClusterFacts, CisError> {
    let mut facts = ClusterFacts::default();
    for node in &cluster.nodes {
        facts.nodes.push(audit::run(cluster, node, driver, "inspect").await?);
    }
    let client = api::client(&fs_err::read_to_string(asset_dir::kubeconfig(assets))?).await?;
    facts.objects = objects(&client).await?;
    let administrator = api::client(&fs_err::read_to_string(assets.join(KUBECONFIG))?).await?;
    facts.admin_groups = groups(administrator).await?;
    facts.admin_files = files(&assets.join("auth"))?;
    Ok(facts)
}

async fn objects(client: &kube::Client) -> Result<BTreeMap<&'static str, Vec<Value>>, CisError> {
    let mut objects = BTreeMap::new();
    for (version, kind) in KINDS {
        objects.insert(kind, api::list(client, version, kind).await?);
    }
    Ok(objects)
}

async fn groups(administrator: kube::Client) -> Result<Vec<String>, CisError> {
    let reviews: Api<SelfSubjectReview> = Api::all(administrator);
    let review = reviews.create(&PostParams::default(), &SelfSubjectReview::default()).await;
    let status = review.map_err(|source| CisError::Administrator(Box::new(source)))?.status;
    Ok(status.and_then(|status| status.user_info?.groups).unwrap_or_default())
}

fn files(directory: &Utf8Path) -> Result<Vec<FileFact>, CisError> {
    let fact = |entry: io::Result<fs_err::DirEntry>| {
        let path = entry?.path();
        let found = fs_err::metadata(&path)?;
        // The administrator of a cluster with `machines` need not be root.
        let is_own = !is_root() && found.uid() == rustix::process::geteuid().as_raw();
        let (user, group) = if is_own { (0, 0) } else { (found.uid(), found.gid()) };
        Ok(FileFact::new(&path.to_string_lossy(), found.mode(), user, group))
    };
    fs_err::read_dir(directory)?.map(fact).collect()
}
