//! TLS clients and servers for the node's own components.

pub(crate) mod unverified;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName};
use tokio_rustls::TlsConnector;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("failed to use `{name}` as a server's name")]
    ServerName {
        name: String,
        #[source]
        source: InvalidDnsNameError,
    },
    #[error("failed to read `{}`", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: pem::Error,
    },
    #[error("failed to use the CA certificates in `{}`", path.display())]
    Ca {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("failed to set up TLS")]
    Setup(#[source] rustls::Error),
    #[error("failed to set up the verification of clients")]
    Verifier(#[source] VerifierBuilderError),
}

/// The files of a certificate and its key.
#[derive(Debug, Clone)]
pub struct Identity {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// Connects to servers that have a certificate for one name. Files are read at the first connection, and again after
/// they changed.
pub(crate) struct TlsClient {
    pub(crate) server_name: ServerName<'static>,
    ca: PathBuf,
    identity: Option<Identity>,
    config: Mutex<Option<(Vec<SystemTime>, Arc<ClientConfig>)>>,
}

impl TlsClient {
    pub(crate) fn new(server_name: &str, ca: PathBuf, identity: Option<Identity>) -> Result<Self, TlsError> {
        let name = server_name.to_owned();
        let server_name = ServerName::try_from(name.clone());
        let server_name = server_name.map_err(|source| TlsError::ServerName { name, source })?;
        Ok(Self { server_name, ca, identity, config: Mutex::new(None) })
    }

    pub(crate) fn connector(&self) -> Result<TlsConnector, TlsError> {
        let identity = self.identity.iter().flat_map(|identity| [&identity.cert, &identity.key]);
        let modified = [&self.ca].into_iter().chain(identity).map(|path| {
            let modified = std::fs::metadata(path).and_then(|file| file.modified());
            modified.map_err(|source| TlsError::Read { path: path.clone(), source: pem::Error::Io(source) })
        });
        let modified = modified.collect::<Result<Vec<_>, _>>()?;
        let mut cached = self.config.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((of, config)) = &*cached
            && *of == modified
        {
            return Ok(Arc::clone(config).into());
        }
        let config = Arc::new(client_config(&self.ca, self.identity.as_ref())?);
        *cached = Some((modified, Arc::clone(&config)));
        Ok(config.into())
    }
}

/// Reads the CA bundle, and the client certificate if there is one.
pub(crate) fn client_config(ca: &Path, identity: Option<&Identity>) -> Result<ClientConfig, TlsError> {
    // Explicit, since tests install no default provider.
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Setup)?
        .with_root_certificates(roots(ca)?);
    let Some(Identity { cert, key }) = identity else {
        return Ok(builder.with_no_client_auth());
    };
    builder.with_client_auth_cert(certificates(cert)?, private_key(key)?).map_err(TlsError::Setup)
}

/// Reads a server's certificate. With `client_ca`, clients need a certificate of that CA.
pub(crate) fn server_config(identity: &Identity, client_ca: Option<&Path>) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = match client_ca {
        Some(ca) => WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), Arc::clone(&provider))
            .build()
            .map_err(TlsError::Verifier)?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Setup)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates(&identity.cert)?, private_key(&identity.key)?)
        .map_err(TlsError::Setup)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_file(path).map_err(|source| TlsError::Read { path: path.to_owned(), source })
}

fn roots(ca: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(ca)? {
        roots.add(certificate).map_err(|source| TlsError::Ca { path: ca.to_owned(), source })?;
    }
    Ok(roots)
}

/// Reads at least one certificate.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = || {
        let certificates = CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>()?;
        if certificates.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(certificates) }
    };
    read().map_err(|source| TlsError::Read { path: path.to_owned(), source })
}
