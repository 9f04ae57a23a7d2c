//! Tries the bucket of scheduled backups, so that a mistake shows during `kayak up` and not at night.

use kayak_backup::{BackupError, Store, Trial};
use kayak_core::base::chain::chain;
use kayak_core::health::preflight::{Finding, Severity};
use kayak_engine::store::asset_dir;

use crate::context::configuration::Configuration;
use crate::context::{Context, block_on, preflight};
use crate::error::CommandError;

/// Tries a bucket only while it or its credentials are new: an outage must not keep `up` from repairing a cluster.
pub fn check(cx: &Context, configuration: &Configuration, ignored: &[String]) -> Result<(), CommandError> {
    let config = &configuration.config;
    let Some(url) = &config.backup.s3 else { return Ok(()) };
    let assets = cx.dirs.assets(&config.name);
    let kept = asset_dir::read_keys(&assets)?;
    let credentials = configuration.backup_credentials(&kept)?;
    let former = asset_dir::read_cluster(&assets)?.and_then(|cluster| cluster.config.backup.s3);
    if former.as_ref() == Some(url) && credentials == kept.s3_credentials {
        return Ok(());
    }
    let store = Store::new(url, credentials.as_ref())?;
    let trial = block_on(async { Ok(store.try_bucket().await) })?;
    let is_refused =
        |it: &Finding| it.severity == Severity::Error && !ignored.iter().any(|name| *name == it.name);
    let (refused, reported): (Vec<_>, Vec<_>) =
        findings(url, trial, config.machines.is_empty()).into_iter().partition(is_refused);
    preflight::conclude(cx, &refused, &reported, "the bucket for backups does not work")
}

/// `is_here` says whether the controllers run on this machine. A laptop need not reach what they reach.
fn findings(url: &str, trial: Result<Option<Trial>, BackupError>, is_here: bool) -> Vec<Finding> {
    let finding = |severity, name: &'static str, found, matters: &str, remedy: &str| Finding {
        severity,
        name: name.into(),
        found,
        matters: matters.into(),
        remedy: remedy.into(),
    };
    let one_line = |error: &BackupError| chain(error).split_whitespace().collect::<Vec<_>>().join(" ");
    let Trial { keeps_versions, deletion } = match trial {
        Ok(Some(trial)) => trial,
        Ok(None) => return Vec::new(),
        Err(error) => {
            let is_certain = is_here || !matches!(error, BackupError::Unreachable(_));
            return vec![finding(
                if is_certain { Severity::Error } else { Severity::Warning },
                "backup-bucket",
                format!("a trial of `{url}` failed: {}", one_line(&error)),
                "scheduled backups would fail",
                "create the bucket; check endpoint, region and keys in `backup.s3CredentialsFile`; let the key list, write and read",
            )];
        }
    };
    let undeletable = deletion.err().map(|error| {
        finding(
            Severity::Warning,
            "backup-deletion",
            format!("a file in `{url}` could not be deleted: {}", one_line(&error)),
            "scheduled backups report a failure once there are more than `backup.keep`",
            "let the key delete, or expire backups with a lifecycle rule and raise `backup.keep`",
        )
    });
    let versioned = keeps_versions.then(|| {
        finding(
            Severity::Warning,
            "backup-versions",
            format!("`{url}` keeps versions of deleted files"),
            "old backups stay readable and take room, whatever `backup.keep` says",
            "unless the bucket has one, add a lifecycle rule that expires noncurrent versions (docs/backup.md)",
        )
    });
    undeletable.into_iter().chain(versioned).collect()
}
