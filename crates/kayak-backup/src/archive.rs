//! A backup is a tar archive, compressed with zstd and encrypted with `age`.
//!
//! `backup.json` comes first. tar needs the size of a file in advance, so streams are stored in parts: `NAME.parts/NUMBER`.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use age::stream::StreamWriter;
use camino::{Utf8Component, Utf8Path, Utf8PathBuf};
use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use kayak_core::backup::Manifest;
use kayak_core::base::budget::{Budget, TAR_HEADERS};
use kayak_core::base::format::{self, FormatError};
use kayak_core::pki::Secret;

use crate::{BackupError, Encrypted, Recipients, limits};

const MANIFEST: &str = "backup.json";
/// The directory with the keys, named as in an asset directory.
pub const KEYS: &str = "keys";
const PARTS: &str = ".parts/";
/// No entry is larger.
const PART_SIZE: usize = 1 << 20;
/// The fastest level: the cluster needs the processors.
const COMPRESSION: i32 = 1;

pub struct Writer<W: Write> {
    tar: tar::Builder<zstd::Encoder<'static, StreamWriter<W>>>,
    /// The name of the current stream, and its bytes that are in no part yet.
    pending: (String, Vec<u8>),
    parts: u64,
    bytes: u64,
}

impl<W: Write> Writer<W> {
    pub fn new(output: W, recipients: &Recipients, manifest: &Manifest) -> Result<Self, BackupError> {
        let compressed = zstd::Encoder::new(recipients.encryptor()?.wrap_output(output)?, COMPRESSION)?;
        let mut writer =
            Self { tar: tar::Builder::new(compressed), pending: Default::default(), parts: 0, bytes: 0 };
        writer.entry(MANIFEST, format::write(manifest).map_err(FormatError::from)?.as_bytes())?;
        Ok(writer)
    }

    pub fn add_file(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        if content.len() > PART_SIZE { self.append(name, content) } else { self.entry(name, content) }
    }

    /// Adds the next bytes of a stream.
    pub fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        for bytes in bytes.chunks(PART_SIZE) {
            if self.pending.0 != name || self.pending.1.len() + bytes.len() > PART_SIZE {
                self.end_part()?;
                self.pending.0 = name.into();
            }
            self.pending.1.extend_from_slice(bytes);
        }
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<W> {
        self.end_part()?;
        self.tar.into_inner()?.finish()?.finish()
    }

    fn end_part(&mut self) -> io::Result<()> {
        let (name, bytes) = std::mem::take(&mut self.pending);
        if bytes.is_empty() {
            return Ok(());
        }
        self.parts += 1;
        self.entry(&format!("{name}{PARTS}{:09}", self.parts), &bytes)
    }

    fn entry(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        // Headers, compression and encryption add less than a hundredth to the file.
        self.bytes += content.len() as u64;
        limits::FILE.check(self.bytes + self.bytes / 100)?;
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        self.tar.append_data(&mut header, name, content)
    }
}

/// Checks every byte of a backup, and writes the files that are `wanted` into an empty directory; the others stay empty.
/// `secret` is the passphrase, or the text of an identity file.
pub fn unpack(
    backup: Encrypted<impl Read>,
    secret: &Secret,
    directory: &Utf8Path,
    wanted: impl Fn(&Utf8Path) -> bool,
) -> Result<Manifest, BackupError> {
    unpack_tar(zstd::Decoder::new(backup.decrypt(secret)?)?, directory, wanted)
}

pub(crate) fn unpack_tar(
    tar: impl Read,
    directory: &Utf8Path,
    wanted: impl Fn(&Utf8Path) -> bool,
) -> Result<Manifest, BackupError> {
    let for_one_entry = PART_SIZE as u64 + TAR_HEADERS;
    let budget = Budget::new(for_one_entry);
    let mut archive = tar::Archive::new(budget.reader(tar));
    let entries = archive.entries().map_err(BackupError::damaged)?;
    let mut entries = entries
        .map(|entry| entry.and_then(read).map_err(BackupError::damaged))
        .inspect(|_| budget.set(for_one_entry));
    let manifest = match entries.next().transpose()? {
        Some((name, content)) if name == MANIFEST => format::read(&content)?,
        _ => return Err(BackupError::Damaged(format!("it has no `{MANIFEST}`"))),
    };
    let (mut names, mut bytes, mut bytes_of_keys) = (BTreeSet::new(), 0, 0);
    for entry in entries {
        let (name, content) = entry?;
        bytes += content.len() as u64;
        bytes_of_keys += if name.starts_with(KEYS) { content.len() as u64 } else { 0 };
        names.insert(name.clone());
        limits::FILE.check(bytes)?;
        limits::KEYS.check(bytes_of_keys)?;
        limits::FILES.check(names.len() as u64)?;
        let path = directory.join(&name);
        fs::create_dir_all(path.parent().unwrap_or(directory))?;
        let mut file = fs::OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        if wanted(&name) {
            file.write_all(&content)?;
        }
    }
    // `age` notices a truncated file only at its end.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(BackupError::damaged)?;
    Ok(manifest)
}

