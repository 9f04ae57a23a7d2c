//! The certificates and private files that make a node a controller. They are requested when they are missing or about to
//! expire. Usually the node has renewed them before, as it has the CAs.

use std::io;
use std::path::{Path, PathBuf};

use kayak_core::base::names::{
    AGENT_SIGNER, AGENT_USER_PREFIX, CONTROLLER_AGENTS_GROUP, ETCD_CLIENT_SIGNER, ETCD_MEMBER_SIGNER,
    SHARED_SECRETS_SIGNER,
};
use kayak_core::base::paths::CA_FILE;
use kayak_core::object::short_digest;
use kayak_core::pki;
use kube::Client;
use rcgen::{KeyPair, PublicKeyData as _};
use time::{Duration, OffsetDateTime};
use x509_parser::pem::{Pem, parse_x509_pem};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::request::{CertificateRequest, Issued, RequestError};
use crate::control_plane::shared_secrets::{self, SharedSecretsError};
use crate::system::files;

const RENEW_BEFORE: Duration = Duration::days(60);
const BOTH: &[&str] = &["digital signature", "client auth", "server auth"];
const CLIENT: &[&str] = &["digital signature", "client auth"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum CredentialsError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("the certificate of etcd's member has no CA in its chain")]
    NoCa,
    #[error(transparent)]
    SharedSecrets(#[from] SharedSecretsError),
    #[error("the controller that answered does not have the current keys of the control plane yet")]
    Outdated,
}

pub(super) struct Credentials {
    /// The directory of etcd's certificates.
    pub(super) etcd: PathBuf,
    /// The agent's certificate and key, in one file.
    pub(super) agent: PathBuf,
}

impl Credentials {
    /// Requests the certificates that are missing or expire soon. Files are replaced one by one; if a certificate does
    /// not match its key, both are requested again.
    pub(super) async fn ensure(&self, client: &Client, node: &str) -> Result<(), CredentialsError> {
        let now = OffsetDateTime::now_utc();
        let request = async |signer, usages, common_name, organization| {
            CertificateRequest { signer, usages, common_name, organization }.send(client, node).await
        };
        let pairs = ["server", "peer"];
        if !pairs.iter().all(|pair| self.is_good(pair, now)) || !self.etcd.join("ca.crt").exists() {
            let issued = request(ETCD_MEMBER_SIGNER, BOTH, node.to_owned(), None).await?;
            let ca = ca(&issued.chain).ok_or(CredentialsError::NoCa)?;
            files::write_private(&self.etcd.join("ca.crt"), ca.as_bytes())?;
            pairs.iter().try_for_each(|pair| self.write_pair(pair, &issued))?;
        }
        if !self.is_good("health-client", now) {
            let user = pki::etcd_client().common_name;
            self.write_pair("health-client", &request(ETCD_CLIENT_SIGNER, CLIENT, user, None).await?)?;
        }
        if !is_good(&self.agent, &self.agent, now) {
            let user = format!("{AGENT_USER_PREFIX}{node}");
            let issued = request(AGENT_SIGNER, CLIENT, user, Some(CONTROLLER_AGENTS_GROUP)).await?;
            files::write_private(&self.agent, format!("{}{}", issued.chain, issued.key).as_bytes())?;
        }
        Ok(())
    }

    /// Requests the control plane's private files, unless the node has those with this digest.
    pub(super) async fn ensure_shared_secrets(
        &self,
        client: &Client,
        node: &str,
        expected: &str,
    ) -> Result<(), CredentialsError> {
        let root = shared_secrets::directory();
        if shared_secrets::digest(&shared_secrets::read(root)?) == expected {
            return Ok(());
        }
        let ca = fs_err::read_to_string(CA_FILE)?;
        let request = CertificateRequest {
            signer: SHARED_SECRETS_SIGNER,
            usages: &["data encipherment"],
            common_name: node.into(),
            organization: None,
        };
        let answer = request.send(client, node).await?;
        let files = shared_secrets::open(&answer.chain, &answer.key, &ca)?;
        if shared_secrets::digest(&files) != expected {
            return Err(CredentialsError::Outdated);
        }
        Ok(shared_secrets::write(root, &files)?)
    }

    pub(super) fn remove(&self) -> Result<(), CredentialsError> {
        shared_secrets::remove(shared_secrets::directory())?;
        files::remove(&self.etcd)?;
        Ok(files::remove(&self.agent)?)
    }

    /// Returns the digest of etcd's CA. etcd must restart when it changes, but reads other certificates again.
    pub(super) fn digest(&self) -> Result<String, CredentialsError> {
        Ok(short_digest(&fs_err::read(self.etcd.join("ca.crt"))?))
    }

    fn is_good(&self, pair: &str, now: OffsetDateTime) -> bool {
        let file = |kind: &str| self.etcd.join(format!("{pair}.{kind}"));
        is_good(&file("crt"), &file("key"), now)
    }

    fn write_pair(&self, pair: &str, issued: &Issued) -> io::Result<()> {
        files::write_private(&self.etcd.join(format!("{pair}.key")), issued.key.as_bytes())?;
        files::write_private(&self.etcd.join(format!("{pair}.crt")), issued.chain.as_bytes())
    }
}

/// Returns the last certificate of a chain; `None` if there is only one.
fn ca(chain: &str) -> Option<&str> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    let last = chain.rfind(BEGIN)?;
    chain[..last].contains(BEGIN).then(|| &chain[last..])
}

/// Whether the certificate exists, does not expire soon, and matches the key.
fn is_good(certificate: &Path, key: &Path, now: OffsetDateTime) -> bool {
    let read = |path: &Path| std::fs::read(path).ok();
    let of = |text: Vec<u8>| {
        let (_, pem) = parse_x509_pem(&text).ok()?;
        let (_, certificate) = X509Certificate::from_der(&pem.contents).ok()?;
        Some((certificate.validity().not_after.to_datetime(), certificate.public_key().raw.to_vec()))
    };
    let (Some((end, public)), Some(key)) = (read(certificate).and_then(of), read(key)) else { return false };
    let key =
        Pem::iter_from_buffer(&key).filter_map(Result::ok).find(|pem| pem.label.ends_with("PRIVATE KEY"));
    let key = key.and_then(|pem| KeyPair::try_from(pem.contents.as_slice()).ok());
    end - now > RENEW_BEFORE && key.is_some_and(|key| key.subject_public_key_info() == public)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, date_time_ymd};

    use super::*;

    #[test]
    fn certificate_is_good_with_its_key_until_it_expires_soon() {
        let root = tempfile::tempdir().unwrap();
        let both = root.path().join("agent.pem");
        let (own, other) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(2030, 6, 1);
        let certificate = params.self_signed(&own).unwrap().pem();
        let good = |month| is_good(&both, &both, date_time_ymd(2030, month, 1));
        assert!(!good(1), "it does not exist");
        std::fs::write(&both, format!("{certificate}{}", own.serialize_pem())).unwrap();
        assert!(good(1) && good(3) && !good(5));
        std::fs::write(&both, format!("{certificate}{}", other.serialize_pem())).unwrap();
        assert!(!good(1), "the key does not match");
        assert_eq!(ca(&certificate), None, "there is no chain");
        let chain = format!("{certificate}-----BEGIN CERTIFICATE-----\nCA\n-----END CERTIFICATE-----\n");
        assert!(ca(&chain).unwrap().contains("\nCA\n"));
    }
}
