//! A prefix in a bucket of an S3 store.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write};
use std::time::Duration;

use kayak_core::pki::Secret;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::{ClientConfigKey, MultipartUpload, ObjectStore as _, ObjectStoreExt as _, RetryConfig};

use crate::BackupError;

/// S3 demands at least 5 MiB for each part, and at most 10,000 parts.
const PART_SIZE: u64 = 8 << 20;
const MOST_PARTS: u64 = 10_000;
/// Also the limit of one request, which is enough for a part at 250 kbit/s.
const TIMEOUT: Duration = Duration::from_mins(5);

pub(crate) struct Bucket {
    client: AmazonS3,
    prefix: String,
}

impl Bucket {
    /// `location` is `BUCKET/PREFIX`. `credentials` has lines such as `AWS_REGION=…`; without it, the environment has them.
    pub(crate) fn new(location: &str, credentials: Option<&Secret>) -> Result<Self, BackupError> {
        let builder = credentials.map_or_else(|| Ok(AmazonS3Builder::from_env()), parse)?;
        // Otherwise the library would ask the metadata service of EC2.
        if [Key::AccessKeyId, Key::SecretAccessKey].iter().any(|key| builder.get_config_value(key).is_none())
        {
            return Err(BackupError::NoCredentials);
        }
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let builder = builder
            .with_bucket_name(bucket)
            .with_config(Key::Client(ClientConfigKey::Timeout), format!("{}s", TIMEOUT.as_secs()))
            .with_retry(RetryConfig { max_retries: 5, retry_timeout: 2 * TIMEOUT, ..RetryConfig::default() });
        Ok(Self { client: builder.build()?, prefix: prefix.into() })
    }

    fn path(&self, file: &str) -> Result<Path, object_store::Error> {
        Ok(Path::parse(format!("{}/{file}", self.prefix))?)
    }

    pub(crate) async fn list(&self) -> Result<Vec<String>, BackupError> {
        let objects = self.client.list_with_delimiter(Some(&self.path("")?)).await?.objects;
        Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    pub(crate) async fn upload(&self, file: &str, content: &File) -> Result<(), BackupError> {
        let mut upload = self.client.put_multipart(&self.path(file)?).await?;
        let sent = send(upload.as_mut(), content).await;
        if sent.is_err() {
            // The store would keep the parts. The first error is the one that explains the failure.
            let _also_failed = upload.abort().await;
        }
        sent
    }

    /// Reads in parts, so that [`TIMEOUT`] does not limit the size.
    pub(crate) async fn download(&self, file: &str, output: &mut impl Write) -> Result<(), BackupError> {
        let path = self.path(file)?;
        let size = self.client.head(&path).await?.size;
        for start in (0..size.div_ceil(PART_SIZE)).map(|part| part * PART_SIZE) {
            output.write_all(&self.client.get_range(&path, start..size.min(start + PART_SIZE)).await?)?;
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, file: &str) -> Result<(), BackupError> {
        Ok(self.client.delete(&self.path(file)?).await?)
    }
}

async fn send(upload: &mut dyn MultipartUpload, mut content: &File) -> Result<(), BackupError> {
    let size = PART_SIZE.max(content.metadata()?.len().div_ceil(MOST_PARTS));
    content.rewind()?;
    loop {
        let mut part = Vec::new();
        if content.take(size).read_to_end(&mut part)? == 0 {
            return Ok(upload.complete().await.map(drop)?);
        }
        upload.put_part(part.into()).await?;
    }
}

fn parse(credentials: &Secret) -> Result<AmazonS3Builder, BackupError> {
    let lines = (1..).zip(credentials.expose().lines().map(str::trim));
    let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines.try_fold(AmazonS3Builder::new(), |builder, (number, line)| {
        let (name, value) = line.trim_start_matches("export ").split_once('=').unwrap_or_default();
        let key = name.trim().to_lowercase().parse().map_err(|_| BackupError::Credentials(number))?;
        Ok(builder.with_config(key, value.trim().trim_matches(['"', '\''])))
    })
}