/// Anyone who has the public key can write a backup, so names must not lead out of the directory.
fn read(mut entry: tar::Entry<'_, impl Read>) -> io::Result<(Utf8PathBuf, Vec<u8>)> {
    let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let path = Utf8PathBuf::from(name.split(PARTS).next().unwrap_or_default());
    if entry.size() > PART_SIZE as u64
        || !path.components().all(|part| matches!(part, Utf8Component::Normal(_)))
    {
        return Err(io::Error::other(format!("it contains {name:?}")));
    }
    let mut content = Vec::new();
    entry.read_to_end(&mut content)?;
    Ok((path, content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate_key;

    const JSON: &str = r#"{"time":1,"cluster":"home","kubernetes":"v1.36.7","nodes":[],"configuration":""}"#;

    fn secret(text: &str) -> Secret {
        Secret::new(text.into())
    }

    fn pack(recipients: &Recipients, stream: &[u8]) -> Vec<u8> {
        let mut writer = Writer::new(Vec::new(), recipients, &serde_json::from_str(JSON).unwrap()).unwrap();
        stream.chunks(700_000).for_each(|bytes| writer.append("a/stream", bytes).unwrap());
        writer.append("other", b"other").unwrap();
        writer.finish().unwrap()
    }

    fn open(bytes: &[u8], secret: &Secret) -> Result<Vec<u8>, BackupError> {
        let directory = tempfile::tempdir().unwrap();
        unpack(Encrypted::new(bytes)?, secret, directory.path().try_into().unwrap(), |_| true)?;
        Ok(fs::read(directory.path().join("a/stream")).unwrap())
    }

    #[test]
    fn only_the_passphrase_or_a_private_key_opens_a_backup() {
        let stream: Vec<_> = (0..800_000_u32).flat_map(u32::to_be_bytes).collect();
        let (first, second) = (generate_key(), generate_key());
        for (recipients, right, wrong) in [
            (Recipients::passphrase(&secret("right")), secret("right"), secret("wrong")),
            (Recipients::public_keys(&[first.0, second.0]).unwrap(), second.1, generate_key().1),
        ] {
            let bytes = pack(&recipients, &stream);
            assert!(open(&bytes, &right).unwrap() == stream);
            assert!(matches!(open(&bytes, &wrong), Err(BackupError::WrongKey)));
        }
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_rejected() {
        let (public, key) = generate_key();
        let bytes = pack(&Recipients::public_keys(&[public]).unwrap(), b"data");
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(open(&bytes[..at], &key).is_err() && open(&changed, &key).is_err(), "{at}");
        }
    }

    #[test]
    fn oversized_header_names_and_keys_are_refused() {
        let (public, key) = generate_key();
        let recipients = Recipients::public_keys(std::slice::from_ref(&public)).unwrap();
        let refusal = |add: &dyn Fn(&mut Writer<Vec<u8>>)| {
            let mut writer =
                Writer::new(Vec::new(), &recipients, &serde_json::from_str(JSON).unwrap()).unwrap();
            add(&mut writer);
            open(&writer.finish().unwrap(), &key).unwrap_err().to_string()
        };
        assert!(refusal(&|it| it.add_file(&"a".repeat(2 << 20), b"").unwrap()).contains("too much data"));
        assert!(refusal(&|it| it.add_file("keys/a", &vec![0; 65 << 20]).unwrap()).contains("at most 64 MiB"));
        let many = |it: &mut Writer<_>| (0..=10_000).for_each(|n| it.add_file(&n.to_string(), b"").unwrap());
        assert!(refusal(&many).contains("at most 10,000 files"));

        let header = format!("age-encryption.org/v1\n{}--- end\n", "-> a\n\n".repeat(30_000));
        assert!(matches!(open(header.as_bytes(), &key), Err(BackupError::TooLarge(_))));
        assert!(matches!(Encrypted::new(io::repeat(0)), Err(BackupError::Damaged(_))));
        assert!(matches!(Recipients::public_keys(&vec![public; 65]), Err(BackupError::TooLarge(_))));
    }

    #[test]
    fn newer_format_and_paths_outside_the_directory_are_rejected() {
        let (public, key) = generate_key();
        let recipients = Recipients::public_keys(&[public]).unwrap();
        let forge = |manifest: &str, name: &str| {
            let encrypted = recipients.encryptor().unwrap().wrap_output(Vec::new()).unwrap();
            let mut tar = tar::Builder::new(zstd::Encoder::new(encrypted, 1).unwrap());
            for (name, content) in [(MANIFEST, manifest), (name, "")] {
                let mut header = tar::Header::new_gnu();
                header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
                header.set_size(content.len() as u64);
                header.set_cksum();
                tar.append(&header, content.as_bytes()).unwrap();
            }
            open(&tar.into_inner().unwrap().finish().unwrap().finish().unwrap(), &key)
        };
        assert!(forge(JSON, "a/stream").is_ok());
        assert!(matches!(
            forge(r#"{"format":99}"#, "a"),
            Err(BackupError::Format(FormatError::Newer { .. }))
        ));
        for name in ["../a", "/proc/a", "a/../../b.parts/1"] {
            assert!(matches!(forge(JSON, name), Err(BackupError::Damaged(_))), "{name}");
        }
    }
}
