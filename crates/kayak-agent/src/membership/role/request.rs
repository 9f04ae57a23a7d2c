//! Requests certificates from controllers' agents. The private key never leaves the node.

use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use kube::Client;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::runtime::wait::await_condition;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio::time::timeout;

use crate::client::cluster::ApiError;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("failed to make a key and a certificate request")]
    Key(#[source] rcgen::Error),
    #[error("failed to request a certificate of `{signer}`")]
    Create {
        signer: &'static str,
        #[source]
        source: ApiError,
    },
    #[error("failed to wait for the certificate of `{signer}`")]
    Wait {
        signer: &'static str,
        #[source]
        source: kube::runtime::wait::Error,
    },
    #[error("no controller has signed for `{signer}` within {} s", TIMEOUT.as_secs())]
    Timeout { signer: &'static str },
    #[error("a certificate of `{signer}` was denied: {reason}")]
    Denied { signer: &'static str, reason: String },
}

pub(super) struct CertificateRequest {
    pub(super) signer: &'static str,
    pub(super) usages: &'static [&'static str],
    pub(super) common_name: String,
    pub(super) organization: Option<&'static str>,
}

/// A certificate with its chain, and its key, both PEM.
pub(super) struct Issued {
    pub(super) chain: String,
    pub(super) key: String,
}

impl CertificateRequest {
    /// Creates the request, and waits for the certificate.
    pub(super) async fn send(&self, client: &Client, node: &str) -> Result<Issued, RequestError> {
        let signer = self.signer;
        let (pem, key) = self.encode().map_err(RequestError::Key)?;
        let requests: Api<CertificateSigningRequest> = Api::all(client.clone());
        let request = CertificateSigningRequest {
            metadata: ObjectMeta {
                generate_name: Some(format!("kayak-controller-{node}-")),
                ..ObjectMeta::default()
            },
            spec: CertificateSigningRequestSpec {
                request: ByteString(pem.into_bytes()),
                signer_name: signer.into(),
                usages: Some(self.usages.iter().map(|&usage| usage.to_owned()).collect()),
                ..CertificateSigningRequestSpec::default()
            },
            status: None,
        };
        let created = requests.create(&PostParams::default(), &request).await;
        let created = created.map_err(|source| RequestError::Create { signer, source: source.into() })?;
        let name = created.metadata.name.unwrap_or_default();
        let is_done = |request: Option<&CertificateSigningRequest>| request.and_then(outcome).is_some();
        let done = timeout(TIMEOUT, await_condition(requests, &name, is_done)).await;
        let done = done
            .map_err(|_| RequestError::Timeout { signer })?
            .map_err(|source| RequestError::Wait { signer, source })?;
        match done.as_ref().and_then(outcome) {
            Some(Ok(chain)) => Ok(Issued { chain, key: key.serialize_pem() }),
            Some(Err(reason)) => Err(RequestError::Denied { signer, reason }),
            None => Err(RequestError::Timeout { signer }),
        }
    }

    fn encode(&self) -> Result<(String, KeyPair), rcgen::Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if let Some(organization) = self.organization {
            params.distinguished_name.push(DnType::OrganizationName, organization);
        }
        params.distinguished_name.push(DnType::CommonName, self.common_name.as_str());
        Ok((params.serialize_request(&key)?.pem()?, key))
    }
}

/// Returns the certificate, or the reason why there is none; `None` while the request is pending.
fn outcome(request: &CertificateSigningRequest) -> Option<Result<String, String>> {
    let status = request.status.as_ref()?;
    if let Some(certificate) = &status.certificate {
        return Some(Ok(String::from_utf8_lossy(&certificate.0).into_owned()));
    }
    let mut conditions = status.conditions.iter().flatten();
    let refused = conditions.find(|it| matches!(it.type_.as_str(), "Denied" | "Failed"))?;
    let reason = refused.message.clone().or_else(|| refused.reason.clone());
    Some(Err(reason.unwrap_or_else(|| "no reason is given".into())))
}
