//! Parses arbitrary bytes as credentials, as a private key and as a backup. Nothing may panic. The tests and `make fuzz` call
//! this.

use std::io::Cursor;
use std::sync::LazyLock;

use camino::Utf8Path;
use kayak_core::pki::Secret;
use object_store::ClientOptions;
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService};

use crate::archive::unpack_tar;
use crate::s3::Bucket;
use crate::{BackupError, Encrypted, KeyFile, Name, generate_key, identity, select_profile};

static KEY: LazyLock<(String, Secret)> = LazyLock::new(generate_key);

#[cfg_attr(not(fuzzing), expect(unreachable_pub, reason = "`fuzz` calls it"))]
pub fn decode(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _results = (
        request("bucket/prefix", &text),
        request(&text, "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret"),
        Name::parse(&text),
        key(bytes),
        encrypted(bytes),
        decrypted(bytes),
    );
}

/// Most bad values would only panic when a request is signed.
fn request(location: &str, credentials: &str) -> Result<bool, BackupError> {
    let credentials = select_profile(&Secret::new(credentials.into()), None)?;
    let bucket = Bucket::with_builder(location, Some(&credentials), |it| it.with_http_connector(Offline))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    runtime.block_on(bucket.upload("file", Cursor::new("content")))
}

/// No passphrase is tried, because scrypt is slow on purpose.
fn key(bytes: &[u8]) -> Result<usize, BackupError> {
    let text = KeyFile::new(bytes.into())?.open(|| Err(BackupError::WrongKey))?;
    Ok(identity::parse(&text)?.len())
}

fn encrypted(bytes: &[u8]) -> Result<u64, BackupError> {
    let file =
        Some(Encrypted::new(bytes)?).filter(|file| !file.has_passphrase()).ok_or(BackupError::WrongKey)?;
    Ok(std::io::copy(&mut file.decrypt(&KEY.1)?, &mut std::io::sink())?)
}

/// No mutation of an encrypted backup gets past its authentication, but anyone can encrypt a malformed archive.
fn decrypted(bytes: &[u8]) -> Result<(), BackupError> {
    let directory = tempfile::tempdir()?;
    let path = Utf8Path::from_path(directory.path()).ok_or(BackupError::Location(String::new()))?;
    unpack_tar(bytes, path, |_| true).map(drop)
}

/// Denies every request without a connection.
#[derive(Debug)]
struct Offline;

impl HttpConnector for Offline {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Self))
    }
}

#[async_trait::async_trait]
impl HttpService for Offline {
    async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut response = HttpResponse::new(String::new().into());
        *response.status_mut() = 403.try_into().unwrap_or_default();
        Ok(response)
    }
}

#[cfg(test)]
mod tests;
