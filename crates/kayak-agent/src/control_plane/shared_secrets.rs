//! The control plane's private files on a controller's disk, and their transfer to a new controller on another machine.
//!
//! The new controller creates a certificate request. A controller's agent answers with a certificate that contains the
//! files: encrypted to the key of the request (HPKE, RFC 9180), and signed by the cluster's CA, which the machine knows
//! since it joined. So the API and etcd see ciphertext only, and its key never leaves the new node's memory.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use aws_lc_rs::encoding::AsBigEndian as _;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use fs_err as fs;
use kayak_core::base::paths::SECRETS_DIR;
use kayak_core::pki::{Authority, Secret};
pub(crate) use kayak_core::render::shared_secrets::digest;
use kayak_core::render::shared_secrets::{DIRECTORIES, PKI, SharedSecrets};
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair,
    PublicKeyData as _, SubjectPublicKeyInfo,
};
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_P256_HKDF_SHA256_AES_256;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use time::{Duration, OffsetDateTime};
use x509_parser::oid_registry::Oid;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::system::files;

/// The extension with the encrypted files. It is also the only purpose of the certificate, which authenticates nobody.
/// Numbers below 2.25 need no registration if they are random. Go's decoder, and so the API, refuses numbers of 32
/// bits.
const OBJECT_ID: [u64; 4] = [2, 25, 1_184_469_270, 553_126_417];
/// HPKE's `info`: the ciphertext can be used for this purpose only.
const INFO: &[u8] = b"kayak shared secrets";
/// The length of an uncompressed point on P-256.
const POINT: usize = 65;
/// For machines whose clocks differ.
const CLOCK_SLACK: Duration = Duration::minutes(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum SharedSecretsError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("failed to encrypt or decrypt the control plane's keys")]
    Encryption(#[source] rustls::Error),
    #[error("failed to use the key of the request")]
    Key,
    #[error("failed to sign with the cluster's CA")]
    Sign(#[source] rcgen::Error),
    #[error("the answer to the request is not signed by the cluster's CA, or malformed: {0}")]
    Answer(&'static str),
    #[error("failed to parse the control plane's keys")]
    Content(#[source] serde_json::Error),
}

pub(crate) fn directory() -> &'static Path {
    Path::new(SECRETS_DIR)
}

/// Reads the files below `root`. A worker has none.
pub(crate) fn read(root: &Path) -> Result<SharedSecrets, SharedSecretsError> {
    let mut files = SharedSecrets::new();
    for directory in DIRECTORIES {
        let entries = match fs::read_dir(root.join(directory)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // A temporary file, left by a power loss.
            if !name.starts_with('.') {
                files.insert(format!("{directory}/{name}"), Secret::new(fs::read_to_string(entry.path())?));
            }
        }
    }
    Ok(files)
}

/// Writes the files below `root`, and removes other files, such as those of format 1.
pub(crate) fn write(root: &Path, files: &SharedSecrets) -> Result<(), SharedSecretsError> {
    for directory in DIRECTORIES {
        let path = root.join(directory);
        fs::create_dir_all(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o700))?;
    }
    for (name, content) in files {
        files::write_private(&root.join(name), content.expose().as_bytes())?;
    }
    for stale in read(root)?.keys().filter(|name| !files.contains_key(*name)) {
        files::remove(&root.join(stale))?;
    }
    Ok(())
}

pub(crate) fn remove(root: &Path) -> Result<(), SharedSecretsError> {
    DIRECTORIES.iter().try_for_each(|directory| Ok(files::remove(&root.join(directory))?))
}

/// Encrypts the files to the key of a request. Returns the certificate that contains them, PEM.
pub(crate) fn seal(
    files: &SharedSecrets,
    request_key: &SubjectPublicKeyInfo,
    now: OffsetDateTime,
) -> Result<String, SharedSecretsError> {
    let ca = |kind: &str| {
        let name = format!("{PKI}/{}.{kind}", Authority::Kubernetes.id());
        files.get(&name).map(Secret::expose).ok_or(SharedSecretsError::Answer("there is no CA"))
    };
    let plain: BTreeMap<_, _> = files.iter().map(|(path, content)| (path, content.expose())).collect();
    let plain = serde_json::to_vec(&plain).map_err(SharedSecretsError::Content)?;
    let point = HpkePublicKey(request_key.der_bytes().to_vec());
    let (ephemeral, text) = DH_KEM_P256_HKDF_SHA256_AES_256
        .seal(INFO, &[], &plain, &point)
        .map_err(SharedSecretsError::Encryption)?;
    let extension = [ephemeral.0, text].concat();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "kayak:shared-secrets");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Other(OBJECT_ID.to_vec())];
    params.custom_extensions = vec![CustomExtension::from_oid_content(
        &OBJECT_ID,
        yasna::construct_der(|writer| writer.write_bytes(&extension)),
    )];
    (params.not_before, params.not_after) = (now - CLOCK_SLACK, now + CLOCK_SLACK);
    let signing = KeyPair::from_pem(ca("key")?).map_err(SharedSecretsError::Sign)?;
    let issuer = Issuer::from_ca_cert_pem(ca("crt")?, signing).map_err(SharedSecretsError::Sign)?;
    Ok(params.signed_by(request_key, &issuer).map_err(SharedSecretsError::Sign)?.pem())
}

