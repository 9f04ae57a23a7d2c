//! Copies all keys of another etcd into the cluster's.

use std::time::Duration;

use futures::future::try_join_all;
use kayak_core::backup::REGISTRY;
use kayak_core::operations::adopt::{ARCHIVE, is_archived, is_encrypted};
use serde::Serialize;

use super::client::KeyValue;
use super::{Client, ClientError};

/// A running Kubernetes renews a lease within this time.
const QUIET: Duration = Duration::from_millis(2_500);

#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("`{0}` is encrypted with a key of the former cluster")]
    Encrypted(String),
    #[error("clients still write to the other etcd")]
    InUse,
    #[error("the other etcd's {0} bytes do not fit into the quota of the cluster's")]
    TooLarge(usize),
}

/// Another etcd that can be adopted.
pub struct Source {
    client: Client,
    revision: i64,
    pub keys: usize,
    /// How many keys are objects of Kubernetes.
    pub objects: usize,
}

#[derive(Debug, Default, Serialize)]
pub struct Adopted {
    /// How many keys have their own name.
    pub imported: usize,
    /// The keys that are below [`ARCHIVE`] instead.
    pub archived: Vec<String>,
}

impl Source {
    /// Reads all keys, and checks that `target` can take them. Changes nothing.
    pub async fn inspect(client: Client, target: &Client) -> Result<Self, AdoptError> {
        let revision = client.status().await?.revision();
        let (mut keys, mut objects, mut bytes, mut pages) = (0, 0, 0, client.pages(false));
        while let Some(page) = pages.next().await? {
            for KeyValue { key, value, .. } in page {
                if is_encrypted(&value) && !is_archived(&key) {
                    return Err(AdoptError::Encrypted(String::from_utf8_lossy(&key).into()));
                }
                keys += 1;
                objects += usize::from(key.starts_with(REGISTRY.as_bytes()));
                bytes += key.len() + value.len();
            }
        }
        let room = target.status().await?;
        // Pages may be half empty.
        if usize::try_from(room.db_size_quota - room.db_size_in_use).unwrap_or(0) < 2 * bytes {
            return Err(AdoptError::TooLarge(bytes));
        }
        tokio::time::sleep(QUIET).await;
        let source = Self { client, revision, keys, objects };
        source.require_unchanged().await?;
        Ok(source)
    }

    /// Replaces no key of the target, so it can be repeated.
    pub async fn copy_to(&self, target: &Client) -> Result<Adopted, AdoptError> {
        let (mut adopted, mut pages) = (Adopted::default(), self.client.pages(false));
        while let Some(page) = pages.next().await? {
            for archived in try_join_all(page.iter().map(|entry| copy(entry, target))).await? {
                adopted.imported += usize::from(archived.is_none());
                adopted.archived.extend(archived);
            }
        }
        self.require_unchanged().await?;
        Ok(adopted)
    }

    /// Keys that expire, such as events, also raise the revision.
    async fn require_unchanged(&self) -> Result<(), AdoptError> {
        let mut pages = self.client.pages(true);
        while let Some(page) = pages.next().await? {
            if page.iter().any(|entry| entry.mod_revision > self.revision) {
                return Err(AdoptError::InUse);
            }
        }
        Ok(())
    }
}

/// Returns the key if it was archived. One with a lease is: it would never expire.
async fn copy(
    KeyValue { key, value, lease, .. }: &KeyValue,
    target: &Client,
) -> Result<Option<String>, ClientError> {
    if *lease == 0 && !is_archived(key) && target.create(key, value).await? {
        return Ok(None);
    }
    target.put([ARCHIVE.as_bytes(), key].concat(), value.clone()).await?;
    Ok(Some(String::from_utf8_lossy(key).into()))
}
