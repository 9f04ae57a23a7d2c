//! Certificates and shared secrets for a worker that becomes a controller.
//!
//! The certificates are made of what the cluster has recorded about the node. Of the request, only the public key is used. The answer with the
//! shared secrets is described in [`crate::control_plane::shared_secrets`].

use std::io;

use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
use k8s_openapi::api::core::v1::Node;
use kayak_core::base::names::{
    AGENT_SIGNER, AGENT_USER_PREFIX, CONTROLLER_AGENTS_GROUP, ETCD_CLIENT_SIGNER, ETCD_MEMBER_SIGNER,
    SHARED_SECRETS_SIGNER,
};
use kayak_core::cluster;
use kayak_core::config::ControllerLabel;
use kayak_core::node::Signer;
use kayak_core::pki::{self, CertificateSpec, Usage};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose,
    SanType, SubjectPublicKeyInfo,
};
use time::{Duration, OffsetDateTime};

use super::request::{NODE_USER_PREFIX, Request, check_usages, requesting_node};
use crate::control_plane::shared_secrets::{self, SharedSecretsError};

/// For machines whose clocks are slow.
const CLOCK_SLACK: Duration = Duration::minutes(10);

/// What the new controller asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    EtcdMember,
    EtcdClient,
    /// The agent's client certificate for the API. The controller manager signs it.
    Agent,
    SharedSecrets,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SignError {
    #[error("failed to read etcd's CA")]
    Read(#[source] io::Error),
    #[error("failed to sign with etcd's CA")]
    Sign(#[source] rcgen::Error),
    #[error(transparent)]
    SharedSecrets(SharedSecretsError),
}

impl Purpose {
    /// Returns `None` for requests that others decide on. `has_signer` says whether this agent has etcd's CA.
    pub(super) fn of(request: &CertificateSigningRequestSpec, has_signer: bool) -> Option<Self> {
        match request.signer_name.as_str() {
            ETCD_MEMBER_SIGNER if has_signer => Some(Self::EtcdMember),
            ETCD_CLIENT_SIGNER if has_signer => Some(Self::EtcdClient),
            SHARED_SECRETS_SIGNER if has_signer => Some(Self::SharedSecrets),
            // Users may request certificates of this signer, too.
            AGENT_SIGNER if request.username.as_ref()?.starts_with(NODE_USER_PREFIX) => Some(Self::Agent),
            _ => None,
        }
    }
}

/// A valid request. Whether the node may be a controller is not checked yet.
pub(super) struct ControllerRequest<'a> {
    purpose: Purpose,
    pub(super) node: &'a str,
    key: SubjectPublicKeyInfo,
}

impl<'a> ControllerRequest<'a> {
    pub(super) fn read(purpose: Purpose, spec: &'a CertificateSigningRequestSpec) -> Result<Self, String> {
        let node = requesting_node(spec)?;
        let (usages, user, group): (&[_], _, _) = match purpose {
            Purpose::EtcdMember => {
                (&["digital signature", "client auth", "server auth"], node.to_owned(), None)
            }
            Purpose::EtcdClient => {
                (&["digital signature", "client auth"], pki::etcd_client().common_name, None)
            }
            Purpose::Agent => (
                &["digital signature", "client auth"],
                format!("{AGENT_USER_PREFIX}{node}"),
                Some(CONTROLLER_AGENTS_GROUP),
            ),
            Purpose::SharedSecrets => (&["data encipherment"], node.to_owned(), None),
        };
        check_usages(spec, usages)?;
        let request = Request::read(&spec.request.0)?;
        if !request.is_for(&user, group) {
            return Err(format!("its subject `{}` is not that of `{user}`", request.subject()));
        }
        request.check_client()?;
        let key = SubjectPublicKeyInfo::from_der(&request.public_key());
        Ok(Self { purpose, node, key: key.map_err(|error| format!("its key cannot be used: {error}"))? })
    }

    /// Returns the certificate with its CA, both PEM; `None` if the controller manager signs.
    pub(super) fn sign(&self, node: &cluster::Node, signer: &Signer) -> Result<Option<String>, SignError> {
        let now = OffsetDateTime::now_utc();
        let spec = match self.purpose {
            Purpose::EtcdMember => pki::etcd_member(self.node, node),
            Purpose::EtcdClient => pki::etcd_client(),
            Purpose::SharedSecrets => {
                let files = shared_secrets::read(shared_secrets::directory());
                let sealed = files.and_then(|files| shared_secrets::seal(&files, &self.key, now));
                return sealed.map(Some).map_err(SignError::SharedSecrets);
            }
            Purpose::Agent => return Ok(None),
        };
        let ca = fs_err::read_to_string(&signer.certificate_file).map_err(SignError::Read)?;
        let ca_key = fs_err::read_to_string(&signer.key_file).map_err(SignError::Read)?;
        let certificate = issue(&spec, &self.key, &ca, &ca_key, now).map_err(SignError::Sign)?;
        Ok(Some(format!("{certificate}{ca}")))
    }
}

/// Checks that the node has the label, which a kubelet cannot give to its own node.
pub(super) fn judge(node: &str, label: &ControllerLabel, object: Option<&Node>) -> Result<(), String> {
    if label.is_among(object.and_then(|object| object.metadata.labels.as_ref())) {
        return Ok(());
    }
    Err(format!("`{node}` is not labelled `{label}`"))
}

fn issue(
    spec: &CertificateSpec,
    key: &SubjectPublicKeyInfo,
    ca: &str,
    ca_key: &str,
    now: OffsetDateTime,
) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::new(spec.names.clone())?;
    params.subject_alt_names.extend(spec.addresses.iter().map(|ip| SanType::IpAddress(*ip)));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, spec.common_name.as_str());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = match spec.usage {
        Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        Usage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
        Usage::Both => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
    };
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = (now - CLOCK_SLACK, now + Duration::days(spec.days.into()));
    let issuer = Issuer::from_ca_cert_pem(ca, KeyPair::from_pem(ca_key)?)?;
    Ok(params.signed_by(key, &issuer)?.pem())
}

