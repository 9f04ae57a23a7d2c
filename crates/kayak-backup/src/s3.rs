//! A prefix in a bucket of an S3 store.

mod credentials;
mod settings;

pub use credentials::{CredentialsError, select_profile};

use std::error::Error;
use std::io::{Read, Seek, SeekFrom, Write};
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::config::S3_SCHEME;
use kayak_core::pki::Secret;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::client::HttpError;
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientConfigKey, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, PutResult,
    RetryConfig,
};
use tokio::sync::OnceCell;

use crate::BackupError;
use crate::connector::Connector;

/// S3 demands at least 5 MiB for each part, and at most 10,000 parts.
const PART_SIZE: u64 = 8 << 20;
const MOST_PARTS: u64 = 10_000;
/// S3's limit for the whole name of an object.
const LONGEST_KEY: usize = 1024;
/// The limit of one request, which is enough for a part at 250 kbit/s.
const TIMEOUT: Duration = Duration::from_mins(5);
/// How long each request is repeated while the store is down or overloaded.
const OUTAGE: Duration = Duration::from_mins(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The limit of the first request, and of cleaning up after a failure.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);
/// With the library's pauses, these take 1 to 3 s.
const FEW_RETRIES: usize = 5;

pub(crate) struct Bucket {
    builder: AmazonS3Builder,
    prefix: String,
    /// Whether outages are waited for.
    is_patient: bool,
    connection: OnceCell<Connection>,
}

/// The settings after the first request, and their client.
struct Connection {
    builder: AmazonS3Builder,
    client: AmazonS3,
}

impl Bucket {
    /// `location` is `BUCKET/PREFIX`. `credentials` has lines such as `AWS_REGION=…`; without it, the environment has them.
    pub(crate) fn new(location: &str, credentials: Option<&Secret>) -> Result<Self, BackupError> {
        let bucket = Self::with_builder(location, credentials, |builder| builder)?;
        bucket.builder.clone().build()?;
        Ok(bucket)
    }

