//! Backup files: their format, their encryption, and the places that store them.

mod archive;
mod connector;
mod encryption;
#[cfg(any(test, fuzzing))]
mod fuzz;
mod identity;
mod limits;
mod name;
mod s3;
mod store;

pub use archive::{KEYS, Writer, unpack};
pub use encryption::{Encrypted, Recipients, generate_key};
#[cfg(fuzzing)]
pub use fuzz::decode;
pub use identity::KeyFile;
pub use limits::TooLarge;
pub use name::{Kind, Name};
pub use s3::{CredentialsError, select_profile};
pub use store::{Draft, Store, Trial};

use kayak_core::base::format::FormatError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    S3(#[from] object_store::Error),
    #[error("failed to connect to S3")]
    Unreachable(#[source] object_store::Error),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The text is left out: it may be a private key.
    #[error("recipient {0} is no public key of `age`")]
    Recipient(usize),
    #[error("`{0}` is no path and no `s3://BUCKET/PREFIX`")]
    Location(String),
    #[error("failed to encrypt the backup")]
    Encrypt(#[from] age::EncryptError),
    #[error("the passphrase or key does not open this backup")]
    WrongKey,
    #[error("the file is truncated, damaged, or no backup of kayak's: {0}")]
    Damaged(String),
    #[error("the backup cannot be read")]
    Format(#[from] FormatError),
    #[error("`{0}` has other content than was written")]
    ReadBack(String),
    #[error("`{location}` was stored and is kept, but could not be read back")]
    Unverified { location: String, source: Box<Self> },
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error("the file with the private key cannot be used: {0}")]
    Identity(String),
    #[error("`{0}` exists already")]
    Exists(String),
    #[error("the newest backup is unknown, because `{0}` has a date in the future")]
    Future(String),
    #[error("there is no backup in `{0}`")]
    Empty(String),
    #[error("there are backups of several clusters; the newest ones are {}", .0.join(", "))]
    SeveralClusters(Vec<String>),
}

impl BackupError {
    fn damaged(error: impl std::error::Error) -> Self {
        Self::Damaged(error.to_string())
    }
}
