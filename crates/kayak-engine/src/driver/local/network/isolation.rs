//! Writes the cluster's own table, and finds out whether another program has changed it since.

use camino::Utf8PathBuf;
use kayak_core::health::firewall::Family;
use kayak_core::object::digest;

use super::{Tools, firewall, has_rules, script, table};
use crate::driver::ClusterSpec;
use crate::driver::local::{LocalError, Paths, disk};

/// Excludes the network daemon and other kayak processes from the cluster's firewall rules, until it is dropped.
pub(super) async fn lock(paths: &Paths, cluster: &str) -> Result<Option<fs_err::File>, LocalError> {
    let Some(directory) = disk::present(fs_err::File::open(paths.network_run(cluster)))? else {
        return Ok(None);
    };
    let locked = tokio::task::spawn_blocking(move || directory.lock().map(|()| Some(directory)));
    Ok(locked.await.map_err(LocalError::Task)??)
}

pub(super) async fn write(tools: &Tools, paths: &Paths, cluster: &ClusterSpec) -> Result<(), LocalError> {
    tools.nft(&script(cluster)).await?;
    disk::write(
        &digest_file(paths, &cluster.name),
        current_digest(&cluster.name)?.unwrap_or_default().as_bytes(),
    )
}

/// Returns whether the table is as it was written; `None` if a kayak without a network daemon has written it.
pub(super) fn is_unchanged(paths: &Paths, cluster: &str) -> Result<Option<bool>, LocalError> {
    let Some(written) = disk::read(&digest_file(paths, cluster))? else { return Ok(None) };
    Ok(Some(current_digest(cluster)?.is_some_and(|now| now.as_bytes() == written)))
}

pub(super) fn is_in_force(paths: &Paths, cluster: &str) -> Result<bool, LocalError> {
    is_unchanged(paths, cluster)?.map_or_else(|| has_rules(cluster), Ok)
}

fn current_digest(cluster: &str) -> Result<Option<String>, LocalError> {
    let rules = firewall::rules_of(Family::Inet, &table(cluster)).map_err(LocalError::Tables)?;
    Ok(rules.map(|rules| digest(&rules)))
}

fn digest_file(paths: &Paths, cluster: &str) -> Utf8PathBuf {
    paths.network_run(cluster).join("table.digest")
}