    pub(crate) fn with_builder(
        location: &str,
        credentials: Option<&Secret>,
        adapt: impl FnOnce(AmazonS3Builder) -> AmazonS3Builder,
    ) -> Result<Self, BackupError> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        if !settings::is_name(bucket) || prefix.len() > LONGEST_KEY || Path::parse(prefix).is_err() {
            return Err(BackupError::Location(format!("{S3_SCHEME}{location}")));
        }
        let settings = credentials.map_or_else(|| Ok(credentials::from_environment()), credentials::parse)?;
        let builder = adapt(settings::builder(bucket, settings)?.with_http_connector(Connector));
        Ok(Self { builder, prefix: prefix.into(), is_patient: true, connection: OnceCell::new() })
    }

    /// Lets requests fail within seconds, for a user who waits for the answer.
    pub(crate) fn without_waiting(self) -> Self {
        Self { is_patient: false, ..self }
    }

    async fn connection(&self) -> Result<&Connection, BackupError> {
        self.connection.get_or_try_init(|| self.connect()).await
    }

    /// Sends a first request without waiting for outages: a store that has never answered more likely has a mistyped
    /// address, and no work is lost yet. If no region is configured, the answer may name the right one.
    async fn connect(&self) -> Result<Connection, BackupError> {
        let mut builder = impatient(self.builder.clone());
        if let Err(error) = builder.clone().build()?.list_with_delimiter(Some(&self.path("")?)).await {
            let message = chain(&error);
            if is_unreachable(&error) {
                return Err(BackupError::Unreachable(error));
            }
            if let Some(region) = expected_region(&message)
                && builder.get_config_value(&Key::Region).is_none()
            {
                builder = builder.with_region(region);
            } else if self.is_patient && ["code: 5", "code: 429"].iter().any(|code| message.contains(code)) {
                tracing::warn!("S3 is unavailable; trying for {} minutes", OUTAGE.as_secs() / 60);
            }
        }
        let builder = if self.is_patient { patient(builder) } else { builder };
        Ok(Connection { client: builder.clone().build()?, builder })
    }

    fn path(&self, file: &str) -> Result<Path, BackupError> {
        let path = format!("{}/{file}", self.prefix);
        Path::parse(&path).ok().filter(|_| path.len() <= LONGEST_KEY).ok_or(BackupError::Location(path))
    }

    /// Returns the names of the files that are not empty.
    pub(crate) async fn list(&self) -> Result<Vec<String>, BackupError> {
        let listed = self.connection().await?.client.list_with_delimiter(Some(&self.path("")?)).await?;
        let files = listed.objects.iter().filter(|object| object.size > 0);
        Ok(files.filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    /// Returns whether the bucket keeps versions.
    pub(crate) async fn upload(
        &self,
        file: &str,
        mut content: impl Read + Seek,
    ) -> Result<bool, BackupError> {
        let (Connection { builder, client }, path) = (self.connection().await?, self.path(file)?);
        let result = match upload(client, &path, &mut content).await {
            // Object Lock demands a checksum of each part. Other stores reject one, so it cannot be the default.
            Err(error) if chain(&error).to_lowercase().contains("content-md5") => {
                let client = builder.clone().with_checksum_algorithm(Checksum::SHA256).build()?;
                upload(&client, &path, &mut content).await
            }
            result => result,
        };
        Ok(result?.version.is_some_and(|version| version != "null"))
    }

    /// Reads in parts, so that [`TIMEOUT`] does not limit the size.
    pub(crate) async fn download(&self, file: &str, output: &mut impl Write) -> Result<(), BackupError> {
        let (client, path) = (&self.connection().await?.client, self.path(file)?);
        let size = client.head(&path).await?.size;
        crate::limits::FILE.check(size)?;
        for start in (0..size.div_ceil(PART_SIZE)).map(|part| part * PART_SIZE) {
            output.write_all(&client.get_range(&path, start..size.min(start + PART_SIZE)).await?)?;
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, file: &str) -> Result<(), BackupError> {
        Ok(self.connection().await?.client.delete(&self.path(file)?).await?)
    }
}

fn impatient(builder: AmazonS3Builder) -> AmazonS3Builder {
    let retry =
        RetryConfig { max_retries: FEW_RETRIES, retry_timeout: SHORT_TIMEOUT, ..RetryConfig::default() };
    with_timeout(builder, SHORT_TIMEOUT).with_retry(retry)
}

fn patient(builder: AmazonS3Builder) -> AmazonS3Builder {
    let backoff =
        BackoffConfig { init_backoff: Duration::from_secs(1), max_backoff: LONGEST_PAUSE, base: 3.0 };
    with_timeout(builder, TIMEOUT).with_retry(RetryConfig {
        backoff,
        max_retries: usize::MAX,
        retry_timeout: OUTAGE,
    })
}

fn with_timeout(builder: AmazonS3Builder, timeout: Duration) -> AmazonS3Builder {
    builder.with_config(Key::Client(ClientConfigKey::Timeout), format!("{}s", timeout.as_secs()))
}

/// Whether a request got no answer at all.
fn is_unreachable(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| (*error).source()).any(<dyn Error>::is::<HttpError>)
}

/// Reads the answer to a signature for the wrong region. The library has it in the text of its error only.
fn expected_region(message: &str) -> Option<&str> {
    let (region, _) = message.split_once("<Region>")?.1.split_once("</Region>")?;
    settings::is_name(region).then_some(region)
}

async fn upload(client: &AmazonS3, path: &Path, content: impl Read + Seek) -> Result<PutResult, BackupError> {
    let mut upload = client.put_multipart(path).await?;
    let sent = send(upload.as_mut(), content).await;
    if sent.is_err() {
        // The store would keep the parts. The first error is the one that explains the failure.
        let _also_failed = tokio::time::timeout(SHORT_TIMEOUT, upload.abort()).await;
    }
    sent
}

async fn send(
    upload: &mut dyn MultipartUpload,
    mut content: impl Read + Seek,
) -> Result<PutResult, BackupError> {
    let size = PART_SIZE.max(content.seek(SeekFrom::End(0))?.div_ceil(MOST_PARTS));
    content.rewind()?;
    loop {
        let mut part = Vec::new();
        if content.by_ref().take(size).read_to_end(&mut part)? == 0 {
            return Ok(upload.complete().await?);
        }
        upload.put_part(part.into()).await?;
    }
}
