//! Blocking requests to one repository of a registry.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use camino::Utf8Path;
use futures::{StreamExt as _, stream};
use kayak_resolver::Proxy;
use kayak_system::runtime::{RUNTIME, block_on};
use oci_client::RegistryOperation;
use oci_client::client::{BlobResponse, Certificate, CertificateEncoding, ClientConfig};
use oci_client::errors::OciDistributionError;
use oci_client::secrets::RegistryAuth;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::{self, PemObject as _};
use tokio::task::JoinSet;

use super::retry::retry;
use super::{Access, Login, Reference, RegistryError, TransferEvent, TransferListener};
use crate::digest::{Digest, Hashing};
use crate::layout::{Descriptor, MANIFEST_TYPE};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a download may stall.
const PULL_TIMEOUT: Duration = Duration::from_mins(1);
/// The response to an upload begins after its last byte, so this limits the upload of a whole blob.
const PUSH_TIMEOUT: Duration = Duration::from_hours(1);
const CHUNK: usize = 256 * 1024;

pub(super) struct Client {
    /// The task of the proxy, which ends with the client.
    _proxy: JoinSet<std::io::Result<()>>,
    inner: oci_client::Client,
    auth: RegistryAuth,
    reference: oci_client::Reference,
}

impl Client {
    pub(super) fn log_in(
        reference: &Reference,
        access: &Access,
        operation: RegistryOperation,
    ) -> Result<Self, RegistryError> {
        let (reference, registry) = (reference.0.clone(), reference.0.registry());
        let auth = match access.login.clone() {
            Some(Login { user, password }) => RegistryAuth::Basic(user, password),
            None => RegistryAuth::Anonymous,
        };
        let proxy = Proxy::if_needed_for(registry).map_err(RegistryError::Proxy)?;
        let config = ClientConfig {
            https_proxy: proxy.as_ref().map(Proxy::url).transpose().map_err(RegistryError::Proxy)?,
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
        let mut tasks = JoinSet::new();
        if let Some(proxy) = proxy {
            tasks.spawn_on(proxy.serve(), RUNTIME.handle());
        }
        let log_in = || block_on(inner.auth(&reference, &auth, operation));
        retry(false, || log_in().map_err(failed(format!("connect to `{registry}`"))))?;
        Ok(Self { _proxy: tasks, inner, auth, reference })
    }

    /// Returns the manifest. The library verifies the digest of the reference, if it has one.
    pub(super) fn manifest(&self) -> Result<Vec<u8>, RegistryError> {
        let request =
            async || self.inner.pull_manifest_raw(&self.reference, &self.auth, &[MANIFEST_TYPE]).await;
        Ok(send("get the manifest", request)?.0.into())
    }

    pub(super) fn put_manifest(&self, content: &[u8]) -> Result<(), RegistryError> {
        // With both a tag and a digest, the library would not set the tag. With only a digest, it panics if the answer has no
        // `Location`; a digest in place of the tag gives the same URL.
        let reference = oci_client::Reference::with_tag(
            self.reference.registry().to_owned(),
            self.reference.repository().to_owned(),
            self.reference.tag().map_or_else(|| Digest::of(content).to_string(), str::to_owned),
        );
        let media_type = || http::HeaderValue::from_static(MANIFEST_TYPE);
        let request = async || self.inner.push_manifest_raw(&reference, content.to_vec(), media_type()).await;
        send("upload the manifest", request).map(drop)
    }

    pub(super) fn has(&self, blob: &Digest) -> Result<bool, RegistryError> {
        let request = async || self.inner.blob_exists(&self.reference, &blob.to_string()).await;
        send(&format!("look for blob `{blob}`"), request)
    }

    /// Uploads a file. The registry verifies the digest.
    pub(super) fn upload(
        &self,
        blob: &Descriptor,
        content: File,
        events: &TransferListener,
    ) -> Result<(), RegistryError> {
        let (digest, size) = (blob.digest.to_string(), blob.size);
        // A retry begins at the first byte, and reports only those that no attempt has reached.
        let shared = Arc::new((content, Arc::clone(events), AtomicU64::new(0)));
        let request = async || {
            let shared = Arc::clone(&shared);
            let chunks = stream::iter((0..size).step_by(CHUNK).map(move |start| {
                let (content, events, reported) = &*shared;
                let mut chunk = vec![0; usize::try_from(size - start).map_or(CHUNK, |left| left.min(CHUNK))];
                content.read_exact_at(&mut chunk, start)?;
                let end = start + chunk.len() as u64;
                events(TransferEvent::Advanced {
                    bytes: end.saturating_sub(reported.fetch_max(end, Ordering::Relaxed)),
                });
                Ok(chunk.into())
            }));
            self.inner.push_blob_stream(&self.reference, chunks, &digest, Some(size)).await
        };
        send(&format!("upload blob `{digest}`"), request).map(drop)
    }

    /// Writes a blob to `out`, and fails unless it has the size and the digest of its descriptor. A retry continues at the
    /// next byte.
    pub(super) fn download(
        &self,
        blob: &Descriptor,
        out: impl Write,
        advanced: impl Fn(u64),
    ) -> Result<(), RegistryError> {
        let (mut out, mut size) = (Hashing::new(out), 0);
        retry(true, || {
            let (mut stream, mut position) = match self.open(&blob.digest, size)? {
                BlobResponse::Partial(response) => (response.stream, size),
                BlobResponse::Full(response) => (response.stream, 0),
            };
            // The limit keeps a registry from filling the disk.
            while size < blob.size
                && let Some(chunk) = block_on(stream.next())
            {
                let chunk =
                    chunk.map_err(|source| RegistryError::Download { blob: blob.digest.clone(), source })?;
                let new = usize::try_from(size - position)
                    .ok()
                    .and_then(|known| chunk.get(known..))
                    .unwrap_or_default();
                out.write_all(new)
                    .map_err(|source| RegistryError::Store { blob: blob.digest.clone(), source })?;
                position += chunk.len() as u64;
                size += new.len() as u64;
                advanced(new.len() as u64);
            }
            Ok(())
        })?;
        if out.finish() == (blob.digest.clone(), blob.size) {
            Ok(())
        } else {
            Err(RegistryError::DamagedArtifact { blob: blob.digest.clone() })
        }
    }

    /// Requests a blob from `offset` on. A registry may send all of it.
    fn open(&self, blob: &Digest, offset: u64) -> Result<BlobResponse, RegistryError> {
        let digest = blob.to_string();
        let response = if offset == 0 {
            block_on(self.inner.pull_blob_stream(&self.reference, digest.as_str())).map(BlobResponse::Full)
        } else {
            block_on(self.inner.pull_blob_stream_partial(&self.reference, digest.as_str(), offset, None))
        };
        response.map_err(failed(format!("download blob `{digest}`")))
    }
}

fn send<T>(
    action: &str,
    request: impl AsyncFn() -> Result<T, OciDistributionError>,
) -> Result<T, RegistryError> {
    retry(true, || block_on(request()).map_err(failed(action.to_owned())))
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
