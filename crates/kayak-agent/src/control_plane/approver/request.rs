//! Reads certificate requests in the one form in which kubelets and kayak write them.
//!
//! Kubernetes' controller manager decodes an approved request again, in Go, and signs it. If the two decoders read a
//! request differently, the cluster's CA signs a name that no agent approved. So the parsed request is encoded again,
//! and must give the same bytes: then it has no part that was not checked.

use std::collections::BTreeSet;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

pub(super) const NODE_USER_PREFIX: &str = "system:node:";
pub(super) const NODES_GROUP: &str = "system:nodes";

// Tags and whole elements of DER.
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
const ATTRIBUTES: u8 = 0xa0;
const VERSION: &[u8] = &[0x02, 0x01, 0x00];
const COMMON_NAME: &[u8] = &[0x06, 0x03, 0x55, 0x04, 0x03];
const ORGANIZATION: &[u8] = &[0x06, 0x03, 0x55, 0x04, 0x0a];
const SUBJECT_ALT_NAME: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x11];
const EXTENSION_REQUEST: &[u8] = &[0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e];
const EC_PUBLIC_KEY: &[u8] = &[0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const ECDSA_WITH_SHA256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];

/// The whole content of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Request {
    /// The group.
    pub(super) organization: Option<String>,
    /// The user.
    pub(super) common_name: String,
    pub(super) names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    /// The point of an ECDSA key on P-256.
    key: Vec<u8>,
    signature: Vec<u8>,
}

/// Returns the name of the node whose kubelet made the request. The API server has verified user and groups.
pub(super) fn requesting_node(spec: &CertificateSigningRequestSpec) -> Result<&str, String> {
    let user = spec.username.as_deref().unwrap_or_default();
    match user.strip_prefix(NODE_USER_PREFIX) {
        Some(node) if !node.is_empty() && is_in_group(spec, NODES_GROUP) => Ok(node),
        _ => Err(format!("`{user}` is not a node")),
    }
}

pub(super) fn is_in_group(spec: &CertificateSigningRequestSpec, group: &str) -> bool {
    spec.groups.iter().flatten().any(|it| it == group)
}

pub(super) fn check_usages(spec: &CertificateSigningRequestSpec, expected: &[&str]) -> Result<(), String> {
    let usages: BTreeSet<_> = spec.usages.iter().flatten().map(String::as_str).collect();
    if usages == expected.iter().copied().collect() {
        return Ok(());
    }
    Err(format!("its usages are not exactly `{}`", expected.join("`, `")))
}

impl Request {
    /// Reads a request that is signed by its own key.
    pub(super) fn read(text: &[u8]) -> Result<Self, String> {
        let (_, pem) = parse_x509_pem(text).map_err(|error| format!("it is not PEM: {error}"))?;
        if text != encode_pem(&pem.contents).as_bytes() {
            return Err(
                "it is not exactly one PEM block `CERTIFICATE REQUEST` with lines of 64 characters".into()
            );
        }
        let (_, parsed) = X509CertificationRequest::from_der(&pem.contents)
            .map_err(|error| format!("it is not a certificate request: {error}"))?;
        let request = Self::of(&parsed);
        // Go writes texts as `PrintableString` where possible, and rcgen as `UTF8String`.
        let is_whole = |text| request.encode(text) == pem.contents;
        if !request.is_plain() || !(is_whole(PRINTABLE_STRING) || is_whole(UTF8_STRING)) {
            return Err("it has more than a group, a user, names, addresses and an ECDSA key on P-256, or is encoded \
                        differently than by kubelets"
                .into());
        }
        parsed.verify_signature().map_err(|error| format!("it is not signed with its own key: {error}"))?;
        Ok(request)
    }

    /// Extracts the parts that a request may have. Other parts are missing when it is encoded again.
    fn of(parsed: &X509CertificationRequest<'_>) -> Self {
        let info = &parsed.certification_request_info;
        let text = |found: Option<&AttributeTypeAndValue<'_>>| found?.as_str().ok().map(str::to_owned);
        let mut request = Self {
            organization: text(info.subject.iter_organization().next()),
            common_name: text(info.subject.iter_common_name().next()).unwrap_or_default(),
            key: info.subject_pki.subject_public_key.data.to_vec(),
            signature: parsed.signature_value.data.to_vec(),
            ..Self::default()
        };
        for extension in parsed.requested_extensions().into_iter().flatten() {
            let ParsedExtension::SubjectAlternativeName(alternative) = extension else { continue };
            for name in &alternative.general_names {
                match name {
                    GeneralName::DNSName(name) => request.names.push((*name).to_owned()),
                    GeneralName::IPAddress(bytes) => request.addresses.extend(address(bytes)),
                    _ => {}
                }
            }
        }
        request
    }

