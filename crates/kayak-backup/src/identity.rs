//! Files with private keys of `age`.

use std::io::Read as _;

use age::{Identity, IdentityFile};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kayak_core::pki::Secret;

use crate::encryption::MAGIC;
use crate::{BackupError, Encrypted};

/// How `age --armor` begins a file.
const ARMOR: &str = "-----BEGIN AGE ENCRYPTED FILE-----";

/// The content of an identity file.
pub enum KeyFile {
    Plain(Secret),
    /// Protected with `age --passphrase`.
    Encrypted(Vec<u8>),
}

impl KeyFile {
    pub fn new(content: Vec<u8>) -> Result<Self, BackupError> {
        if content.starts_with(MAGIC) {
            return Ok(Self::Encrypted(content));
        }
        let text = String::from_utf8(content).map_err(|_| BackupError::Identity("it is no text".into()))?;
        let Some(armored) = text.trim_start().strip_prefix(ARMOR) else {
            return Ok(Self::Plain(Secret::new(text)));
        };
        let base64: String = armored.split('-').next().unwrap_or_default().split_whitespace().collect();
        BASE64.decode(base64).map(Self::Encrypted).map_err(|_| damaged())
    }

    /// Returns the text of the file. `passphrase` is only called for an encrypted one.
    pub fn open<E: From<BackupError>>(
        self,
        passphrase: impl FnOnce() -> Result<Secret, E>,
    ) -> Result<Secret, E> {
        let content = match self {
            Self::Plain(text) => return Ok(text),
            Self::Encrypted(content) => content,
        };
        let file = Encrypted::new(content.as_slice()).map_err(|_| damaged())?;
        if !file.has_passphrase() {
            return Err(BackupError::Identity("it is encrypted for another key".into()).into());
        }
        let (passphrase, mut text) = (passphrase()?, String::new());
        let plain = file.decrypt(&passphrase);
        let mut plain = plain.map_err(|_| BackupError::Identity("the passphrase does not open it".into()))?;
        plain.read_to_string(&mut text).map_err(|_| damaged())?;
        Ok(Secret::new(text))
    }
}

fn damaged() -> BackupError {
    BackupError::Identity("it is encrypted and damaged".into())
}

/// Ignores the spaces that copying a key from a password manager or a terminal adds.
pub(crate) fn parse(text: &Secret) -> Result<Vec<Box<dyn Identity + Send + Sync>>, BackupError> {
    let text = text.expose().trim_start_matches('\u{feff}');
    if text.contains("PRIVATE KEY-----") || text.contains("AGE-PLUGIN-") {
        return Err(BackupError::Identity("kayak reads neither SSH keys nor keys of plugins".into()));
    }
    let lines: Vec<_> = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()).collect();
    let file = IdentityFile::from_buffer(lines.join("\n").as_bytes());
    let file = file.map_err(|error| BackupError::Identity(error.to_string()))?;
    file.into_identities().map_err(|_| BackupError::WrongKey)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Recipients, generate_key};

    fn open(file: &[u8], passphrase: &str, backup: &[u8]) -> Result<(), BackupError> {
        let key = KeyFile::new(file.into())?.open(|| Ok::<_, BackupError>(Secret::new(passphrase.into())))?;
        Encrypted::new(backup)?.decrypt(&key).map(drop)
    }

    #[test]
    fn identity_may_have_spaces_or_a_passphrase() {
        let (public, key) = generate_key();
        let backup = Recipients::public_keys(&[public]).unwrap().encrypt(b"data").unwrap();
        let spaced = format!("\u{feff}{}", key.expose().replace('\n', " \r\n  "));
        let binary =
            Recipients::passphrase(&Secret::new("right".into())).encrypt(key.expose().as_bytes()).unwrap();
        let base64 = BASE64.encode(&binary);
        let armored = format!(
            "{ARMOR}\r\n{}\r\n{}\r\n-----END AGE ENCRYPTED FILE-----\r\n",
            &base64[..64],
            &base64[64..]
        );
        for file in [spaced.as_bytes(), &binary, armored.as_bytes()] {
            open(file, "right", &backup).unwrap();
        }
        for (file, reason) in [
            (binary.as_slice(), "the passphrase does not open it"),
            (b"-----BEGIN OPENSSH PRIVATE KEY-----", "SSH keys"),
            (b"# a comment\nAGE-SECRET-KEY-1CUT", "line 2"),
        ] {
            let error = open(file, "wrong", &backup).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("1CUT"), "{error}");
        }
    }
}
