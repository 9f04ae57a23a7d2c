//! Settings of scheduled backups.

use camino::Utf8PathBuf;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::path::Path;
use super::problem::Problem;
use super::{S3_SCHEME, is_default};
use crate::base::duration;

/// Backups that the control-plane nodes make by themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct BackupSettings {
    /// Directory of this machine for the backups, best on another disk. Set either this or `s3`.
    #[schemars(with = "Option<String>")]
    pub directory: Option<Utf8PathBuf>,
    /// Bucket and prefix for the backups, such as `s3://backups/home`.
    pub s3: Option<String>,
    /// File with `AWS_ACCESS_KEY_ID=…` and `AWS_SECRET_ACCESS_KEY=…`, and if needed `AWS_ENDPOINT_URL=…` and
    /// `AWS_REGION=…`, one a line, or a file such as `~/.aws/credentials`. Its content is not stored in the API.
    #[schemars(with = "Option<String>")]
    pub s3_credentials_file: Option<Utf8PathBuf>,
    /// Profile to use if that file has several. Default: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3_profile: Option<String>,
    /// Public keys in the format of `age`, as `kayak backup keygen` prints them. Each private key opens the backups.
    pub recipients: Vec<String>,
    /// Time between two backups, in `d`, `h`, `m` or `s`.
    pub every: String,
    /// Number of scheduled backups to keep.
    pub keep: u32,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            directory: None,
            s3: None,
            s3_credentials_file: None,
            s3_profile: None,
            recipients: Vec::new(),
            every: "24h".into(),
            keep: 7,
        }
    }
}

impl BackupSettings {
    /// Returns `None` if no backups are scheduled.
    pub fn destination(&self) -> Option<String> {
        self.s3.clone().or_else(|| self.directory.as_ref().map(ToString::to_string))
    }
}

pub(super) fn problems(backup: &BackupSettings, problems: &mut Vec<Problem>) {
    if is_default(backup) {
        return;
    }
    let mut refuse = |field: &str, what: &str, hint: &'static str| {
        problems.push(Problem::new(
            Path::to("backup").field(field),
            format!("`backup.{field}` {what}"),
            hint,
        ));
    };
    match (&backup.directory, &backup.s3) {
        (None, None) | (Some(_), Some(_)) => {
            refuse("directory", "or `backup.s3` is needed", "set exactly one of them");
        }
        (Some(path), None) if !path.is_absolute() => {
            refuse("directory", "is not an absolute path", "start with `/`");
        }
        (None, Some(url)) if !url.starts_with(S3_SCHEME) => {
            refuse("s3", "names no bucket", "such as `s3://backups/home`");
        }
        (None, Some(_)) if backup.s3_credentials_file.is_none() => {
            refuse("s3", "needs credentials", "set `s3CredentialsFile`");
        }
        _ => {}
    }
    if backup.recipients.is_empty() || backup.recipients.iter().any(|key| !key.starts_with("age1")) {
        refuse(
            "recipients",
            "needs public keys, which start with `age1`",
            "`kayak backup keygen FILE` creates one",
        );
    }
    if let Err(expected) = duration::seconds(&backup.every) {
        refuse("every", "is not a duration", expected);
    }
    if backup.keep == 0 {
        refuse("keep", "would delete every backup", "keep at least 1");
    }
}
