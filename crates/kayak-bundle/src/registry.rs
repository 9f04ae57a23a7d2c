//! A bundle as an OCI artifact in a registry.
//!
//! The artifact is one manifest. Its config is the bundle's index, and each of its layers is one blob of the bundle, compressed.
//! Images keep their digests this way, which a registry's own compressed images would change.

mod client;
mod credentials;
mod pull;
mod push;
mod retry;

use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::Arc;

use camino::Utf8PathBuf;
use docker_credential::CredentialRetrievalError;
use oci_client::errors::{OciDistributionError, OciErrorCode};

pub use self::credentials::{Login, docker_config};
pub use self::push::Artifact;

use crate::bundle::OpenError;
use crate::digest::Digest;
use crate::files::FileError;

/// The media type of the config, which is also the type of the artifact.
const CONFIG_TYPE: &str = "application/vnd.kayak.bundle.v1+json";
const LAYER_TYPE: &str = "application/vnd.kayak.bundle.blob.v1+zstd";
/// Annotations of a layer: digest and size of the blob that it decompresses to.
const BLOB_DIGEST: &str = "local.kayak.blob.digest";
const BLOB_SIZE: &str = "local.kayak.blob.size";

/// `REGISTRY/NAME:TAG`, `REGISTRY/NAME@sha256:…`, or both.
#[derive(Clone, Debug)]
pub struct Reference(oci_client::Reference);

#[derive(Debug, thiserror::Error)]
#[error("`{0}` is neither `REGISTRY/NAME:TAG` nor `REGISTRY/NAME@sha256:DIGEST`")]
pub struct NotAReference(String);

impl FromStr for Reference {
    type Err = NotAReference;

    fn from_str(text: &str) -> Result<Self, NotAReference> {
        // The parser fills in Docker Hub and `latest`: a typing error would push the bundle there.
        let is_complete = |parsed: &oci_client::Reference| parsed.whole() == text;
        text.parse().ok().filter(is_complete).map(Self).ok_or_else(|| NotAReference(text.to_owned()))
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Reference {
    /// Returns `REGISTRY/NAME@sha256:…`.
    #[must_use]
    pub fn with_digest(&self, digest: &Digest) -> Self {
        Self(self.0.clone_with_digest(digest.to_string()))
    }
}

/// How to reach a registry. The connection always uses TLS.
#[derive(Clone, Default)]
pub struct Access {
    /// A PEM file with the CAs to trust instead of the machine's.
    pub ca: Option<Utf8PathBuf>,
    pub login: Option<Login>,
}

#[derive(Clone, Copy, Debug)]
pub enum TransferEvent {
    /// Another process changes the bundle; this one continues afterwards.
    Waiting,
    /// The missing blobs are known. `bytes` is their compressed size.
    Started { bytes: u64 },
    /// So many more bytes were transferred.
    Advanced { bytes: u64 },
}

/// Shared, because the HTTP client owns the body of an upload.
pub type TransferListener = Arc<dyn Fn(TransferEvent) + Send + Sync>;

/// The result of a push or a pull.
#[derive(Debug)]
pub struct Transfer {
    /// The artifact, by digest.
    pub reference: Reference,
    /// The compressed size of the blobs that were missing.
    pub bytes: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("failed to start the client of the registry")]
    Proxy(#[source] io::Error),
    #[error("failed to read the CA certificates in `{file}`")]
    Ca { file: Utf8PathBuf, source: rustls_pki_types::pem::Error },
    #[error("failed to read the credentials of `{registry}` from `{file}`")]
    Credentials { registry: String, file: Utf8PathBuf, source: Box<CredentialRetrievalError> },
    #[error("`{file}` has an identity token for `{registry}`; log in with a password or an access token")]
    IdentityToken { registry: String, file: Utf8PathBuf },
    #[error("failed to {action}")]
    Request { action: String, source: Box<OciDistributionError> },
    #[error("failed to download blob `{blob}`")]
    Download { blob: Digest, source: io::Error },
    #[error("failed to store blob `{blob}`")]
    Store { blob: Digest, source: io::Error },
    #[error("failed to compress blob `{blob}`")]
    Compress { blob: Digest, source: io::Error },
    #[error("failed to describe the bundle")]
    Describe(#[source] serde_json::Error),
    #[error("blob `{blob}` of this machine's bundle is damaged")]
    DamagedBundle { blob: Digest },
    #[error("blob `{blob}` in the registry is damaged")]
    DamagedArtifact { blob: Digest },
    #[error("the bundle's artifact has the digest `{found}`, not `{expected}`")]
    OtherDigest { expected: String, found: Digest },
    #[error("the artifact is not a bundle: {problem}")]
    Foreign { problem: String },
    #[error("the bundle is for {architecture}, which is not this machine's architecture")]
    Architecture { architecture: String },
    #[error("the artifact is not a whole bundle")]
    Open(#[source] OpenError),
    #[error(transparent)]
    File(#[from] FileError),
}

impl RegistryError {
    /// Whether the registry asks for credentials, or refuses those that it got.
    pub fn is_denied(&self) -> bool {
        let Self::Request { source, .. } = self else { return false };
        match source.as_ref() {
            OciDistributionError::UnauthorizedError { .. }
            | OciDistributionError::AuthenticationFailure(_)
            | OciDistributionError::ServerError { code: 401 | 403, .. } => true,
            OciDistributionError::RequestError(error) => {
                error.status().is_some_and(|status| matches!(status.as_u16(), 401 | 403))
            }
            OciDistributionError::RegistryError { envelope, .. } => {
                envelope.errors.iter().any(|error| error.code == OciErrorCode::Denied)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_needs_a_registry_and_a_tag_or_digest() {
        let digest = Digest::of(b"");
        for valid in [
            "registry.example/kayak/bundle:v1".to_owned(),
            "127.0.0.1:5000/bundle:v1".to_owned(),
            format!("registry.example/bundle@{digest}"),
            format!("registry.example/bundle:v1@{digest}"),
        ] {
            assert_eq!(valid.parse::<Reference>().unwrap().to_string(), valid);
        }
        for invalid in [
            "",
            "bundle:v1",
            "kayak/bundle:v1",
            "registry.example/bundle",
            "anna:secret@registry.example/b:v1",
        ] {
            assert!(invalid.parse::<Reference>().is_err(), "{invalid}");
        }
    }
}
