//! Digests of files, and notifications when files may have changed.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use kayak_core::object::digest;
use kayak_system::descriptor;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;

use crate::system::files;

/// The digest of each file's content; `None` for a missing file.
pub(crate) type Digests = BTreeMap<String, Option<String>>;

pub(crate) fn digests(files: &[String]) -> io::Result<Digests> {
    let digest_of = |file: &String| {
        let content = files::read_if_exists(Path::new(file))?;
        Ok((file.clone(), content.as_deref().map(digest)))
    };
    files.iter().map(digest_of).collect()
}

/// Watches the directories of files, since files are replaced by renames. Watches the nearest existing directory where one
/// is missing.
pub(crate) struct Watch {
    inotify: AsyncFd<OwnedFd>,
    files: Vec<PathBuf>,
}

impl Watch {
    /// Read the files after this, so that no change is missed.
    pub(crate) fn new(files: impl IntoIterator<Item = impl Into<PathBuf>>) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let files = files.into_iter().map(Into::into).collect();
        let watch = Self { inotify: descriptor::watch(inotify)?, files };
        watch.watch_directories()?;
        Ok(watch)
    }

    /// Waits until a file may have changed.
    pub(crate) async fn event(&self) -> io::Result<()> {
        let mut ready = self.inotify.readable().await?;
        let mut events = [0; 4096];
        while rustix::io::read(&self.inotify, &mut events).is_ok() {}
        ready.clear_ready();
        // Directories may have been created or replaced.
        self.watch_directories()
    }

    fn watch_directories(&self) -> io::Result<()> {
        let flags = WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVED_FROM
            | WatchFlags::MOVED_TO
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONLYDIR;
        for file in &self.files {
            let mut watched = None;
            // Repeated, since a directory may be created before the watch begins.
            while watched.as_deref() != nearest_directory(file) {
                let nearest = nearest_directory(file).ok_or(ErrorKind::NotFound)?;
                inotify::add_watch(&self.inotify, nearest, flags)?;
                watched = Some(nearest.to_owned());
            }
        }
        Ok(())
    }
}

fn nearest_directory(file: &Path) -> Option<&Path> {
    file.ancestors().skip(1).find(|directory| directory.is_dir())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn replaced_files_and_new_directories_are_noticed() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name).display().to_string();
        let files = [path("config"), path("later/config")];
        std::fs::write(&files[0], "one").unwrap();
        let watch = Watch::new(&files).unwrap();
        let mut seen = digests(&files).unwrap();
        assert!(seen[&files[0]].is_some() && seen[&files[1]].is_none());

        let changes: [&dyn Fn(); 3] = [
            &|| {
                std::fs::write(path("new"), "two").unwrap();
                std::fs::rename(path("new"), &files[0]).unwrap();
            },
            &|| {
                std::fs::create_dir(path("later")).unwrap();
                std::fs::write(&files[1], "one").unwrap();
            },
            &|| std::fs::write(&files[1], "two").unwrap(),
        ];
        for change in changes {
            change();
            let noticed = async {
                while digests(&files).unwrap() == seen {
                    watch.event().await.unwrap();
                }
            };
            tokio::time::timeout(Duration::from_secs(5), noticed).await.unwrap();
            seen = digests(&files).unwrap();
        }
        // A file with the same content is no change.
        std::fs::write(path("new"), "two").unwrap();
        std::fs::rename(path("new"), &files[0]).unwrap();
        watch.event().await.unwrap();
        assert_eq!(digests(&files).unwrap(), seen);
    }
}
