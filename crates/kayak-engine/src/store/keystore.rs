//! Issues the cluster's keys and certificates, and re-issues those that expire or no longer match their specs.

mod renewal;
mod rotation;
mod subject;

pub use renewal::{RenewalError, renew, renew_in_node, renewable};
pub(crate) use rotation::record_rotation;
pub use rotation::{encrypt_again, recorded_rotation, rotate};

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kayak_core::cluster::Cluster;
use kayak_core::pki::{
    Authority, CA_DAYS, CertificateSpec, ENCRYPTION, KeyStore, MissingKey, Pair, SERVICE_ACCOUNT, Secret,
    Usage, certificates, is_root,
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData as _, SanType,
};
use time::{Duration, OffsetDateTime};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

const EXPIRES: &str = "it expires";
/// Certificates are valid from this long ago, for machines whose clocks are behind.
const CLOCK_SLACK: Duration = Duration::minutes(10);

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("failed to issue the certificate `{id}`")]
    Issue { id: String, source: rcgen::Error },
    #[error("the CA `{id}` cannot sign: certificate and key must be PEM and belong together")]
    Ca { id: String, source: rcgen::Error },
    #[error("`{0}` is no CA certificate, or does not match its key")]
    NotACa(String),
    #[error("there is no CA to sign with")]
    NoCa(#[source] MissingKey),
    #[error("the CA `{0}` has expired")]
    Expired(String),
    #[error("failed to generate random bytes")]
    Random,
}

/// Completes a store: stores the given CAs, and issues all keys and certificates that are missing, about to expire, or
/// differ from their specs. Returns the ids of the issued ones with the reason.
pub fn ensure(
    store: &mut KeyStore,
    cluster: &Cluster,
    given: &BTreeMap<Authority, Pair>,
    now: OffsetDateTime,
) -> Result<BTreeMap<String, String>, KeyError> {
    let missing = || String::from("it does not exist");
    let mut issued = BTreeMap::new();
    for authority in Authority::ALL {
        let id = authority.id().to_owned();
        if let Some(pair) = given.get(&authority) {
            check_ca(&id, pair)?;
            store.pairs.insert(id, pair.clone());
        } else if !store.pairs.contains_key(&id) {
            store.pairs.insert(id.clone(), new_ca(authority, now)?);
            issued.insert(id, missing());
        } else {
            // Another process may have been interrupted between the two files.
            check_ca(&id, &store.pairs[&id])?;
        }
    }
    if store.service_account.is_none() {
        store.service_account = Some(new_service_account()?);
        issued.insert(SERVICE_ACCOUNT.into(), missing());
    }
    if store.encryption_key.is_none() {
        store.encryption_key = Some(Secret::new(BASE64.encode(random::<32>()?)));
        issued.insert(ENCRYPTION.into(), missing());
    }
    let table = certificates(cluster);
    // Removed nodes leave certificates, which would expire.
    store.pairs.retain(|id, _| is_root(id) || table.iter().any(|spec| spec.id == *id));
    for spec in table {
        let ca = store.pairs[spec.authority.id()].clone();
        let reason =
            store.pairs.get(&spec.id).map_or_else(|| Some(missing()), |pair| mismatch(pair, &spec, &ca, now));
        if let Some(reason) = reason {
            let pair = sign(&spec, &ca, now, now + Duration::days(spec.days.into()))?;
            store.pairs.insert(spec.id.clone(), pair);
            issued.insert(spec.id, reason);
        }
    }
    Ok(issued)
}

fn new_key(id: &str) -> Result<KeyPair, KeyError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|source| KeyError::Issue { id: id.into(), source })
}

