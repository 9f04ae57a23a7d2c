//! The format version of the files that one kayak writes and another version reads: `cluster.json`, `node.json`,
//! checkpoints, plans.
//!
//! A reader ignores fields that it does not know. So a new optional field needs no new version; raise [`FORMAT`] when an
//! older kayak would do the wrong thing with what this one writes, and record files of the old format for
//! `tests/formats.rs`.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The format that this kayak writes. Files without a version are of format 1.
pub const FORMAT: u64 = 2;

/// The version of what runs in nodes. Raise it when the agent of an older kayak would not work with the files or pods of this
/// one, and with every new containerd: `up` then drains the nodes and replaces all their programs, not only the agent.
pub const AGENT: u64 = 4;
/// The first version whose programs can be replaced while the node runs. Older nodes restart.
pub const UPDATABLE_AGENT: u64 = 4;

const FIELD: &str = "format";

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("it is damaged, or no file of kayak's")]
    Damaged(#[from] serde_json::Error),
    #[error("a newer kayak wrote it (format {found}; this one reads up to {FORMAT}): use that version")]
    Newer { found: u64 },
}

/// Reads a file of this format or an older one.
pub fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, FormatError> {
    let mut value: Value = serde_json::from_slice(json)?;
    let version = value.as_object_mut().and_then(|fields| fields.remove(FIELD));
    match version.as_ref().and_then(Value::as_u64) {
        Some(found) if found > FORMAT => Err(FormatError::Newer { found }),
        _ => Ok(serde_json::from_value(value)?),
    }
}

/// Returns the format of a file, which may be newer than this one.
pub fn version(json: &[u8]) -> Option<u64> {
    let value: Value = serde_json::from_slice(json).ok()?;
    Some(value[FIELD].as_u64().unwrap_or(1))
}

/// Writes a struct as JSON, with the format's version.
pub fn write(content: &impl Serialize) -> Result<String, serde_json::Error> {
    let mut value = serde_json::to_value(content)?;
    value[FIELD] = json!(FORMAT);
    serde_json::to_string_pretty(&value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    type Content = BTreeMap<String, String>;

    #[test]
    fn older_formats_are_read_and_newer_ones_refused() {
        let content = Content::from([("name".into(), "home".into())]);
        assert_eq!(read::<Content>(write(&content).unwrap().as_bytes()).unwrap(), content);
        assert_eq!(read::<Content>(br#"{"name": "home"}"#).unwrap(), content);
        let newer = read::<Content>(br#"{"name": "home", "format": 99}"#).unwrap_err();
        assert!(newer.to_string().contains("newer kayak"), "{newer}");
        assert_eq!([&br#"{"format": 99}"#[..], b"{}", b"?"].map(version), [Some(99), Some(1), None]);
    }
}
