//! Files on their way into a node.

use std::fmt;

use camino::Utf8PathBuf;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFile {
    /// An absolute path below one of [`PERSISTENT`](super::PERSISTENT).
    pub path: Utf8PathBuf,
    pub content: FileContent,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileContent {
    Regular {
        #[serde(with = "base64_text")]
        bytes: Vec<u8>,
        mode: u32,
    },
    Link(Utf8PathBuf),
    /// The content of a large file of this machine. Only root in the node reads the copy.
    CopyOf(Utf8PathBuf),
}

impl FileContent {
    /// A file that only root in the node reads.
    pub fn private(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Regular { bytes: bytes.into(), mode: 0o600 }
    }
}

/// Hides the bytes: keys are among them.
impl fmt::Debug for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Regular { bytes, mode } => write!(f, "{} bytes, mode {mode:o}", bytes.len()),
            Self::CopyOf(file) => write!(f, "copy of {file}"),
            Self::Link(target) => write!(f, "link to {target}"),
        }
    }
}

/// Bytes that are a base64 string in JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Base64(#[serde(with = "base64_text")] pub(crate) Vec<u8>);

mod base64_text {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
