//! Starts and stops the network daemon: one process for each cluster in the machine's own namespaces, while the cluster has
//! a network there. It restores the rules after a reload of the firewall, and relays DNS queries.

mod copies;
mod relay;
mod serve;

pub(super) use self::relay::{chains as relay_chains, listener as relay_listener};
pub use self::serve::serve;

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Stdio;
use std::sync::OnceLock;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::object::digest;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use crate::api::programs::digest_of;
use crate::driver::ClusterSpec;
use crate::driver::local::cgroup::Hierarchies;
use crate::driver::local::{CommandError, LocalError, Paths, command, disk, image, paths};

#[derive(Serialize, Deserialize)]
struct Record {
    pid: u32,
    /// See [`spec_hash`].
    spec_hash: String,
    /// The digest of its program.
    program: String,
}

/// The kayak that becomes the daemon.
#[derive(Debug)]
pub(crate) struct Program {
    path: Utf8PathBuf,
    digest: OnceLock<String>,
}

impl Program {
    pub(crate) fn new(path: Utf8PathBuf) -> Self {
        Self { path, digest: OnceLock::new() }
    }

    fn digest(&self) -> Result<&str, LocalError> {
        if let Some(digest) = self.digest.get() {
            return Ok(digest);
        }
        let digest = digest_of(&self.path)?;
        Ok(self.digest.get_or_init(|| digest))
    }
}

fn spec_hash(cluster: &ClusterSpec) -> Result<String, LocalError> {
    let namespace = fs_err::metadata("/proc/self/ns/net")?.ino();
    Ok(digest(format!("{namespace} {cluster:?}").as_bytes()))
}

fn record_file(paths: &Paths, cluster: &str) -> Utf8PathBuf {
    paths.network_run(cluster).join("daemon.json")
}

fn running(paths: &Paths, cluster: &str) -> Result<Option<Record>, LocalError> {
    let processes = Hierarchies::find()?.processes(&paths::daemon_cgroup(cluster))?;
    Ok(image::readable::<Record>(&record_file(paths, cluster))?.filter(|it| processes.contains(&it.pid)))
}

pub(super) fn runs(paths: &Paths, cluster: &str) -> Result<bool, LocalError> {
    Ok(running(paths, cluster)?.is_some())
}

/// Whether a daemon runs for this specification, in this network namespace. It may be another kayak: `resume` keeps programs.
pub(crate) fn serves(paths: &Paths, cluster: &ClusterSpec) -> Result<bool, LocalError> {
    let Some(record) = running(paths, &cluster.name)? else { return Ok(false) };
    Ok(record.spec_hash == spec_hash(cluster)?)
}

pub(super) fn is_current(paths: &Paths, kayak: &Program, cluster: &ClusterSpec) -> Result<bool, LocalError> {
    let Some(record) = running(paths, &cluster.name)? else { return Ok(false) };
    Ok(record.spec_hash == spec_hash(cluster)? && record.program == kayak.digest()?)
}

pub(super) async fn stop(cluster: &str) -> Result<(), LocalError> {
    Hierarchies::find()?.kill(&paths::daemon_cgroup(cluster)).await
}

/// Returns when the daemon serves. Its control group takes it out of the unit or the login that has run kayak.
pub(super) async fn start(paths: &Paths, kayak: &Program, cluster: &ClusterSpec) -> Result<(), LocalError> {
    let (name, log) = (&cluster.name, paths.daemon_log(&cluster.name));
    let mut daemon = Command::new(install(paths, kayak, name)?);
    daemon.args(["--cluster", name, "machine", "network-daemon"]).args([
        &paths.state,
        &paths.run,
        &paths.cache,
    ]);
    daemon.current_dir("/").env_clear().env("PATH", command::search_path());
    daemon.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(fs_err::File::create(&log)?.into_file());
    // The daemon would keep what kayak has inherited, such as the lock of `flock FILE kayak up`.
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
    let line = command::describe(&daemon);
    let failed = |source| CommandError::Streams { command: line.clone(), source };
    let mut child = daemon.spawn().map_err(|source| CommandError::Start { command: line.clone(), source })?;
    let (Some(pid), Some(mut stdin), Some(mut stdout)) =
        (child.id(), child.stdin.take(), child.stdout.take())
    else {
        return Err(failed(ErrorKind::BrokenPipe.into()).into());
    };
    Hierarchies::find()?.enter(&paths::daemon_cgroup(name), pid)?;
    let record = Record { pid, spec_hash: spec_hash(cluster)?, program: kayak.digest()?.into() };
    image::record(&record_file(paths, name), &record)?;
    // Until this byte, the daemon ends with kayak: nothing would find it outside of its control group.
    if stdin.write_all(b"\n").await.is_ok() && stdout.read_u8().await.is_ok() {
        return Ok(());
    }
    let status = child.wait().await.map_err(failed)?;
    let stderr = command::tail(&disk::read(&log)?.unwrap_or_default());
    Err(CommandError::Failed { command: line, status, stderr }.into())
}

/// Returns the daemon's copy of kayak. A program that runs cannot be overwritten, and users replace theirs.
fn install(paths: &Paths, kayak: &Program, cluster: &str) -> Result<Utf8PathBuf, LocalError> {
    let all = paths.cluster(cluster).join("network-daemon");
    let directory = all.join(kayak.digest()?);
    let program = directory.join("kayak");
    // A power loss may have cut the copy short.
    let length =
        |path: &Utf8Path| disk::present(fs_err::metadata(path)).map(|found| found.map(|it| it.len()));
    if length(&program)? != length(&kayak.path)? {
        disk::remove(&all)?;
        disk::create_directory(&directory, 0o700)?;
        fs_err::copy(&kayak.path, &program)?;
        fs_err::set_permissions(&program, std::fs::Permissions::from_mode(0o700))?;
    }
    Ok(program)
}
