//! The messages between kayak and its copy on another machine. Both ends are the same binary, so there are no versions.
//!
//! Each call is a stream of frames: one byte for the [`Kind`], four for the length, then the content.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use camino::Utf8PathBuf;
use kayak_bundle::Digest;
use kayak_core::cluster::Cluster;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use strum::FromRepr;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::record::Record;
use crate::driver::{Cause, ClusterSpec, NodeFile, NodeId, NodeSpec};

/// HTTP/2's flow control, in bytes. A stream that nobody reads must not hold up the others.
pub(super) const STREAM_WINDOW: u32 = 4 << 20;
pub(super) const CONNECTION_WINDOW: u32 = 256 << 20;
/// Both ends ping this often, and give up after [`SILENCE`]. A laptop that falls asleep loses its lock then.
pub(super) const PING: Duration = Duration::from_secs(5);
pub(super) const SILENCE: Duration = Duration::from_secs(25);

/// The largest frame. It limits the memory that a hostile machine can make kayak use at once.
const LARGEST: u32 = 256 << 20;

/// Most are methods of [`Driver`](crate::driver::Driver).
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Facts,
    Preflight(Box<Cluster>),
    Disk(NodeId, Option<Utf8PathBuf>),
    Images(NodeId),
    LoadImages(NodeId),
    Prepare(ClusterSpec),
    Release,
    Teardown,
    IsGuarded(ClusterSpec),
    Network,
    Nodes,
    Create(NodeSpec),
    Update(NodeSpec),
    Start(NodeId),
    Stop(NodeId),
    Remove(NodeId),
    CutPower(Vec<NodeId>),
    Spec(NodeId),
    State(NodeId),
    /// [`Kind::Data`] in both directions follows, and [`Kind::Errors`].
    Exec(NodeId, Vec<String>),
    Put(NodeId, Vec<NodeFile>),
    Get(NodeId, Utf8PathBuf),
    Written(NodeId),
    Mounts(NodeId, Vec<Utf8PathBuf>),
    Console(NodeId),
    /// After the reply, the stream is a TCP connection to a node of the machine, without frames.
    Connect(NodeId, SocketAddr),
    /// Whether the machine with this address on the nodes' network answers.
    Reaches(SocketAddr),
    /// Locks the cluster until the connection ends.
    Lock,
    Enable,
    Disable,
    Summary,
    ReadRecord,
    WriteRecord(Box<Record>),
    /// How many bytes of each blob the machine has.
    Received(Vec<Digest>),
    /// [`Kind::Data`] follows, each frame compressed with zstd. It continues a blob, or is a file for [`Self::Put`]. The
    /// reply is the path.
    Upload(Option<Digest>),
    CommitBundle {
        index: String,
        blobs: Vec<Digest>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, FromRepr)]
#[repr(u8)]
pub(super) enum Kind {
    /// A [`Request`], as JSON.
    Request,
    /// A program's input or output, or a part of a file. An empty frame ends an input.
    Data,
    /// A program's standard error.
    Errors,
    /// The result, as JSON.
    Reply,
    /// The text of an error, instead of a reply.
    Failure,
}

pub(super) async fn write(to: &mut (impl AsyncWrite + Unpin), kind: Kind, content: &[u8]) -> io::Result<()> {
    let length = u32::try_from(content.len()).ok().filter(|length| *length <= LARGEST);
    let length = length.ok_or_else(|| io::Error::other("the message is too large"))?;
    to.write_all(&[&[kind as u8][..], &length.to_be_bytes(), content].concat()).await?;
    to.flush().await
}

pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(Kind, Vec<u8>)> {
    let (kind, length) = (Kind::from_repr(from.read_u8().await?), from.read_u32().await?);
    let kind =
        kind.filter(|_| length <= LARGEST).ok_or_else(|| io::Error::other("the message is malformed"))?;
    let mut content = vec![0; length as usize];
    from.read_exact(&mut content).await?;
    Ok((kind, content))
}

/// Sends everything that a reader has as frames of one kind, then an empty one.
pub(super) async fn write_all(
    from: &mut (impl AsyncRead + Unpin + ?Sized),
    to: &tokio::sync::Mutex<impl AsyncWrite + Unpin>,
    kind: Kind,
) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        let count = from.read(&mut buffer).await?;
        write(&mut *to.lock().await, kind, &buffer[..count]).await?;
        if count == 0 {
            return Ok(());
        }
    }
}

/// Parses the last frame of a call.
pub(super) fn reply<T: DeserializeOwned>((kind, content): (Kind, Vec<u8>)) -> Result<T, Cause> {
    match kind {
        Kind::Reply => Ok(serde_json::from_slice(&content)?),
        Kind::Failure => Err(printable(&String::from_utf8_lossy(&content)).into()),
        Kind::Request | Kind::Data | Kind::Errors => Err("the machine sent data instead of a reply".into()),
    }
}

/// Removes what would control the user's terminal from a text of another machine.
pub(super) fn printable(text: &str) -> String {
    text.chars().filter(|c| *c == '\n' || !c.is_control()).collect()
}
