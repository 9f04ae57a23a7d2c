//! Blocking requests to one repository of a registry.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use camino::Utf8Path;
use futures::{StreamExt as _, stream};
use oci_client::RegistryOperation;
use oci_client::client::{Certificate, CertificateEncoding, ClientConfig};
use oci_client::errors::OciDistributionError;
use oci_client::secrets::RegistryAuth;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::{self, PemObject as _};
use tokio::runtime::Runtime;

use super::{Access, Reference, RegistryError, TransferEvent, TransferListener, credentials};
use crate::digest::{Digest, Hashing};
use crate::layout::{Descriptor, MANIFEST_TYPE};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a download may stall.
const PULL_TIMEOUT: Duration = Duration::from_mins(1);
/// The response to an upload begins after its last byte, so this limits the upload of a whole blob.
const PUSH_TIMEOUT: Duration = Duration::from_hours(1);
const CHUNK: u64 = 256 * 1024;

pub(super) struct Client {
    runtime: Runtime,
    inner: oci_client::Client,
    auth: RegistryAuth,
    reference: oci_client::Reference,
}

impl Client {
    /// Logs in, and runs `work` on a new thread: the caller's thread may belong to an asynchronous runtime, in which starting
    /// another one panics.
    pub(super) fn with<T: Send>(
        reference: &Reference,
        access: &Access,
        operation: RegistryOperation,
        work: impl FnOnce(&Self) -> Result<T, RegistryError> + Send,
    ) -> Result<T, RegistryError> {
        thread::scope(|scope| {
            let worker = scope.spawn(move || work(&Self::log_in(reference, access, operation)?));
            worker.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    fn log_in(
        reference: &Reference,
        access: &Access,
        operation: RegistryOperation,
    ) -> Result<Self, RegistryError> {
        let (reference, registry) = (reference.0.clone(), reference.0.registry());
        let auth = credentials::find(registry, access.auth_file.as_deref())?;
        let config = ClientConfig {
            tls_certs_only: access.ca.as_deref().map(authorities).transpose()?.unwrap_or_default(),
            // Registries disagree on the size of chunks, but all accept a blob in one request.
            use_monolithic_push: true,
            connect_timeout: Some(CONNECT_TIMEOUT),
            read_timeout: Some(match operation {
                RegistryOperation::Pull => PULL_TIMEOUT,
                RegistryOperation::Push => PUSH_TIMEOUT,
            }),
            user_agent: concat!("kayak/", env!("CARGO_PKG_VERSION")),
            ..ClientConfig::default()
        };
        // `Client::new` would ignore an invalid configuration.
        let inner = oci_client::Client::try_from(config).map_err(failed("set up TLS".to_owned()))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(RegistryError::Runtime)?;
        runtime
            .block_on(inner.auth(&reference, &auth, operation))
            .map_err(failed(format!("connect to `{registry}`")))?;
        Ok(Self { runtime, inner, auth, reference })
    }

    /// Returns the manifest. The library verifies the digest of the reference, if it has one.
    pub(super) fn manifest(&self) -> Result<Vec<u8>, RegistryError> {
        let request = self.inner.pull_manifest_raw(&self.reference, &self.auth, &[MANIFEST_TYPE]);
        let (content, _) = self.runtime.block_on(request).map_err(failed("get the manifest".to_owned()))?;
        Ok(content.into())
    }

    pub(super) fn put_manifest(&self, content: &[u8]) -> Result<(), RegistryError> {
        // With both a tag and a digest, the library would not set the tag.
        let reference = match self.reference.tag() {
            Some(tag) => oci_client::Reference::with_tag(
                self.reference.registry().to_owned(),
                self.reference.repository().to_owned(),
                tag.to_owned(),
            ),
            None => self.reference.clone(),
        };
        let media_type = http::HeaderValue::from_static(MANIFEST_TYPE);
        let request = self.inner.push_manifest_raw(&reference, content.to_vec(), media_type);
        self.runtime.block_on(request).map(drop).map_err(failed("upload the manifest".to_owned()))
    }

    pub(super) fn has(&self, blob: &Digest) -> Result<bool, RegistryError> {
        self.runtime
            .block_on(self.inner.blob_exists(&self.reference, &blob.to_string()))
            .map_err(failed(format!("look for blob `{blob}`")))
    }

    /// Uploads the rest of a file. The registry verifies the digest.
    pub(super) fn upload(
        &self,
        blob: &Descriptor,
        content: File,
        events: TransferListener,
    ) -> Result<(), RegistryError> {
        let chunks = stream::iter(std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            match (&content).take(CHUNK).read_to_end(&mut chunk) {
                Ok(0) => None,
                Ok(bytes) => {
                    events(TransferEvent::Advanced { bytes: bytes as u64 });
                    Some(Ok(chunk.into()))
                }
                Err(error) => Some(Err(error.into())),
            }
        }));
        let digest = blob.digest.to_string();
        let request = self.inner.push_blob_stream(&self.reference, chunks, &digest, Some(blob.size));
        self.runtime.block_on(request).map(drop).map_err(failed(format!("upload blob `{digest}`")))
    }

    /// Writes a blob to `out`, and fails unless it has the size and the digest of its descriptor.
    pub(super) fn download(
        &self,
        blob: &Descriptor,
        out: impl Write,
        advanced: impl Fn(u64),
    ) -> Result<(), RegistryError> {
        let digest = blob.digest.to_string();
        let interrupted = |source: io::Error| RegistryError::Download { blob: blob.digest.clone(), source };
        let mut response = self
            .runtime
            .block_on(self.inner.pull_blob_stream(&self.reference, digest.as_str()))
            .map_err(failed(format!("download blob `{digest}`")))?;
        let (mut out, mut size) = (Hashing::new(out), 0);
        // The limit keeps a registry from filling the disk.
        while size < blob.size
            && let Some(chunk) = self.runtime.block_on(response.stream.next())
        {
            let chunk = chunk.map_err(interrupted)?;
            out.write_all(&chunk).map_err(interrupted)?;
            size += chunk.len() as u64;
            advanced(chunk.len() as u64);
        }
        if out.finish() == (blob.digest.clone(), blob.size) {
            Ok(())
        } else {
            Err(RegistryError::DamagedArtifact { blob: blob.digest.clone() })
        }
    }
}

fn failed(action: String) -> impl FnOnce(OciDistributionError) -> RegistryError {
    move |source| RegistryError::Request { action, source: Box::new(source) }
}

fn authorities(file: &Utf8Path) -> Result<Vec<Certificate>, RegistryError> {
    let invalid = |source| RegistryError::Ca { file: file.to_owned(), source };
    let mut certificates = Vec::new();
    for certificate in CertificateDer::pem_file_iter(file).map_err(invalid)? {
        let data = certificate.map_err(invalid)?.to_vec();
        certificates.push(Certificate { encoding: CertificateEncoding::Der, data });
    }
    // Without any, the client would trust the machine's CAs.
    if certificates.is_empty() { Err(invalid(pem::Error::NoItemsFound)) } else { Ok(certificates) }
}
