//! Follows the cluster's CA on a machine that joined. `kayak certs rotate-ca` replaces it, and writes the files of its own
//! machine's nodes only.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kayak_core::base::chain::chain;
use kayak_core::base::names::{CA_ANNOTATION, CA_KEY, SHARED_SECRETS_CONFIG_MAP};
use kayak_core::base::paths::{AGENT_KUBECONFIG, CA_FILE, KUBELET_KUBECONFIG, KUBELET_PKI};
use kayak_core::object::short_digest;
use kube::Client;
use kube::config::Kubeconfig;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::json;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::request::{CertificateRequest, Issued, RequestError};
use crate::client::cluster::{self, ClusterError};
use crate::client::mirror::{self, Data, Mirror};
use crate::client::tls::{self, TlsError};
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "cluster CA";
/// Each attempt may request a certificate.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum AuthorityError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Certificate(#[from] TlsError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the controller manager still signs with the former CA")]
    FormerCa,
}

pub(crate) async fn run(node: String, status_store: StatusStore) {
    let secrets = mirror::config_map(KUBELET_KUBECONFIG, SHARED_SECRETS_CONFIG_MAP, &status_store);
    loop {
        let Err(error) = follow(&node, secrets.clone(), &status_store).await;
        let sentence = format!("The node may not follow changes of the cluster's CA: {}.", chain(&error));
        match &error {
            // For a moment of each rotation.
            AuthorityError::FormerCa => tracing::info!("{sentence}"),
            _ => status_store.trouble(SUBJECT, &sentence),
        }
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
    }
}

async fn follow(
    node: &str,
    mut secrets: Mirror<Data>,
    status_store: &StatusStore,
) -> Result<Infallible, AuthorityError> {
    loop {
        // A cluster of format 1 does not publish the CA.
        let Some(ca) = secrets.next().await.pop().and_then(|mut data| data.remove(CA_KEY)) else { continue };
        if adopt(Path::new("/"), &ca)? {
            tracing::info!("the cluster's CA has changed");
        }
        renew(&cluster::client(KUBELET_KUBECONFIG).await?, node, &ca).await?;
        // `kayak certs rotate-ca` waits for this.
        cluster::annotate_node(node, json!({ CA_ANNOTATION: short_digest(ca.as_bytes()) })).await?;
        status_store.resolved(SUBJECT);
    }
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
