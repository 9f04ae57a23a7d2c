//! Integrity of generations: the name has the digest of the record, and the record has those of all files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::RECORD;
use crate::object::{digest, short_digest};

/// The instance that a generation is a copy of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub pod: String,
    pub uid: String,
    /// The container's creation time in Unix nanoseconds.
    pub created_at: i64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    pub of: Origin,
    /// Digests by path.
    pub files: BTreeMap<String, String>,
}

pub fn name(number: u32, record: &[u8]) -> String {
    format!("{number:06}-{}", short_digest(record))
}

/// Returns the number in a generation's name, or `None` for other names.
pub fn number(name: &str) -> Option<u32> {
    name.split_once('-')?.0.parse().ok()
}

/// Verifies a generation. `main` is the file that every generation has, and `get` reads a file by its path.
pub fn check(
    name: &str,
    main: &str,
    get: impl Fn(&str) -> Result<Vec<u8>, String>,
) -> Result<Origin, String> {
    let text = get(RECORD)?;
    let sum = name.split_once('-').map_or("", |(_, sum)| sum);
    if sum.is_empty() || !digest(&text).starts_with(sum) {
        return Err(format!("`{RECORD}` is damaged"));
    }
    let record: Record = crate::base::format::read(&text).map_err(|error| format!("`{RECORD}`: {error}"))?;
    for (path, sum) in &record.files {
        if leads_out(path) {
            return Err(format!("`{path}` leads out of the generation"));
        }
        if digest(&get(path)?) != *sum {
            return Err(format!("`{path}` is damaged"));
        }
    }
    if !record.files.contains_key(main) {
        return Err(format!("it has no `{main}`"));
    }
    Ok(record.of)
}

/// Whether a relative path may leave its directory.
pub(super) fn leads_out(path: &str) -> bool {
    path.split('/').any(|part| matches!(part, "" | "." | ".."))
}
