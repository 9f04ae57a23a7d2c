//! Reads and writes keys.

use std::time::Duration;

use kayak_core::backup::{Index, REGISTRY};
use tonic::transport::Channel;

use super::api::kv_client::KvClient;
use super::api::{CompactionRequest, Compare, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest};
use super::{Client, ClientError, DEFRAGMENT_TIMEOUT};

/// For requests that may wait for a busy disk, or for a member that starts.
const SLOW_TIMEOUT: Duration = Duration::from_mins(1);

/// All keys at one revision, in pages.
pub(crate) struct Pages<'a> {
    client: &'a Client,
    next: Option<RangeRequest>,
}

impl Pages<'_> {
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        let Some(mut request) = self.next.take() else { return Ok(None) };
        let page = self.client.call_within(SLOW_TIMEOUT, self.client.kv().range(request.clone())).await?;
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
        let last = page.kvs.last().filter(|_| page.more);
        self.next = last.map(|last| RangeRequest { key: [&last.key[..], &[0]].concat(), ..request });
        Ok(Some(page.kvs))
    }
}

impl Client {
    /// Reads a value with the agreement of a quorum. A learner refuses.
    pub(crate) async fn read(&self, key: impl Into<Vec<u8>>) -> Result<Option<Vec<u8>>, ClientError> {
        let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
        Ok(self.call(self.kv().range(range)).await?.kvs.pop().map(|found| found.value))
    }

    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<(), ClientError> {
        let put = PutRequest { key: key.into(), value: value.into() };
        self.call_within(SLOW_TIMEOUT, self.kv().put(put)).await.map(drop)
    }

    /// Writes a key unless it exists. Returns whether the key has this value afterwards.
    pub(crate) async fn create(&self, key: &[u8], value: &[u8]) -> Result<bool, ClientError> {
        let request_put = Some(PutRequest { key: key.into(), value: value.into() });
        let create = TxnRequest {
            compare: vec![Compare { key: key.into() }],
            success: vec![RequestOp { request_put }],
        };
        let created = self.call_within(SLOW_TIMEOUT, self.kv().txn(create)).await?.succeeded;
        Ok(created || self.read(key).await?.as_deref() == Some(value))
    }

    pub(crate) fn pages(&self, keys_only: bool) -> Pages<'_> {
        let limit = if keys_only { 5000 } else { 200 };
        Pages {
            client: self,
            next: Some(RangeRequest { key: vec![0], range_end: vec![0], limit, revision: 0, keys_only }),
        }
    }

    /// Lists the objects of Kubernetes.
    pub async fn index(&self) -> Result<Index, ClientError> {
        let object = |found: KeyValue| {
            Some((String::from_utf8_lossy(&found.key).strip_prefix(REGISTRY)?.to_owned(), found.mod_revision))
        };
        let (mut index, mut pages) = (Index::new(), self.pages(true));
        while let Some(page) = pages.next().await? {
            index.extend(page.into_iter().filter_map(object));
        }
        Ok(index)
    }

    /// Drops the history before `revision`, unless that is gone already.
    pub(crate) async fn compact(&self, revision: i64) -> Result<(), ClientError> {
        let compact = CompactionRequest { revision, physical: true };
        match self.call_within(DEFRAGMENT_TIMEOUT, self.kv().compact(compact)).await {
            Err(ClientError::Call(reason)) if reason.contains("has been compacted") => Ok(()),
            done => done.map(drop),
        }
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }
}
