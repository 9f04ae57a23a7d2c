//! Checkpoints of one component or pod on the disk. Each version of a checkpoint is a *generation*.
//!
//! ```text
//! COMPONENT/current -> 000002-3f…   the generation in use, or the next one to use
//! COMPONENT/000001-9c…/             record.json, pod.json, files/VOLUME/…
//! COMPONENT/000002-3f…/
//! pods/NAME-DIGEST/000001-9c…/      record.json, sealed
//! ```
//!
//! A generation is complete or missing, even after a power loss: it is written to a temporary directory, synced and renamed.
//! Its name has the digest of its record, and the record has the digests of all other files.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use fs_err as fs;
use fs_err::os::unix::fs::OpenOptionsExt as _;
use kayak_core::node::checkpoint::generation::{self, Origin, Record, number};
use kayak_core::node::checkpoint::pod::{File, Resolved};
use kayak_core::node::checkpoint::user_pods::SEALED;
use kayak_core::node::checkpoint::{CURRENT, RECORD};
use kayak_core::object::digest;
use kayak_system::durable::sync_directory;

use crate::system::files;

const POD: &str = "pod.json";
/// How many generations are kept, beside the one in use.
const KEPT_GENERATIONS: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Generation {
    pub(super) name: String,
    pub(super) of: Origin,
}

#[derive(Debug, Default)]
pub(super) struct Generations {
    /// Newest first.
    pub(super) valid: Vec<Generation>,
    /// Why others cannot be used.
    pub(super) errors: Vec<String>,
}

/// The files of a generation by path.
pub(super) type Content = BTreeMap<String, File>;

/// Returns the content of a control-plane component's generation.
pub(super) fn content(resolved: &Resolved) -> io::Result<Content> {
    let pod = serde_json::to_vec_pretty(&resolved.pod)?;
    let mut content = resolved.files.clone();
    content.insert(POD.to_owned(), File { content: pod, mode: 0o600 });
    Ok(content)
}

#[derive(Debug, Clone)]
pub(super) struct Store {
    root: PathBuf,
    /// The file that each generation must have.
    main: &'static str,
}

impl Store {
    /// For a component of the control plane.
    pub(super) fn of_component(root: PathBuf) -> Self {
        Self { root, main: POD }
    }

    /// For a pod whose generations are encrypted.
    pub(super) fn of_user_pod(root: PathBuf) -> Self {
        Self { root, main: SEALED }
    }

    /// The link to the selected generation.
    pub(super) fn current(&self) -> PathBuf {
        self.root.join(CURRENT)
    }

    /// Reads and verifies all generations.
    pub(super) fn generations(&self) -> io::Result<Generations> {
        let mut generations = Generations::default();
        for name in self.names()?.into_iter().rev() {
            let directory = self.root.join(&name);
            let read = |path: &str| fs::read(directory.join(path)).map_err(|error| error.to_string());
            match generation::check(&name, self.main, read) {
                Ok(of) => generations.valid.push(Generation { name, of }),
                Err(error) => generations.errors.push(format!("{name}: {error}")),
            }
        }
        Ok(generations)
    }

    /// Returns the names of all generations, oldest first.
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = file_names(&self.root)?;
        names.retain(|name| number(name).is_some());
        names.sort();
        Ok(names)
    }

    /// Whether a generation has exactly this content, with these permissions.
    pub(super) fn has_content(&self, name: &str, content: &Content) -> bool {
        let directory = self.root.join(name);
        let is_equal = |(path, file): (&String, &File)| {
            let path = directory.join(path);
            let mode = fs::metadata(&path).map(|found| found.permissions().mode() & 0o7777);
            mode.is_ok_and(|mode| mode == file.mode)
                && fs::read(&path).is_ok_and(|found| found == file.content)
        };
        let record = fs::read(directory.join(RECORD)).ok();
        let record = record.and_then(|text| kayak_core::base::format::read::<Record>(&text).ok());
        record.is_some_and(|record| record.files.keys().eq(content.keys())) && content.iter().all(is_equal)
    }

    /// Saves a new generation, and removes old ones except `in_use`. Returns the new one's name.
    pub(super) fn save(&self, of: &Origin, content: &Content, in_use: Option<&str>) -> io::Result<String> {
        let digests = content.iter().map(|(path, file)| (path.clone(), digest(&file.content))).collect();
        let record =
            kayak_core::base::format::write(&Record { of: of.clone(), files: digests })?.into_bytes();
        let last = self.names()?.last().and_then(|name| number(name)).unwrap_or(0);
        let name = generation::name(last + 1, &record);

        let directory = self.root.join(&name);
        let temporary = files::temporary_path(&directory);
        create_private_directory(&self.root)?;
        files::remove(&temporary)?;
        create_private_directory(&temporary)?;
        for (path, file) in content {
            create_file(&temporary.join(path), &file.content, file.mode)?;
        }
        create_file(&temporary.join(RECORD), &record, 0o600)?;
        sync_tree(&temporary)?;
        fs::rename(&temporary, &directory)?;
        sync_directory(&self.root)?;
        self.prune(in_use)?;
        Ok(name)
    }

    fn prune(&self, in_use: Option<&str>) -> io::Result<()> {
        let mut old = self.names()?;
        old.truncate(old.len().saturating_sub(KEPT_GENERATIONS));
        old.retain(|name| Some(name.as_str()) != in_use);
        // Temporary directories that a power loss left.
        old.extend(file_names(&self.root)?.into_iter().filter(|name| name.starts_with('.')));
        old.iter().try_for_each(|name| files::remove(&self.root.join(name)))
    }

    /// Makes containers that start from now on use this generation.
    pub(super) fn select(&self, name: &str) -> io::Result<()> {
        files::link(&self.current(), Path::new(name))?;
        sync_directory(&self.root)
    }

    pub(super) fn selected(&self) -> Option<String> {
        let target = fs::read_link(self.current()).ok()?;
        target.to_str().map(str::to_owned)
    }

    /// Reads a generation's main file.
    pub(super) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.root.join(name).join(self.main))
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        files::remove(&self.root)
    }
}

/// Returns the names in a directory; none if it does not exist.
pub(super) fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Only root may enter the directory. Files in it may have permissions for other users, who see them in volumes.
pub(super) fn create_private_directory(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o700))
}

/// Creates a file with exactly these permissions.
pub(super) fn create_file(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()
}

/// Syncs a directory and its subdirectories. The files are synced already.
fn sync_tree(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        }
    }
    sync_directory(directory)
}

#[cfg(test)]
mod tests;