fn new_ca(authority: Authority, now: OffsetDateTime) -> Result<Pair, KeyError> {
    let id = authority.id();
    let key = new_key(id)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(authority.common_name(), &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = (now - CLOCK_SLACK, now + Duration::days(CA_DAYS.into()));
    let certificate = params.self_signed(&key).map_err(|source| KeyError::Issue { id: id.into(), source })?;
    Ok(Pair { certificate: certificate.pem(), key: Secret::new(key.serialize_pem()) })
}

/// Issues a certificate without storing it. It expires with its CA at the latest. Returns the expiry.
pub fn issue(
    spec: &CertificateSpec,
    store: &KeyStore,
    now: OffsetDateTime,
    lifetime: Duration,
) -> Result<(Pair, OffsetDateTime), KeyError> {
    let id = spec.authority.id();
    let ca = store.pair(id).map_err(KeyError::NoCa)?;
    let end_of_ca = with_certificate(&ca.certificate, |ca| ca.validity().not_after.to_datetime());
    let end_of_ca = end_of_ca.ok_or_else(|| KeyError::NotACa(id.into()))?;
    let desired = now.checked_add(lifetime).unwrap_or(end_of_ca);
    // Certificates have whole seconds.
    let end = desired.min(end_of_ca).replace_nanosecond(0).unwrap_or(desired);
    if end_of_ca <= now {
        return Err(KeyError::Expired(id.into()));
    }
    Ok((sign(spec, ca, now, end)?, end))
}

/// Returns the certificate's subject alternative names, sorted; none if it cannot be parsed.
pub fn server_names(certificate: &str) -> Vec<String> {
    with_certificate(certificate, alternative_names).unwrap_or_default()
}

fn sign(
    spec: &CertificateSpec,
    ca: &Pair,
    now: OffsetDateTime,
    end: OffsetDateTime,
) -> Result<Pair, KeyError> {
    let fail = |source| KeyError::Issue { id: spec.id.clone(), source };
    let key = new_key(&spec.id)?;
    let mut params = CertificateParams::new(spec.names.clone()).map_err(fail)?;
    params.subject_alt_names.extend(spec.addresses.iter().map(|ip| SanType::IpAddress(*ip)));
    params.distinguished_name = subject(&spec.common_name, &spec.organizations);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purposes(spec.usage);
    params.use_authority_key_identifier_extension = true;
    (params.not_before, params.not_after) = (now - CLOCK_SLACK, end);
    let issuer = issuer(spec.authority.id(), ca)?;
    let certificate = params.signed_by(&key, &issuer).map_err(fail)?;
    let certificate = match spec.organizations.len() {
        0 | 1 => certificate.pem(),
        _ => {
            let der = subject::replace(certificate.der(), spec, issuer.key()).map_err(fail)?;
            pem("CERTIFICATE", &der)
        }
    };
    Ok(Pair { certificate, key: Secret::new(key.serialize_pem()) })
}

fn issuer(id: &str, ca: &Pair) -> Result<Issuer<'static, KeyPair>, KeyError> {
    let fail = |source| KeyError::Ca { id: id.to_owned(), source };
    let key = KeyPair::from_pem(ca.key.expose()).map_err(fail)?;
    Issuer::from_ca_cert_pem(&ca.certificate, key).map_err(fail)
}

/// Returns an error if the certificate is not a CA certificate, or does not match its key.
fn check_ca(id: &str, pair: &Pair) -> Result<(), KeyError> {
    let issuer = issuer(id, pair)?;
    let matches = with_certificate(&pair.certificate, |certificate| {
        certificate.is_ca() && certificate.public_key().raw == issuer.key().subject_public_key_info()
    });
    if matches == Some(true) { Ok(()) } else { Err(KeyError::NotACa(id.into())) }
}

fn subject(common_name: &str, organizations: &[String]) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    for organization in organizations {
        name.push(DnType::OrganizationName, organization.as_str());
    }
    name
}

fn purposes(usage: Usage) -> Vec<ExtendedKeyUsagePurpose> {
    match usage {
        Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        Usage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
        Usage::Both => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
    }
}

/// Signs tokens with a new key from now on. Those of the former key stay valid.
pub fn add_signing_key(store: &mut KeyStore) -> Result<(), KeyError> {
    let mut new = new_service_account()?;
    new.certificate += &store.service_account().map_err(KeyError::NoCa)?.certificate;
    store.service_account = Some(new);
    Ok(())
}

/// Holds a public key instead of a certificate: see [`KeyStore::service_account`].
fn new_service_account() -> Result<Pair, KeyError> {
    let key = new_key(SERVICE_ACCOUNT)?;
    let public = pem("PUBLIC KEY", &key.subject_public_key_info());
    Ok(Pair { certificate: public, key: Secret::new(key.serialize_pem()) })
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let body = BASE64.encode(der);
    let lines: Vec<_> = body.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], KeyError> {
    let mut bytes = [0; N];
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    provider.secure_random.fill(&mut bytes).map_err(|_| KeyError::Random)?;
    Ok(bytes)
}

