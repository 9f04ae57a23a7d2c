//! Certificate requests for tests.

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

/// Returns a request with this subject, which has neither names nor addresses.
pub(super) fn params(subject: &[(DnType, &str)]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for (kind, value) in subject {
        params.distinguished_name.push(kind.clone(), *value);
    }
    params
}

/// Signs a request with a new key.
pub(super) fn encode(params: &CertificateParams) -> Vec<u8> {
    params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap().into_bytes()
}

pub(super) fn spec(
    user: &str,
    groups: &[&str],
    usages: &[&str],
    request: Vec<u8>,
) -> CertificateSigningRequestSpec {
    let texts = |texts: &[&str]| Some(texts.iter().map(|&text| text.to_owned()).collect());
    CertificateSigningRequestSpec {
        request: ByteString(request),
        username: Some(user.into()),
        groups: texts(groups),
        usages: texts(usages),
        ..CertificateSigningRequestSpec::default()
    }
}
