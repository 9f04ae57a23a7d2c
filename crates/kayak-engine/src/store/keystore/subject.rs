//! Replaces fields of certificates, where rcgen cannot write them: it supports only one organization in a subject, and
//! Kubernetes reads each as a group.

use kayak_core::pki::CertificateSpec;
use rcgen::{KeyPair, SigningKey as _};
use yasna::models::ObjectIdentifier;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, DERWriter};

/// The subject's position by RFC 5280, section 4.1: after version, serial number, signature, issuer and validity.
const SUBJECT: usize = 5;
/// The position of the extensions, after the key. They have names, addresses and usage.
const EXTENSIONS: usize = 7;
const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const ORGANIZATION: &[u64] = &[2, 5, 4, 10];

/// Replaces a certificate's subject by the spec's, and signs the certificate again.
pub(super) fn replace(
    certificate: &[u8],
    spec: &CertificateSpec,
    signer: &KeyPair,
) -> Result<Vec<u8>, rcgen::Error> {
    let (mut fields, algorithm) = read(certificate)?;
    fields[SUBJECT] = yasna::construct_der(|writer| name(writer, spec));
    sign(&fields, &algorithm, signer)
}

/// Replaces a certificate's subject and extensions by those of another one, and signs it again.
pub(super) fn copy(certificate: &[u8], other: &[u8], signer: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let ((mut fields, algorithm), (other, _)) = (read(certificate)?, read(other)?);
    fields[SUBJECT].clone_from(&other[SUBJECT]);
    fields.truncate(EXTENSIONS);
    fields.extend(other.into_iter().skip(EXTENSIONS));
    sign(&fields, &algorithm, signer)
}

fn read(certificate: &[u8]) -> Result<(Vec<Vec<u8>>, Vec<u8>), rcgen::Error> {
    yasna::parse_der(certificate, parts).map_err(|_| rcgen::Error::CouldNotParseCertificate)
}

fn sign(fields: &[Vec<u8>], algorithm: &[u8], signer: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let body = yasna::construct_der(|writer| sequence(writer, fields));
    let signature = signer.sign(&body)?;
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_der(&body);
            writer.next().write_der(algorithm);
            writer.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}

/// Returns the fields of the signed part, and the signature algorithm.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method path does not fit the higher-ranked lifetime"
)]
fn parts(reader: BERReader<'_, '_>) -> ASN1Result<(Vec<Vec<u8>>, Vec<u8>)> {
    reader.read_sequence(|reader| {
        let mut fields = Vec::new();
        reader.next().read_sequence(|reader| {
            while let Some(field) = reader.read_optional(|reader| reader.read_der())? {
                fields.push(field);
            }
            Ok(())
        })?;
        if fields.len() <= SUBJECT {
            return Err(ASN1Error::new(ASN1ErrorKind::Eof));
        }
        let algorithm = reader.next().read_der()?;
        reader.next().read_bitvec_bytes()?;
        Ok((fields, algorithm))
    })
}

fn sequence(writer: DERWriter<'_>, fields: &[Vec<u8>]) {
    writer.write_sequence(|writer| {
        for field in fields {
            writer.next().write_der(field);
        }
    });
}

fn name(writer: DERWriter<'_>, spec: &CertificateSpec) {
    let organizations = spec.organizations.iter().map(|organization| (ORGANIZATION, organization));
    writer.write_sequence(|writer| {
        for (kind, value) in std::iter::once((COMMON_NAME, &spec.common_name)).chain(organizations) {
            writer.next().write_set(|writer| {
                writer.next().write_sequence(|writer| {
                    writer.next().write_oid(&ObjectIdentifier::from_slice(kind));
                    writer.next().write_utf8_string(value);
                });
            });
        }
    });
}
