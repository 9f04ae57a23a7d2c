//! Encryption in the format of `age` (<https://age-encryption.org/v1>).

#![expect(deprecated, reason = "X25519: post-quantum public keys have 2000 characters, and need `age` 1.3")]

use std::io::{BufReader, Chain, Cursor, Read, Write as _};

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, Encryptor, Identity, pq, scrypt, x25519};
use kayak_core::pki::Secret;

use crate::{BackupError, identity, limits};

/// How every file of `age` begins.
pub(crate) const MAGIC: &[u8] = b"age-encryption.org/";
/// The part of the header for one recipient; a post-quantum key needs 26 lines.
const LINES_OF_RECIPIENT: u64 = 32;
const LONGEST_HEADER: u64 = 256 << 10;

/// scrypt's cost as a power of two, as in the program `age`: 256 MiB of memory. The library would choose it by the speed of
/// the machine, and a slower machine would refuse the backup.
const WORK_FACTOR: u8 = if cfg!(test) { 4 } else { 18 };

/// Who can open a backup.
pub struct Recipients(Vec<Box<dyn age::Recipient>>);

impl Recipients {
    pub fn passphrase(passphrase: &Secret) -> Self {
        let mut recipient = scrypt::Recipient::new(passphrase.expose().into());
        recipient.set_work_factor(WORK_FACTOR);
        Self(vec![Box::new(recipient)])
    }

    pub fn public_keys(keys: &[String]) -> Result<Self, BackupError> {
        limits::RECIPIENTS.check(keys.len() as u64)?;
        let mut recipients = Self(Vec::new());
        for (number, key) in (1..).zip(keys) {
            recipients.0.push(match key.parse::<pq::Recipient>() {
                Ok(key) => Box::new(key),
                Err(_) => {
                    Box::new(key.parse::<x25519::Recipient>().map_err(|_| BackupError::Recipient(number))?)
                }
            });
        }
        // The two kinds cannot be mixed.
        recipients.encryptor()?;
        Ok(recipients)
    }

    /// Encrypts a small file.
    pub fn encrypt(&self, content: &[u8]) -> Result<Vec<u8>, BackupError> {
        let mut writer = self.encryptor()?.wrap_output(Vec::new())?;
        writer.write_all(content)?;
        Ok(writer.finish()?)
    }

    pub(crate) fn encryptor(&self) -> Result<Encryptor, BackupError> {
        Ok(Encryptor::with_recipients(self.0.iter().map(AsRef::as_ref))?)
    }
}

/// Returns a new public key, and the text of its identity file.
pub fn generate_key() -> (String, Secret) {
    let identity = x25519::Identity::generate();
    let public = identity.to_public().to_string();
    let file = format!("# public key: {public}\n{}\n", identity.to_string().expose_secret());
    (public, Secret::new(file))
}

/// A backup whose header was read.
pub struct Encrypted<R>(Decryptor<BufReader<Chain<Cursor<Vec<u8>>, R>>>);

impl<R: Read> Encrypted<R> {
    pub fn new(mut file: R) -> Result<Self, BackupError> {
        let mut start = Vec::new();
        file.by_ref().take(LONGEST_HEADER).read_to_end(&mut start)?;
        let end = (0..).zip(start.split(|byte| *byte == b'\n')).find(|(_, line)| line.starts_with(b"--- "));
        let Some((lines, _)) = end.filter(|_| start.starts_with(MAGIC)) else {
            return Err(BackupError::Damaged("it has no header of `age`".into()));
        };
        limits::RECIPIENTS.check(lines / LINES_OF_RECIPIENT)?;
        Decryptor::new_buffered(BufReader::new(Cursor::new(start).chain(file)))
            .map(Self)
            .map_err(BackupError::damaged)
    }

    pub fn has_passphrase(&self) -> bool {
        self.0.is_scrypt()
    }

    /// `secret` is the passphrase, or the text of an identity file.
    pub fn decrypt(self, secret: &Secret) -> Result<impl Read, BackupError> {
        let identities: Vec<Box<dyn Identity + Send + Sync>> = if self.has_passphrase() {
            let mut identity = scrypt::Identity::new(secret.expose().into());
            identity.set_max_work_factor(WORK_FACTOR + 2);
            vec![Box::new(identity)]
        } else {
            identity::parse(secret)?
        };
        self.0.decrypt(identities.iter().map(|it| it.as_ref() as &dyn Identity)).map_err(
            |error| match error {
                DecryptError::DecryptionFailed | DecryptError::NoMatchingKeys => BackupError::WrongKey,
                other => BackupError::damaged(other),
            },
        )
    }
}
