//! Atomic writes. Changed files of the invoking user are private, such as a kubeconfig.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, fchown};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::pki::Secret;
use kayak_system::durable;

/// As many symbolic links as the kernel follows.
const MAX_LINKS: usize = 40;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("failed to read `{path}`")]
    Read { path: Utf8PathBuf, source: io::Error },
    #[error("failed to write `{path}`")]
    Write { path: Utf8PathBuf, source: io::Error },
    /// The error names the path.
    #[error(transparent)]
    Replace(io::Error),
    #[error("another process changes the file: `{0}` exists")]
    Locked(Utf8PathBuf),
    #[error("the symbolic link `{0}` points to itself")]
    LinkLoop(Utf8PathBuf),
}

/// Changes a file. `edit` gets its text, which is empty if the file does not exist, and returns the new text, or `None` to
/// keep the file. Follows symbolic links, and keeps the owner. Returns whether the file was written.
pub fn change<E: From<FileError>>(
    path: &Utf8Path,
    edit: impl FnOnce(&str) -> Result<Option<Secret>, E>,
) -> Result<bool, E> {
    let path = follow_links(path)?;
    create_parent(&path)?;
    let _lock = Lock::take(&path)?;
    let text = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.map_err(|source| FileError::Read { path: path.clone(), source })?,
    };
    let Some(new) = edit(&text)? else { return Ok(false) };
    replace(&path, new.expose().as_bytes(), |file| match path.metadata() {
        Ok(old) => keep_owner(file, &old),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    })?;
    Ok(true)
}

/// Writes a file that belongs to the current user. Replaces symbolic links and files of other users, which must not get the
/// secrets in it.
pub fn write(path: &Utf8Path, content: &[u8]) -> Result<(), FileError> {
    create_parent(path)?;
    replace(path, content, |_| Ok(()))
}

/// Replaces a file atomically. The new file has the mode 0600, unless `prepare` changes it.
pub fn replace(
    path: &Utf8Path,
    content: &[u8],
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> Result<(), FileError> {
    durable::replace(path.as_ref(), 0o600, |file| prepare(file).and_then(|()| file.write_all(content)))
        .map_err(FileError::Replace)
}

pub fn parent(path: &Utf8Path) -> &Utf8Path {
    path.parent().filter(|parent| !parent.as_str().is_empty()).unwrap_or(".".into())
}

/// Resolves the symbolic links at a path, whose target may be missing.
fn follow_links(path: &Utf8Path) -> Result<Utf8PathBuf, FileError> {
    let mut target = path.to_owned();
    for _ in 0..MAX_LINKS {
        match target.read_link_utf8() {
            Ok(link) => target = parent(&target).join(link),
            Err(_) => return Ok(target),
        }
    }
    Err(FileError::LinkLoop(path.to_owned()))
}

fn create_parent(path: &Utf8Path) -> Result<(), FileError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(parent(path));
    created.map_err(|source| FileError::Write { path: parent(path).to_owned(), source })
}

fn keep_owner(new: &File, old: &std::fs::Metadata) -> io::Result<()> {
    let current = new.metadata()?;
    if (old.uid(), old.gid()) == (current.uid(), current.gid()) {
        return Ok(());
    }
    match fchown(new, Some(old.uid()), Some(old.gid())) {
        // `sudo chown $USER` leaves root's group, which the user cannot give to a file. The mode gives groups no access.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && old.uid() == current.uid() => Ok(()),
        changed => changed,
    }
}

/// The lock file that kubectl uses too (client-go, `clientcmd.lockFile`).
struct Lock(Utf8PathBuf);

impl Lock {
    fn take(path: &Utf8Path) -> Result<Self, FileError> {
        let lock = Utf8PathBuf::from(format!("{path}.lock"));
        match File::create_new(&lock) {
            Ok(_) => Ok(Self(lock)),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(FileError::Locked(lock)),
            Err(source) => Err(FileError::Write { path: lock, source }),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::warn!("failed to remove `{}`: {error}", self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    struct Scratch(tempfile::TempDir);

    impl Scratch {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn path(&self, name: &str) -> Utf8PathBuf {
            Utf8Path::from_path(self.0.path()).unwrap().join(name)
        }
    }

    fn append(path: &Utf8Path) -> Result<bool, FileError> {
        change(path, |text| Ok(Some(Secret::new(format!("{text}more\n")))))
    }

    fn mode(path: &Utf8Path) -> u32 {
        path.metadata().unwrap().mode() & 0o777
    }

    #[test]
    fn new_files_and_directories_are_private() {
        let scratch = Scratch::new();
        let path = scratch.path("home/.kube/config");
        assert!(append(&path).unwrap());
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        assert!(append(&path).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "more\nmore\n");
        let left: Vec<_> = path.parent().unwrap().read_dir_utf8().unwrap().collect();
        assert_eq!(left.len(), 1, "no lock or temporary file is left");
    }

    #[test]
    fn target_of_a_link_is_changed() {
        let scratch = Scratch::new();
        symlink("over/there", scratch.path("config")).unwrap();
        for text in ["more\n", "more\nmore\n"] {
            append(&scratch.path("config")).unwrap();
            assert_eq!(fs::read_to_string(scratch.path("over/there")).unwrap(), text);
        }
        assert!(scratch.path("config").is_symlink());
        symlink("loop", scratch.path("loop")).unwrap();
        assert!(matches!(append(&scratch.path("loop")), Err(FileError::LinkLoop(_))));
    }

    #[test]
    fn changed_file_keeps_its_owner() {
        let scratch = Scratch::new();
        let path = scratch.path("config");
        fs::write(&path, "").unwrap();
        chown(&path, Some(1000), Some(1001)).unwrap();
        append(&path).unwrap();
        let new = path.metadata().unwrap();
        assert_eq!((new.uid(), new.gid(), mode(&path)), (1000, 1001, 0o600));
    }

    #[test]
    fn locked_or_refused_files_are_not_changed() {
        let scratch = Scratch::new();
        let path = scratch.path("config");
        fs::write(&path, "mine").unwrap();
        fs::write(scratch.path("config.lock"), "").unwrap();
        assert!(matches!(append(&path), Err(FileError::Locked(_))));
        fs::remove_file(scratch.path("config.lock")).unwrap();
        let refused = change(&path, |_| Err(FileError::LinkLoop(path.clone())));
        assert!(refused.is_err());
        assert!(!change(&path, |_| Ok::<_, FileError>(None)).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
        assert!(!scratch.path("config.lock").exists(), "the lock is released");
    }
}
