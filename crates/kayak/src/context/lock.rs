//! Locks a cluster: on the whole machine, only one kayak may change it, and only one state directory may contain it.
//!
//! The names of bridge, firewall rules and control groups contain the cluster's name but not the state directory. So the
//! lock is in `/run`, not in the state directory.

use std::fs::{DirBuilder, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::sync::OnceLock;
use std::time::SystemTime;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err::{self as fs, File, OpenOptions};
use kayak_engine::host::dirs::{Dirs, RUN};

use crate::error::CommandError;

/// The command of this process without arguments, which may contain a token.
pub static COMMAND: OnceLock<String> = OnceLock::new();

/// The kernel releases the lock when the process exits, even if it is killed.
#[derive(Debug)]
pub struct Lock {
    path: Utf8PathBuf,
    _file: File,
}

impl Lock {
    pub fn of(dirs: &Dirs, cluster: &str) -> Result<Self, CommandError> {
        Self::take(RUN.as_ref(), &dirs.state, cluster)
    }

    /// `run` is the machine's runtime directory, `state` the state directory.
    fn take(run: &Utf8Path, state: &Utf8Path, cluster: &str) -> Result<Self, CommandError> {
        let path = run.join(format!("{cluster}.lock"));
        let lock = loop {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(run);
            created.map_err(|error| CommandError::failed(format!("failed to create `{run}`: {error}")))?;
            let mut file = match open_private(&path) {
                // The last holder has just removed the directory.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            match file.try_lock() {
                Err(TryLockError::WouldBlock) => return Err(refusal(cluster, &mut file)),
                Err(TryLockError::Error(error)) => return Err(error.into()),
                Ok(()) => {}
            }
            // The last holder may have removed the file after it was opened. Then others would lock a new file.
            let inode = file.metadata()?.ino();
            if path.metadata().is_ok_and(|current| current.ino() == inode) {
                write_holder(&mut file)?;
                break Self { path, _file: file };
            }
        };
        claim(run, state, cluster)?;
        Ok(lock)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Removed while it is locked, so that it cannot be the lock of another process.
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!("{error}");
        }
        // Fails if the directory is not empty, because a cluster runs.
        let _ = self.path.parent().map(fs::remove_dir);
    }
}

/// Also restricts the mode of existing files: those of format 1 are readable for all users.
fn open_private(path: &Utf8Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).options_mut().mode(0o600);
    let file = options.open(path)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

/// Writes the holder's PID and command.
fn write_holder(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    write!(file, "{}\n{}\n", std::process::id(), COMMAND.get().map_or("kayak", String::as_str))
}

fn refusal(cluster: &str, file: &mut File) -> CommandError {
    let holder = holder(file).map(|holder| format!(": {holder}")).unwrap_or_default();
    CommandError::failed(format!(
        "another kayak process changes cluster `{cluster}`{holder}; nothing was changed"
    ))
    .hint("wait until it has finished, then run the command again")
}

/// Returns `None` if the holder has not written its name yet.
fn holder(file: &mut File) -> Option<String> {
    let mut text = String::new();
    file.read_to_string(&mut text).ok()?;
    let (pid, command) = text.trim_end().split_once('\n')?;
    let since = file.metadata().and_then(|found| found.modified()).ok()?;
    let seconds = SystemTime::now().duration_since(since).unwrap_or_default().as_secs();
    Some(format!("process {pid}, `{command}`, for {seconds} s"))
}

/// Records the cluster's state directory in `/run`. Refuses a second state directory with a cluster of the same name: both
/// would use the same bridge, firewall rules and control groups.
fn claim(run: &Utf8Path, state: &Utf8Path, cluster: &str) -> Result<(), CommandError> {
    let directory = run.join(cluster);
    let record = directory.join("state");
    let claimed = match fs::read_to_string(&record) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read?),
    };
    // If the other state directory was deleted, the remains of its cluster may be removed.
    if let Some(other) = claimed.filter(|other| Utf8Path::new(other).join(cluster).exists())
        && !is_same(other.as_ref(), state)
    {
        let message = format!("cluster `{cluster}` belongs to the state directory `{other}`, not `{state}`");
        return Err(CommandError::failed(format!("{message}; nothing was changed")).hint(format!(
            "use that directory, with `KAYAK_STATE_DIR={other}` before the command, or another name for this cluster"
        )));
    }
    fs::create_dir_all(&directory)?;
    Ok(fs::write(&record, camino::absolute_utf8(state)?.as_str())?)
}

fn is_same(one: &Utf8Path, other: &Utf8Path) -> bool {
    let real = |path: &Utf8Path| path.canonicalize_utf8().ok();
    one == other || real(one).is_some_and(|one| real(other) == Some(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a runtime directory and two state directories.
    fn machine(scratch: &tempfile::TempDir) -> [Utf8PathBuf; 3] {
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        ["run", "one", "two"].map(|name| root.join(name))
    }

    fn message(refused: Result<Lock, CommandError>) -> String {
        refused.err().unwrap().message()
    }

    #[test]
    fn second_process_is_refused_with_the_name_of_the_first() {
        let scratch = tempfile::tempdir().unwrap();
        let [run, one, two] = machine(&scratch);
        let held = Lock::take(&run, &one, "home").unwrap();
        for state in [&one, &two] {
            let message = message(Lock::take(&run, state, "home"));
            assert!(message.contains(&format!("process {}, `kayak", std::process::id())), "{message}");
            assert!(message.contains("nothing was changed"), "{message}");
        }
        assert!(Lock::take(&run, &one, "other").is_ok(), "another cluster is not locked");
        drop(held);
        assert!(Lock::take(&run, &one, "home").is_ok());
    }

    #[test]
    fn lock_file_of_a_dead_holder_is_reused() {
        let scratch = tempfile::tempdir().unwrap();
        let [run, one, _] = machine(&scratch);
        fs::create_dir(&run).unwrap();
        let path = run.join("home.lock");
        fs::write(&path, "1\nkayak join with-a-longer-command-line --token abcdef\n").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let held = Lock::take(&run, &one, "home").unwrap();
        assert_eq!(held.path.metadata().unwrap().mode() & 0o777, 0o600, "others could read a token");
        let text = fs::read_to_string(&held.path).unwrap();
        assert!(
            text.starts_with(&format!("{}\n", std::process::id())) && text.lines().count() == 2,
            "{text}"
        );
        drop(held);
        assert!(!run.join("home.lock").exists());
    }

    #[test]
    fn cluster_of_another_state_directory_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let [run, one, two] = machine(&scratch);
        fs::create_dir_all(one.join("home")).unwrap();
        drop(Lock::take(&run, &one, "home").unwrap());
        let link = run.join("link");
        std::os::unix::fs::symlink(&one, &link).unwrap();
        drop(Lock::take(&run, &link, "home").unwrap());
        let message = message(Lock::take(&run, &two, "home"));
        assert!(message.contains(&format!("to the state directory `{link}`")), "{message}");
        fs::remove_dir(one.join("home")).unwrap();
        drop(Lock::take(&run, &two, "home").unwrap());
    }
}
