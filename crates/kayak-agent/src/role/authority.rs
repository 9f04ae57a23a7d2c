//! Follows the cluster's CA on a machine that joined. `kayak certs rotate-ca` replaces it, and writes the files of its own
//! machine's nodes only.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kayak_core::chain::chain;
use kayak_core::names::{CA_ANNOTATION, CA_KEY, SHARED_SECRETS_CONFIG_MAP};
use kayak_core::object::short_digest;
use kayak_core::paths::{AGENT_KUBECONFIG, CA_FILE, KUBELET_KUBECONFIG, KUBELET_PKI};
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use kube::config::Kubeconfig;
use kube::runtime::watcher;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::json;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::request::{CertificateRequest, Issued, RequestError};
use crate::cluster::{self, ApiError, ClusterError};
use crate::files;
use crate::status::StatusStore;
use crate::tls::{self, TlsError};

const SUBJECT: &str = "cluster CA";
const RETRY: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum AuthorityError {
    #[error(transparent)]
    Cluster(ClusterError),
    #[error("failed to watch the ConfigMap `{SHARED_SECRETS_CONFIG_MAP}`")]
    Watch(#[source] ApiError),
    #[error("the watch of the ConfigMap `{SHARED_SECRETS_CONFIG_MAP}` ended")]
    Ended,
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the controller manager still signs with the former CA")]
    FormerCa,
    #[error("failed to annotate this node's object")]
    Annotate(#[source] ApiError),
}

pub(crate) async fn run(node: String, status_store: StatusStore) {
    loop {
        let Err(error) = follow(&node, &status_store).await else { continue };
        let sentence = format!("The node may not follow changes of the cluster's CA: {}.", chain(&error));
        match &error {
            AuthorityError::Watch(source) if source.is_passing() => {
                status_store.passing_trouble(SUBJECT, &sentence);
            }
            // For a moment of each rotation.
            AuthorityError::FormerCa => tracing::info!("{sentence}"),
            _ => status_store.trouble(SUBJECT, &sentence),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns when the CA has changed: then it needs another client.
async fn follow(node: &str, status_store: &StatusStore) -> Result<(), AuthorityError> {
    let client = cluster::client(KUBELET_KUBECONFIG).await.map_err(AuthorityError::Cluster)?;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let mut states = pin!(watcher::watch_object(maps, SHARED_SECRETS_CONFIG_MAP));
    while let Some(state) = states.next().await {
        let map = match state.map_err(ApiError::from) {
            Err(error) if error.is_expired() => continue,
            state => state.map_err(AuthorityError::Watch)?,
        };
        // Earlier versions of kayak do not publish it.
        let Some(ca) = map.and_then(|map| map.data?.remove(CA_KEY)) else { continue };
        if adopt(Path::new("/"), &ca)? {
            tracing::info!("the cluster's CA has changed");
            return Ok(());
        }
        renew(&client, node, &ca).await?;
        annotate(&client, node, &ca).await?;
        status_store.resolved(SUBJECT);
    }
    Err(AuthorityError::Ended)
}

/// Writes the CA into all files that contain it. Returns whether it is another one.
fn adopt(root: &Path, ca: &str) -> io::Result<bool> {
    let path = |path: &str| root.join(path.trim_start_matches('/'));
    if files::read_if_exists(&path(CA_FILE))?.is_some_and(|former| former == ca.as_bytes()) {
        return Ok(false);
    }
    for kubeconfig in [KUBELET_KUBECONFIG, AGENT_KUBECONFIG].map(path) {
        let Some(text) = files::read_if_exists(&kubeconfig)? else { continue };
        let text = String::from_utf8_lossy(&text);
        let parsed = Kubeconfig::from_yaml(&text).map_err(io::Error::other)?;
        let former = parsed.clusters.into_iter().find_map(|named| named.cluster?.certificate_authority_data);
        let former =
            former.ok_or_else(|| io::Error::other(format!("`{}` has no CA", kubeconfig.display())))?;
        // The rest stays as kayak has rendered it.
        files::write_private(&kubeconfig, text.replace(&former, &BASE64.encode(ca)).as_bytes())?;
    }
    // Last, so that an interruption is repeated.
    files::write_private(&path(CA_FILE), ca.as_bytes())?;
    Ok(true)
}

/// Requests new certificates for the kubelet, unless the current CA has signed them.
async fn renew(client: &Client, node: &str, ca: &str) -> Result<(), AuthorityError> {
    let pki = Path::new(KUBELET_PKI);
    let current = pki.join("kubelet-client-current.pem");
    if is_signed_by(&tls::certificates(&current)?[0], ca) {
        return Ok(());
    }
    let request = CertificateRequest {
        signer: "kubernetes.io/kube-apiserver-client-kubelet",
        usages: &["digital signature", "client auth"],
        common_name: format!("system:node:{node}"),
        organization: Some("system:nodes"),
    };
    let Issued { chain, key } = request.send(client, node).await?;
    if !CertificateDer::from_pem_slice(chain.as_bytes()).is_ok_and(|issued| is_signed_by(&issued, ca)) {
        return Err(AuthorityError::FormerCa);
    }
    // The kubelet requests another serving certificate when it restarts, which it does for the next file.
    files::remove(&pki.join("kubelet-server-current.pem"))?;
    files::write_private(&pki.join("kubelet-client-first.pem"), format!("{chain}{key}").as_bytes())?;
    Ok(files::link(&current, Path::new("kubelet-client-first.pem"))?)
}

/// Whether the first certificate in `ca` has signed a certificate.
fn is_signed_by(certificate: &CertificateDer<'_>, ca: &str) -> bool {
    let Ok(ca) = CertificateDer::from_pem_slice(ca.as_bytes()) else { return false };
    match (X509Certificate::from_der(certificate), X509Certificate::from_der(&ca)) {
        (Ok((_, certificate)), Ok((_, ca))) => certificate.verify_signature(Some(ca.public_key())).is_ok(),
        _ => false,
    }
}

/// Reports to `kayak certs rotate-ca` that the node has followed.
async fn annotate(client: &Client, node: &str, ca: &str) -> Result<(), AuthorityError> {
    let patch = json!({ "metadata": { "annotations": { CA_ANNOTATION: short_digest(ca.as_bytes()) } } });
    let nodes: Api<Node> = Api::all(client.clone());
    let patched = nodes.patch_metadata(node, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map(drop).map_err(|source| AuthorityError::Annotate(source.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::authority;

    #[test]
    fn another_ca_is_written_to_all_files_once() {
        let root = tempfile::tempdir().unwrap();
        let path = |path: &str| root.path().join(path.trim_start_matches('/'));
        let kubeconfig = |ca: &str| {
            format!(
                "clusters:\n- name: a\n  cluster:\n    certificate-authority-data: >-\n      {}\n    server: a\n",
                BASE64.encode(ca)
            )
        };
        files::write(&path(CA_FILE), b"old").unwrap();
        files::write(&path(KUBELET_KUBECONFIG), kubeconfig("old").as_bytes()).unwrap();
        assert!(!adopt(root.path(), "old").unwrap());
        assert!(adopt(root.path(), "new old").unwrap());
        assert!(!adopt(root.path(), "new old").unwrap());
        let written = std::fs::read_to_string(path(KUBELET_KUBECONFIG)).unwrap();
        assert_eq!(written, kubeconfig("new old"));
        assert!(!path(AGENT_KUBECONFIG).exists());
    }

    #[test]
    fn only_the_first_ca_counts_as_the_signer() {
        let (old, new) = (authority(), authority());
        let certificate = CertificateDer::from_pem_slice(old.pem().as_bytes()).unwrap();
        assert!(is_signed_by(&certificate, &format!("{}{}", old.pem(), new.pem())));
        assert!(!is_signed_by(&certificate, &format!("{}{}", new.pem(), old.pem())));
        assert!(!is_signed_by(&certificate, "no certificate"));
    }
}
