//! Writes the archive of `kayak support`.

use std::io;

use tar::{Builder, Header};
use zstd::Encoder;

use super::scrub::Scrubber;

const COMPRESSION: i32 = 6;
/// Longer files are cut at the start: the end has the latest errors.
const MAX_FILE_BYTES: usize = 1 << 20;
const MAX_BYTES: usize = 64 << 20;

/// Kept in memory until it is complete.
pub struct Archive {
    root: String,
    tar: Builder<Encoder<'static, Vec<u8>>>,
    scrubber: Scrubber,
    time: u64,
    bytes: usize,
    files: usize,
    errors: Vec<String>,
}

pub struct Finished {
    /// A `.tar.zst` file.
    pub bytes: Vec<u8>,
    pub files: usize,
    /// The missing parts with the reason.
    pub errors: Vec<String>,
}

impl Archive {
    /// `root` is the directory in the archive; `time` is the modification time of all files, in Unix seconds.
    pub fn new(root: String, time: u64, scrubber: Scrubber) -> io::Result<Self> {
        let tar = Builder::new(Encoder::new(Vec::new(), COMPRESSION)?);
        Ok(Self { root, tar, scrubber, time, bytes: 0, files: 0, errors: Vec::new() })
    }

    /// Adds a file, or the reason why it is missing.
    pub fn put(&mut self, name: &str, content: Result<Vec<u8>, String>) -> io::Result<()> {
        match content {
            Err(reason) => self.add_error(name, &reason),
            Ok(_) if self.bytes >= MAX_BYTES => self.add_error(name, "the archive is full"),
            Ok(content) => {
                let start = content.len().saturating_sub(MAX_FILE_BYTES);
                if start > 0 {
                    self.add_error(name, &format!("only the last {MAX_FILE_BYTES} bytes are included"));
                }
                self.add(name, &content[start..])?;
            }
        }
        Ok(())
    }

    pub fn add_error(&mut self, name: &str, reason: &str) {
        self.errors.push(format!("{name}: {reason}"));
    }

    /// Adds `errors.txt`, which lists the missing parts.
    pub fn finish(mut self) -> io::Result<Finished> {
        let mut errors = self.errors.join("\n");
        errors.push('\n');
        self.add("errors.txt", errors.as_bytes())?;
        let bytes = self.tar.into_inner()?.finish()?;
        Ok(Finished { bytes, files: self.files, errors: self.errors })
    }

    fn add(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let content = self.scrubber.clean(content);
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.time);
        self.bytes += content.len();
        self.files += 1;
        self.tar.append_data(&mut header, format!("{}/{name}", self.root), content.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::Read as _;

    use super::*;

    fn unpack(finished: &Finished) -> BTreeMap<String, String> {
        let bytes = zstd::decode_all(finished.bytes.as_slice()).unwrap();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries = archive.entries().unwrap().map(|entry| {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            (entry.path().unwrap().to_str().unwrap().to_owned(), text)
        });
        entries.collect()
    }

    #[test]
    fn missing_and_truncated_files_are_listed() {
        let mut archive = Archive::new("a".into(), 0, Scrubber::default()).unwrap();
        archive.put("one.txt", Ok(b"one".into())).unwrap();
        archive.put("two.txt", Err("it is down".into())).unwrap();
        let mut long = vec![b'x'; MAX_FILE_BYTES];
        long.extend(b"end");
        archive.put("long.log", Ok(long)).unwrap();
        let finished = archive.finish().unwrap();
        let files = unpack(&finished);
        assert_eq!(files["a/one.txt"], "one");
        assert!(files["a/errors.txt"].contains("two.txt: it is down\nlong.log: only the last"));
        assert!(files["a/long.log"].ends_with("xend") && files["a/long.log"].len() == MAX_FILE_BYTES);
        assert_eq!((finished.files, finished.errors.len()), (3, 2));
    }
}
