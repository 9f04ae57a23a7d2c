//! Log files of the units and of the agent.

use std::io::{self, Write};
use std::path::PathBuf;

use fs_err as fs;

/// A full file is rotated to `NAME.log.old`.
const MAX_SIZE: u64 = 10 << 20;

pub(crate) struct Log {
    file: fs::File,
    size: u64,
    max_size: u64,
}

impl Log {
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        Self::with_max_size(path, MAX_SIZE)
    }

    fn with_max_size(path: PathBuf, max_size: u64) -> io::Result<Self> {
        let file = fs::OpenOptions::new().create(true).append(true).open(path)?;
        let size = file.metadata()?.len();
        Ok(Self { file, size, max_size })
    }

    /// Returns the file for a process that writes to it directly. Rotates a full one first.
    pub(crate) fn into_file(mut self) -> io::Result<std::fs::File> {
        self.append(&[])?;
        Ok(self.file.into_file())
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.size >= self.max_size {
            let path = self.file.path().to_owned();
            fs::rename(&path, path.with_extension("log.old"))?;
            *self = Self::with_max_size(path, self.max_size)?;
        }
        self.file.write_all(bytes)?;
        self.size += bytes.len() as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_log_is_rotated_and_one_old_file_is_kept() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("unit.log");
        let mut log = Log::with_max_size(path.clone(), 10).unwrap();
        for line in ["first line\n", "second line\n", "third\n"] {
            log.append(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "third\n");
        assert_eq!(fs::read_to_string(path.with_extension("log.old")).unwrap(), "second line\n");
    }
}