/// Decrypts the files in the answer to a request. `key` is the request's, `ca` the cluster's, both PEM.
pub(crate) fn open(answer: &str, key: &str, ca: &str) -> Result<SharedSecrets, SharedSecretsError> {
    let refused = SharedSecretsError::Answer;
    let (_, answer) = parse_x509_pem(answer.as_bytes()).map_err(|_| refused("it is not a certificate"))?;
    let (_, ca) = parse_x509_pem(ca.as_bytes()).map_err(|_| refused("the node has no CA"))?;
    let certificate = |der| X509Certificate::from_der(der).map(|(_, certificate)| certificate);
    let answer = certificate(&answer.contents).map_err(|_| refused("it is not a certificate"))?;
    let ca = certificate(&ca.contents).map_err(|_| refused("the node has no CA"))?;
    answer.verify_signature(Some(ca.public_key())).map_err(|_| refused("its signature is not valid"))?;
    let id = Oid::from(&OBJECT_ID).map_err(|_| refused("it has no keys"))?;
    let extension = answer.extensions().iter().find(|extension| extension.oid == id);
    let content = extension.and_then(|extension| octets(extension.value));
    let content = content.filter(|content| content.len() > POINT).ok_or(refused("it has no keys"))?;
    let (point, text) = content.split_at(POINT);
    let plain = DH_KEM_P256_HKDF_SHA256_AES_256
        .open(&EncapsulatedSecret(point.to_vec()), INFO, &[], text, &private_key(key)?)
        .map_err(SharedSecretsError::Encryption)?;
    let files: BTreeMap<String, String> =
        serde_json::from_slice(&plain).map_err(SharedSecretsError::Content)?;
    // Other names could overwrite any file of the node.
    let is_expected = |path: &str| {
        path.split_once('/').is_some_and(|(directory, name)| {
            DIRECTORIES.contains(&directory) && !name.contains('/') && !name.starts_with('.')
        })
    };
    if files.keys().any(|path| !is_expected(path)) {
        return Err(refused("it has unexpected files"));
    }
    Ok(files.into_iter().map(|(path, content)| (path, Secret::new(content))).collect())
}

#[expect(clippy::redundant_closure_for_method_calls, reason = "the method has one lifetime only")]
fn octets(der: &[u8]) -> Option<Vec<u8>> {
    yasna::parse_der(der, |reader| reader.read_bytes()).ok()
}

fn private_key(pem: &str) -> Result<HpkePrivateKey, SharedSecretsError> {
    let failed = |_| SharedSecretsError::Key;
    let key = KeyPair::from_pem(pem).map_err(SharedSecretsError::Sign)?;
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &key.serialize_der())
        .map_err(|_| SharedSecretsError::Key)?;
    let scalar = key.private_key().as_be_bytes().map_err(failed)?;
    Ok(HpkePrivateKey::from(scalar.as_ref().to_vec()))
}

#[cfg(test)]
mod tests {
    use rcgen::PKCS_ECDSA_P256_SHA256;

    use super::*;
    use crate::testing::authority;

    fn files(authority: &crate::testing::Authority) -> SharedSecrets {
        let texts = [
            ("pki/ca.crt", authority.pem()),
            ("pki/ca.key", authority.key().serialize_pem()),
            ("kube-apiserver/encryption.yaml", "key: abc".into()),
        ];
        texts.map(|(path, text)| (path.to_owned(), Secret::new(text))).into()
    }

    fn key() -> (KeyPair, SubjectPublicKeyInfo) {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let public = SubjectPublicKeyInfo::from_der(&key.subject_public_key_info()).unwrap();
        (key, public)
    }

    #[test]
    fn only_the_requesting_node_can_read_the_keys() {
        let authority = authority();
        let (files, (key, public)) = (files(&authority), self::key());
        let answer = seal(&files, &public, OffsetDateTime::now_utc()).unwrap();
        let opened = open(&answer, &key.serialize_pem(), &authority.pem()).unwrap();
        assert!(opened == files);
        assert!(open(&answer, &self::key().0.serialize_pem(), &authority.pem()).is_err());
        let (_, pem) = parse_x509_pem(answer.as_bytes()).unwrap();
        assert!(!pem.contents.windows(8).any(|it| it == b"key: abc"), "it is not encrypted");
        // Go's servers accept a certificate without a purpose for every purpose.
        let (_, certificate) = X509Certificate::from_der(&pem.contents).unwrap();
        let purposes = certificate.extended_key_usage().unwrap().unwrap().value;
        assert!(!purposes.client_auth && !purposes.server_auth && !purposes.any);
        assert!(OBJECT_ID.iter().all(|number| i32::try_from(*number).is_ok()), "the API would refuse it");
    }

    #[test]
    fn answer_of_another_ca_is_refused() {
        let (ours, theirs) = (authority(), authority());
        let (key, public) = key();
        let answer = seal(&files(&theirs), &public, OffsetDateTime::now_utc()).unwrap();
        let Err(error) = open(&answer, &key.serialize_pem(), &ours.pem()) else { panic!("it was accepted") };
        assert!(error.to_string().contains("signature"), "{error}");
    }

    #[test]
    fn files_of_earlier_versions_are_replaced_and_removed() {
        let root = tempfile::tempdir().unwrap();
        assert!(read(root.path()).unwrap().is_empty());
        let mut files = files(&authority());
        write(root.path(), &files).unwrap();
        let mode = |path: &str| root.path().join(path).metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("pki"), mode("pki/ca.key")), (0o700, 0o600));
        files.remove("kube-apiserver/encryption.yaml");
        files.insert("kube-scheduler/tls.key".into(), Secret::new("new".into()));
        write(root.path(), &files).unwrap();
        assert!(read(root.path()).unwrap() == files);
        remove(root.path()).unwrap();
        assert!(read(root.path()).unwrap().is_empty());
    }
}
