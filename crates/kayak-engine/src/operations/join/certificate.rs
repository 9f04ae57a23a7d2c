//! Requests a node's first certificate with a join token. A controller's agent approves it, and the controller manager
//! signs it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec};
use kayak_core::base::names::ADDRESS_ANNOTATION;
use kayak_core::pki::{Pair, Secret};
use kayak_core::render::invitation::CERTIFICATE_WITHIN;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::runtime::wait::{Condition, await_condition};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio::time::timeout;

use super::{JoinClient, JoinError, ask};

const TIMEOUT: Duration = Duration::from_secs(CERTIFICATE_WITHIN as u64);

impl JoinClient {
    /// Waits until the certificate is issued.
    pub async fn certificate(&self, node: &str, addresses: &[IpAddr]) -> Result<Pair, JoinError> {
        let failed = |source| JoinError::Request(node.into(), source);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
        let request = params.serialize_request(&key).and_then(|request| request.pem()).map_err(failed)?;
        let certificate = self.signed(node, addresses, request).await?;
        Ok(Pair { certificate, key: Secret::new(key.serialize_pem()) })
    }

    async fn signed(&self, node: &str, addresses: &[IpAddr], request: String) -> Result<String, JoinError> {
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        let requests: Api<CertificateSigningRequest> = Api::all(self.client().await?);
        let request = CertificateSigningRequest {
            metadata: ObjectMeta {
                generate_name: Some(format!("kayak-join-{node}-")),
                annotations: Some(BTreeMap::from([(ADDRESS_ANNOTATION.into(), addresses.join(","))])),
                ..ObjectMeta::default()
            },
            spec: CertificateSigningRequestSpec {
                request: ByteString(request.into_bytes()),
                signer_name: "kubernetes.io/kube-apiserver-client-kubelet".into(),
                usages: Some(["digital signature", "client auth"].map(str::to_owned).into()),
                ..CertificateSigningRequestSpec::default()
            },
            status: None,
        };
        let created = requests.create(&PostParams::default(), &request).await;
        let name = created.map_err(ask("request the node's certificate"))?.metadata.name.unwrap_or_default();
        let undecided = || JoinError::Undecided { node: node.into(), seconds: TIMEOUT.as_secs() };
        let decided = timeout(TIMEOUT, await_condition(requests, &name, IsDecided)).await;
        let decided = decided.map_err(|_| undecided())?.map_err(|source| JoinError::Ask {
            what: "wait for the node's certificate",
            source: Box::new(kube::Error::Service(source.into())),
        })?;
        match decided.and_then(outcome) {
            Some(Ok(certificate)) => Ok(certificate),
            Some(Err(reason)) => Err(JoinError::Denied { node: node.into(), reason }),
            None => Err(undecided()),
        }
    }
}

struct IsDecided;

impl Condition<CertificateSigningRequest> for IsDecided {
    fn matches_object(&self, request: Option<&CertificateSigningRequest>) -> bool {
        request.is_some_and(|request| outcome(request.clone()).is_some())
    }
}

/// Returns the certificate, or why it was refused; `None` while the request is pending.
fn outcome(request: CertificateSigningRequest) -> Option<Result<String, String>> {
    let status = request.status?;
    if let Some(certificate) = status.certificate {
        return Some(Ok(String::from_utf8_lossy(&certificate.0).into_owned()));
    }
    let conditions = status.conditions.unwrap_or_default();
    let refused = conditions.into_iter().find(|it| matches!(it.type_.as_str(), "Denied" | "Failed"))?;
    Some(Err(refused.message.or(refused.reason).unwrap_or_else(|| "no reason given".into())))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::certificates::v1::{
        CertificateSigningRequestCondition, CertificateSigningRequestStatus,
    };

    use super::*;

    #[test]
    fn request_is_pending_until_it_is_refused_or_signed() {
        let request = |kind: &str, certificate: Option<&str>| CertificateSigningRequest {
            status: Some(CertificateSigningRequestStatus {
                conditions: Some(vec![CertificateSigningRequestCondition {
                    type_: kind.into(),
                    message: Some("no".into()),
                    ..CertificateSigningRequestCondition::default()
                }]),
                certificate: certificate.map(|text| ByteString(text.as_bytes().to_vec())),
            }),
            ..CertificateSigningRequest::default()
        };
        assert_eq!(outcome(CertificateSigningRequest::default()), None);
        assert_eq!(outcome(request("Approved", None)), None);
        assert_eq!(outcome(request("Approved", Some("pem"))), Some(Ok("pem".into())));
        assert_eq!(outcome(request("Denied", None)), Some(Err("no".into())));
        assert_eq!(outcome(request("Failed", None)), Some(Err("no".into())));
    }
}