#[cfg(test)]
mod tests {
    use kube::api::ObjectMeta;
    use x509_parser::pem::parse_x509_pem;
    use x509_parser::prelude::{FromDer as _, X509Certificate};

    use super::super::testing::{encode, params, spec};
    use super::*;
    use crate::testing::authority;

    fn request(signer: &str, usages: &[&str], subject: &[(DnType, &str)]) -> CertificateSigningRequestSpec {
        let spec = spec("system:node:attic", &["system:nodes"], usages, encode(&params(subject)));
        CertificateSigningRequestSpec { signer_name: signer.into(), ..spec }
    }

    const BOTH: &[&str] = &["digital signature", "client auth", "server auth"];
    const CLIENT: &[&str] = &["digital signature", "client auth"];
    const SECRETS: &[&str] = &["data encipherment"];
    const NAME: DnType = DnType::CommonName;
    const GROUP: DnType = DnType::OrganizationName;

    fn attic() -> cluster::Node {
        let (role, address) = (cluster::Role::Worker, [192, 0, 2, 7].into());
        cluster::Node { name: "attic".into(), role, address, second_address: None }
    }

    fn read(request: &CertificateSigningRequestSpec) -> Result<ControllerRequest<'_>, String> {
        ControllerRequest::read(Purpose::of(request, true).unwrap(), request)
    }

    #[test]
    fn node_gets_its_own_certificates_only() {
        let agent: &[_] = &[(GROUP, CONTROLLER_AGENTS_GROUP), (NAME, "kayak:agent:attic")];
        let valid = [
            (Purpose::EtcdMember, request(ETCD_MEMBER_SIGNER, BOTH, &[(NAME, "attic")])),
            (Purpose::EtcdClient, request(ETCD_CLIENT_SIGNER, CLIENT, &[(NAME, "etcd-health-client")])),
            (Purpose::Agent, request(AGENT_SIGNER, CLIENT, agent)),
            (Purpose::SharedSecrets, request(SHARED_SECRETS_SIGNER, SECRETS, &[(NAME, "attic")])),
        ];
        for (purpose, request) in &valid {
            assert_eq!(Purpose::of(request, true), Some(*purpose));
            assert_eq!(read(request).unwrap_or_else(|reason| panic!("{purpose:?}: {reason}")).node, "attic");
        }
        let privileged: &[_] = &[(GROUP, "system:masters"), (NAME, "kayak:agent:attic")];
        let invalid = [
            request(ETCD_MEMBER_SIGNER, BOTH, &[(NAME, "controller-0")]),
            request(ETCD_MEMBER_SIGNER, CLIENT, &[(NAME, "attic")]),
            request(ETCD_CLIENT_SIGNER, CLIENT, &[(NAME, "root")]),
            request(ETCD_CLIENT_SIGNER, BOTH, &[(NAME, "etcd-health-client")]),
            request(SHARED_SECRETS_SIGNER, CLIENT, &[(NAME, "attic")]),
            request(SHARED_SECRETS_SIGNER, SECRETS, &[(NAME, "other")]),
            request(AGENT_SIGNER, CLIENT, privileged),
            request(AGENT_SIGNER, CLIENT, &[(NAME, "kayak:agent:attic")]),
            request(AGENT_SIGNER, CLIENT, &[agent[0].clone(), (NAME, "kubernetes-admin")]),
        ];
        for (row, request) in invalid.iter().enumerate() {
            assert!(read(request).is_err(), "row {row}: {}", request.signer_name);
        }
        let mut by_user = valid[2].1.clone();
        by_user.username = Some("jane".into());
        assert_eq!(Purpose::of(&by_user, true), None, "agents do not decide on requests of users");
        let mut by_token = valid[0].1.clone();
        by_token.username = Some("system:bootstrap:abcdef".into());
        assert!(read(&by_token).is_err());
        assert_eq!(Purpose::of(&valid[0].1, false), None, "this agent has not the CA");
    }

    #[test]
    fn only_a_labelled_node_is_approved() {
        let labelled = |name: &str, value: &str| Node {
            metadata: ObjectMeta {
                labels: Some([(name.to_owned(), value.to_owned())].into()),
                ..ObjectMeta::default()
            },
            ..Node::default()
        };
        let (yes, no) = (labelled("master", "true"), labelled("master", "false"));
        let label = "master=true".parse().unwrap();
        assert_eq!(judge("attic", &label, Some(&yes)), Ok(()));
        assert!(judge("attic", &label, Some(&no)).unwrap_err().contains("not labelled"));
        assert!(judge("attic", &label, None).is_err());
    }

    #[test]
    fn certificate_has_the_names_of_the_record() {
        let authority = authority();
        let root = tempfile::tempdir().unwrap();
        let file = |name: &str| root.path().join(name).display().to_string();
        let signer = Signer { certificate_file: file("ca.crt"), key_file: file("ca.key") };
        std::fs::write(&signer.certificate_file, authority.pem()).unwrap();
        std::fs::write(&signer.key_file, authority.key().serialize_pem()).unwrap();
        let sign = |request| read(&request).unwrap().sign(&attic(), &signer).unwrap();
        let chain = sign(request(ETCD_MEMBER_SIGNER, BOTH, &[(NAME, "attic")])).unwrap();
        assert!(chain.ends_with(&authority.pem()));
        let (_, pem) = parse_x509_pem(chain.as_bytes()).unwrap();
        let (_, certificate) = X509Certificate::from_der(&pem.contents).unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap().value.general_names.len();
        assert_eq!(names, 4, "attic, localhost, 127.0.0.1, 192.0.2.7");
        assert_eq!(certificate.subject().to_string(), "CN=attic");
        assert!(!certificate.is_ca());
        let chain = sign(request(ETCD_CLIENT_SIGNER, CLIENT, &[(NAME, "etcd-health-client")])).unwrap();
        let (_, pem) = parse_x509_pem(chain.as_bytes()).unwrap();
        let (_, certificate) = X509Certificate::from_der(&pem.contents).unwrap();
        // etcd compares the names in a client's certificate with the client's address.
        assert_eq!(certificate.subject_alternative_name().unwrap(), None);
        let agent = [(GROUP, CONTROLLER_AGENTS_GROUP), (NAME, "kayak:agent:attic")];
        assert_eq!(sign(request(AGENT_SIGNER, CLIENT, &agent)), None);
    }
}
