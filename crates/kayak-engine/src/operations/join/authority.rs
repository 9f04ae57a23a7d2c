//! Fetches a cluster's CA certificate by its hash: the API server sends it in the TLS handshake.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kayak_core::join::CaHash;
use kayak_core::pki::API_SERVER_NAME;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::store::keystore::{pem, with_certificate};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("nothing answers at {address}")]
    Unreachable { address: SocketAddr, source: io::Error },
    #[error("the CA of the server at {address} does not have the hash of `--ca-hash`")]
    WrongHash { address: SocketAddr },
    #[error("the server at {address} has the right CA, but no valid certificate of an API server")]
    Untrusted { address: SocketAddr, source: io::Error },
    #[error("failed to set up TLS")]
    Setup(#[source] rustls::Error),
}

pub(super) struct Found {
    /// The CA's certificate, PEM.
    pub(super) ca: String,
    /// The address from which this machine reached the API.
    pub(super) own_address: IpAddr,
}

/// Connects to an API server whose CA has this hash. Sends nothing to any other server.
pub(super) async fn find(address: SocketAddr, ca_hash: &CaHash) -> Result<Found, AuthorityError> {
    let unreachable = |source| AuthorityError::Unreachable { address, source };
    let late =
        || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", TIMEOUT.as_secs()));
    let connected = timeout(TIMEOUT, TcpStream::connect(address)).await;
    let stream = connected.unwrap_or_else(|_| Err(late())).map_err(unreachable)?;
    let own_address = stream.local_addr().map_err(unreachable)?.ip();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = Arc::new(HashVerifier {
        ca_hash: ca_hash.clone(),
        provider: Arc::clone(&provider),
        seen: Mutex::default(),
    });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(AuthorityError::Setup)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&verifier) as Arc<dyn ServerCertVerifier>)
        .with_no_client_auth();
    let name = ServerName::try_from(API_SERVER_NAME)
        .map_err(|error| AuthorityError::Setup(rustls::Error::General(error.to_string())))?;
    let handshake = timeout(TIMEOUT, TlsConnector::from(Arc::new(config)).connect(name, stream)).await;
    let seen = std::mem::take(&mut *verifier.seen.lock().unwrap_or_else(PoisonError::into_inner));
    match (handshake.unwrap_or_else(|_| Err(late())), seen) {
        (Ok(_), Seen::Ca(ca)) => Ok(Found { ca: pem("CERTIFICATE", &ca), own_address }),
        (Err(source), Seen::Ca(_)) => Err(AuthorityError::Untrusted { address, source }),
        (_, Seen::OtherCertificates) | (Ok(_), Seen::Nothing) => Err(AuthorityError::WrongHash { address }),
        (Err(source), Seen::Nothing) => Err(unreachable(source)),
    }
}

/// The certificates that the server sent.
#[derive(Debug, Default)]
enum Seen {
    #[default]
    Nothing,
    OtherCertificates,
    Ca(CertificateDer<'static>),
}

/// Trusts servers with a certificate of the CA that has the hash.
#[derive(Debug)]
struct HashVerifier {
    ca_hash: CaHash,
    provider: Arc<CryptoProvider>,
    seen: Mutex<Seen>,
}

impl HashVerifier {
    fn has_hash(&self, certificate: &CertificateDer<'_>) -> bool {
        X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| hash(&parsed) == self.ca_hash)
    }

    fn set_seen(&self, seen: Seen) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = seen;
    }
}

impl ServerCertVerifier for HashVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(ca) = intermediates.iter().find(|certificate| self.has_hash(certificate)) else {
            self.set_seen(Seen::OtherCertificates);
            return Err(CertificateError::UnknownIssuer.into());
        };
        let ca = ca.clone().into_owned();
        self.set_seen(Seen::Ca(ca.clone()));
        let mut roots = RootCertStore::empty();
        roots.add(ca)?;
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let verifier = verifier.map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn hash(certificate: &X509Certificate<'_>) -> CaHash {
    CaHash::of(certificate.tbs_certificate.subject_pki.raw)
}

/// Returns the hash of a CA certificate in PEM; `None` if it is invalid.
pub fn ca_hash(certificate: &str) -> Option<CaHash> {
    with_certificate(certificate, hash)
}

#[cfg(test)]
mod tests {
    use kayak_core::render::kubeconfig::with_token;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::api;

    /// Accepts TLS handshakes with a certificate for this name and the loopback address. Returns the address and the CA.
    async fn serve(name: &str) -> (SocketAddr, String) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned(), "127.0.0.1".into()]).unwrap();
        let chain = vec![params.signed_by(&key, &ca).unwrap().der().clone(), ca.der().clone()];
        let config =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_single_cert(chain, PrivateKeyDer::try_from(key.serialize_der()).unwrap())
                .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // Clients that do not trust this server hang up.
                let _handshake = acceptor.accept(stream).await;
            }
        });
        (address, ca.pem())
    }

    #[tokio::test]
    async fn tokens_are_sent_only_to_api_servers() {
        let token = kayak_core::pki::Secret::new("abcdef.0123456789abcdef".into());
        for (name, is_api_server) in [(API_SERVER_NAME, true), ("attic", false)] {
            let (address, ca) = serve(name).await;
            let found = find(address, &ca_hash(&ca).unwrap()).await;
            assert_eq!(found.is_ok(), is_api_server, "{name}");
            assert!(is_api_server || matches!(found, Err(AuthorityError::Untrusted { .. })));
            // The token is sent on new connections, which must verify the server again.
            let kubeconfig = with_token(&format!("https://{address}"), &ca, &token);
            let client = api::client(kubeconfig.expose()).await.unwrap();
            let error = format!("{:?}", client.apiserver_version().await.unwrap_err());
            assert_eq!(error.contains("NotValidForName"), !is_api_server, "{name}: {error}");
        }
    }
}