    /// Whether all texts consist of characters that every string type of ASN.1 has, like names of nodes, users and
    /// groups.
    fn is_plain(&self) -> bool {
        let texts = self.organization.iter().chain([&self.common_name]).chain(&self.names);
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":.-".contains(&byte);
        texts.into_iter().all(|text| !text.is_empty() && text.bytes().all(is_plain))
    }

    /// Encodes the request as DER, with `text` as the string type.
    fn encode(&self, text: u8) -> Vec<u8> {
        let attribute = |kind: &[u8], value: &str| {
            element(SET, &[&element(SEQUENCE, &[kind, &element(text, &[value.as_bytes()])])])
        };
        let organization = self.organization.as_ref().map(|name| attribute(ORGANIZATION, name));
        let common_name = attribute(COMMON_NAME, &self.common_name);
        let subject = element(SEQUENCE, &[&organization.unwrap_or_default(), &common_name]);
        let attributes = element(ATTRIBUTES, &[&self.extensions()]);
        let info = element(SEQUENCE, &[VERSION, &subject, &self.public_key(), &attributes]);
        let algorithm = element(SEQUENCE, &[ECDSA_WITH_SHA256]);
        element(SEQUENCE, &[&info, &algorithm, &element(BIT_STRING, &[&[0], &self.signature])])
    }

    /// Encodes the attribute with names and addresses; empty if there are none.
    fn extensions(&self) -> Vec<u8> {
        let names = self.names.iter().map(|name| element(DNS_NAME, &[name.as_bytes()]));
        let addresses = self.addresses.iter().map(|address| match address {
            IpAddr::V4(four) => element(IP_ADDRESS, &[&four.octets()]),
            IpAddr::V6(six) => element(IP_ADDRESS, &[&six.octets()]),
        });
        let all: Vec<u8> = names.chain(addresses).flatten().collect();
        if all.is_empty() {
            return Vec::new();
        }
        let value = element(OCTET_STRING, &[&element(SEQUENCE, &[&all])]);
        let extensions = element(SEQUENCE, &[&element(SEQUENCE, &[SUBJECT_ALT_NAME, &value])]);
        element(SEQUENCE, &[EXTENSION_REQUEST, &element(SET, &[&extensions])])
    }

    /// Returns the `SubjectPublicKeyInfo` as DER.
    pub(super) fn public_key(&self) -> Vec<u8> {
        let algorithm = element(SEQUENCE, &[EC_PUBLIC_KEY, P256]);
        element(SEQUENCE, &[&algorithm, &element(BIT_STRING, &[&[0], &self.key])])
    }

    pub(super) fn is_for(&self, user: &str, group: Option<&str>) -> bool {
        self.common_name == user && self.organization.as_deref() == group
    }

    pub(super) fn subject(&self) -> String {
        let organization = self.organization.as_ref().map(|name| format!("O={name}, "));
        format!("{}CN={}", organization.unwrap_or_default(), self.common_name)
    }

    pub(super) fn check_node(&self, node: &str) -> Result<(), String> {
        if self.is_for(&format!("{NODE_USER_PREFIX}{node}"), Some(NODES_GROUP)) {
            return Ok(());
        }
        Err(format!("its subject `{}` is not that of the node `{node}`", self.subject()))
    }

    /// Fails if the request has names or addresses of a server.
    pub(super) fn check_client(&self) -> Result<(), String> {
        if self.names.is_empty() && self.addresses.is_empty() {
            Ok(())
        } else {
            Err("it has names or addresses of a server".into())
        }
    }
}

/// Returns mapped addresses like `::ffff:10.0.0.2` as IPv4, as Go does. They are encoded differently then, and refused.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    address.ok().map(|address| address.to_canonical())
}

/// Encodes one element of DER, with its length in the shortest form.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut element = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => element.push(short),
        _ => {
            let long = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0);
            let long: Vec<_> = long.collect();
            // At most eight bytes.
            element.push(0x80 | u8::try_from(long.len()).unwrap_or_default());
            element.extend(long);
        }
    }
    element.extend(content);
    element
}

/// Encodes PEM like Go's `pem.EncodeToMemory` and rcgen.
fn encode_pem(der: &[u8]) -> String {
    let text = BASE64.encode(der);
    // Base64 is ASCII, so every chunk is valid UTF-8.
    let lines = text.as_bytes().chunks(64).map(|line| String::from_utf8_lossy(line) + "\n");
    let lines: String = lines.collect();
    format!("-----BEGIN CERTIFICATE REQUEST-----\n{lines}-----END CERTIFICATE REQUEST-----\n")
}
