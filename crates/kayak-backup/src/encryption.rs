//! Encryption in the format of `age` (<https://age-encryption.org/v1>).

#![expect(deprecated, reason = "X25519: post-quantum public keys have 2000 characters, and need `age` 1.3")]

use std::io::{BufReader, Read, Write as _};

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, pq, scrypt, x25519};
use kayak_core::pki::Secret;

use crate::BackupError;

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
pub struct Encrypted<R>(Decryptor<BufReader<R>>);

impl<R: Read> Encrypted<R> {
    pub fn new(file: R) -> Result<Self, BackupError> {
        Decryptor::new_buffered(BufReader::new(file)).map(Self).map_err(BackupError::damaged)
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
            IdentityFile::from_buffer(secret.expose().as_bytes())?
                .into_identities()
                .map_err(|_| BackupError::WrongKey)?
        };
        self.0.decrypt(identities.iter().map(|it| it.as_ref() as &dyn Identity)).map_err(
            |error| match error {
                DecryptError::DecryptionFailed | DecryptError::NoMatchingKeys => BackupError::WrongKey,
                other => BackupError::damaged(other),
            },
        )
    }
}