/// Whether the first certificate in `ca` has signed a certificate.
pub fn is_signed_by(pem: &str, ca: &str) -> bool {
    let verify = |ca: &X509Certificate<'_>| {
        with_certificate(pem, |certificate| certificate.verify_signature(Some(ca.public_key())).is_ok())
    };
    with_certificate(ca, verify).flatten() == Some(true)
}

/// Also returns `true` for invalid certificates.
pub fn is_expired(pem: &str, now: OffsetDateTime) -> bool {
    expiry(pem).is_none_or(|end| end <= now)
}

/// Returns `None` if the certificate is invalid.
pub fn expiry(pem: &str) -> Option<OffsetDateTime> {
    with_certificate(pem, |certificate| certificate.validity().not_after.to_datetime())
}

pub(crate) fn with_certificate<T>(pem: &str, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Option<T> {
    let (_, pem) = parse_x509_pem(pem.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&pem.contents).ok()?;
    Some(read(&certificate))
}

/// Whether a certificate in PEM should be renewed. Returns `false` for invalid ones.
pub fn is_due(pem: &str, now: OffsetDateTime) -> bool {
    with_certificate(pem, |certificate| expires_soon(certificate, now)) == Some(true)
}

/// Whether a certificate is in the last third of its lifetime, or has expired.
fn expires_soon(certificate: &X509Certificate<'_>, now: OffsetDateTime) -> bool {
    let [start, end] = [certificate.validity().not_before, certificate.validity().not_after];
    let [start, end] = [start.to_datetime(), end.to_datetime()];
    end - now <= (end - start) / 3
}

/// Returns why a certificate has to be issued again.
fn mismatch(pair: &Pair, spec: &CertificateSpec, ca: &Pair, now: OffsetDateTime) -> Option<String> {
    let Ok(key) = KeyPair::from_pem(pair.key.expose()) else { return Some("its key is invalid".into()) };
    with_certificate(&pair.certificate, |certificate| {
        let name = certificate.subject();
        let text = |attributes: Vec<&str>| attributes.into_iter().map(str::to_owned).collect::<Vec<_>>();
        let user = text(name.iter_common_name().filter_map(|a| a.as_str().ok()).collect());
        let groups = text(name.iter_organization().filter_map(|a| a.as_str().ok()).collect());
        let usage = certificate.extended_key_usage().ok().flatten();
        let expected = purposes(spec.usage);
        let fits_usage = usage.is_some_and(|usage| {
            usage.value.server_auth == expected.contains(&ExtendedKeyUsagePurpose::ServerAuth)
                && usage.value.client_auth == expected.contains(&ExtendedKeyUsagePurpose::ClientAuth)
        });
        let mismatches = [
            (expires_soon(certificate, now), EXPIRES),
            (certificate.public_key().raw != key.subject_public_key_info(), "it does not match its key"),
            (user != [spec.common_name.clone()] || groups != spec.organizations, "its subject changed"),
            (alternative_names(certificate) != expected_names(spec), "its names or addresses changed"),
            (!fits_usage, "its usage changed"),
            (!is_signed_by(&pair.certificate, &ca.certificate), "another CA signed it"),
        ];
        mismatches.into_iter().find(|(found, _)| *found).map(|(_, reason)| reason.to_owned())
    })
    .unwrap_or_else(|| Some("it is invalid".into()))
}

fn expected_names(spec: &CertificateSpec) -> Vec<String> {
    let mut names: Vec<_> =
        spec.names.iter().cloned().chain(spec.addresses.iter().map(ToString::to_string)).collect();
    names.sort();
    names
}

fn alternative_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let mut names: Vec<_> = extension.value.general_names.iter().map(text_of).collect();
    names.sort();
    names
}

fn text_of(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(v4) => std::net::Ipv4Addr::from(v4).to_string(),
            Err(_) => <[u8; 16]>::try_from(*bytes)
                .map_or_else(|_| format!("{bytes:?}"), |v6| std::net::Ipv6Addr::from(v6).to_string()),
        },
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests;
