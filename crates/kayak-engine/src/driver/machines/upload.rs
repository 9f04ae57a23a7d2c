//! Sends the bundle and other large files to a machine.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::{Bundle, Digest};

use super::connection::Connection;
use super::protocol::{self, Kind, Request};
use crate::driver::Cause;
use crate::event::{Event, Listener};

/// The bytes of a file in one frame, before compression.
pub(super) const CHUNK: usize = 2 << 20;
/// The fastest level halves programs, and keeps up with a gigabit link.
const COMPRESSION: i32 = 1;

impl Connection {
    /// Sends what the machine lacks of the bundle.
    pub(super) async fn send_bundle(
        self: &Arc<Self>,
        bundle: &Bundle,
        report: Listener<'_>,
    ) -> Result<(), Cause> {
        let (blobs, sizes): (Vec<_>, Vec<_>) = bundle.blob_sizes().into_iter().unzip();
        let received: Vec<u64> = self.ask(&Request::Received(blobs.clone())).await?;
        let missing = blobs.iter().zip(sizes).zip(received).filter(|((_, size), received)| received < size);
        let total = missing.clone().map(|((_, size), received)| size - received).sum();
        let mut sent = 0;
        let mut progress = |bytes| {
            sent += bytes;
            report(Event::Sending { machine: self.login.machine.clone(), sent, total });
        };
        for ((blob, _), received) in missing.collect::<Vec<_>>() {
            self.send(Some(blob.clone()), &bundle.blob_path(blob), received, &mut progress).await?;
        }
        self.ask(&Request::CommitBundle { index: bundle.index()?, blobs }).await
    }

    /// Returns the path of the file's copy on the machine.
    pub(super) async fn send_file(self: &Arc<Self>, file: &Utf8Path) -> Result<Utf8PathBuf, Cause> {
        self.send(None, file, 0, &mut drop).await
    }

    async fn send(
        self: &Arc<Self>,
        blob: Option<Digest>,
        path: &Utf8Path,
        offset: u64,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Utf8PathBuf, Cause> {
        let mut file = fs_err::File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut stream = self.call(&Request::Upload(blob)).await?;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK);
            let count = file.by_ref().take(CHUNK as u64).read_to_end(&mut chunk)?;
            if count == 0 {
                protocol::write(&mut stream, Kind::Data, &[]).await?;
                return protocol::reply(self.read(&mut stream).await?);
            }
            let compressed = tokio::task::spawn_blocking(move || zstd::bulk::compress(&chunk, COMPRESSION));
            protocol::write(&mut stream, Kind::Data, &compressed.await??).await?;
            progress(count as u64);
        }
    }
}
