//! Backup files: their format, their encryption, and the places that store them.

mod archive;
mod encryption;
mod name;
mod s3;
mod store;

pub use archive::{Writer, unpack};
pub use encryption::{Encrypted, Recipients, generate_key};
pub use name::{Kind, Name};
pub use store::{Draft, Store};

use kayak_core::format::FormatError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    S3(#[from] object_store::Error),
    #[error("S3 needs `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`")]
    NoCredentials,
    #[error("line {0} of the credentials for S3 is no known setting such as `AWS_REGION=…`")]
    Credentials(usize),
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
