//! Installs the service that starts a cluster at boot.

use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::render::boot::{Boot, Init};
use kayak_engine::driver::machines::REPLICA;
use kayak_engine::host::dirs::Dirs;
use kayak_system::durable;

use super::systemd;
use crate::host::atomic_write::{self, FileError};

const OWN_PROGRAM: &str = "/proc/self/exe";

/// The service of one cluster for one init system.
pub struct Unit {
    init: Init,
    boot: Boot,
}

#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    /// Only for errors of `fs_err`, which name the path.
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Write(#[from] FileError),
    #[error("`{0}` starts a cluster of another state directory; nothing was changed")]
    Foreign(Utf8PathBuf),
}

impl Unit {
    pub fn of(init: Init, dirs: &Dirs, cluster: &str) -> Result<Self, UnitError> {
        let (state, cache) = (camino::absolute_utf8(&dirs.state)?, camino::absolute_utf8(&dirs.cache)?);
        let (program, is_one_of_machines) =
            (program(&state, cluster), dirs.cluster(cluster).join(REPLICA).exists());
        let has_selinux = Utf8Path::new("/sys/fs/selinux/enforce").exists();
        Ok(Self {
            init,
            boot: Boot {
                cluster: cluster.to_owned(),
                program,
                state,
                cache,
                is_one_of_machines,
                has_selinux,
            },
        })
    }

    /// Writes the program, the service file and the link that enables it. Returns the paths that were missing or different.
    pub fn write(&self) -> Result<Vec<Utf8PathBuf>, UnitError> {
        let (file, link) = (self.file(), self.link());
        if self.is_foreign()? {
            return Err(UnitError::Foreign(file));
        }
        let mut written = Vec::new();
        let (own, text) = (fs_err::read(OWN_PROGRAM)?, self.init.text(&self.boot).into_bytes());
        for (path, content, mode) in [(&self.boot.program, own, 0o755), (&file, text, self.init.mode())] {
            if update(path, &content, mode)? {
                written.push(path.clone());
            }
        }
        if link.read_link_utf8().ok().as_ref() != Some(&file) {
            replace_link(&file, &link)?;
            written.push(link);
        }
        if let Some(Err(error)) = self.in_systemd().map(|unit| systemd::adopt(&unit)) {
            tracing::warn!(
                "failed to mark the service as started: {error}; run `kayak stop` before the next shutdown"
            );
        }
        Ok(written)
    }

    /// Returns the unit's name, if this is a service of the running systemd.
    fn in_systemd(&self) -> Option<String> {
        let runs = self.init == Init::Systemd && running_init() == Some(Init::Systemd);
        self.file().file_name().filter(|_| runs).map(str::to_owned)
    }

    fn file(&self) -> Utf8PathBuf {
        self.init.file(&self.boot.cluster)
    }

    fn link(&self) -> Utf8PathBuf {
        self.init.link(&self.boot.cluster)
    }

    /// Checks whether the service file starts a cluster with the same name in another state directory.
    fn is_foreign(&self) -> Result<bool, UnitError> {
        let Some(found) = read(&self.file())? else { return Ok(false) };
        let own = self.init.text(&self.boot);
        let run = own.lines().find(|line| line.ends_with(" resume")).unwrap_or_default();
        // The words before the quoted program depend on SELinux.
        let run = run.trim_start_matches(|character| !matches!(character, '"' | '\''));
        Ok(!String::from_utf8_lossy(&found).contains(run))
    }
}

/// Returns the init system that runs this machine.
pub fn running_init() -> Option<Init> {
    Init::ALL.into_iter().find(|init| init.runtime_directory().is_dir())
}

/// The cluster's copy of kayak: boot must not depend on an installed or newly built one.
pub fn program(state: &Utf8Path, cluster: &str) -> Utf8PathBuf {
    state.join(cluster).join("bin/kayak")
}

/// Makes this kayak the one that starts a cluster at boot.
pub fn install_program(dirs: &Dirs, cluster: &str) -> Result<(), UnitError> {
    update(&program(&dirs.state, cluster), &fs_err::read(OWN_PROGRAM)?, 0o755).map(drop)
}

/// Returns whether the file was missing or different.
fn update(path: &Utf8Path, content: &[u8], mode: u32) -> Result<bool, UnitError> {
    if read(path)?.as_deref() == Some(content) {
        return Ok(false);
    }
    fs_err::create_dir_all(atomic_write::parent(path))?;
    atomic_write::replace(path, content, |file: &std::fs::File| {
        file.set_permissions(Permissions::from_mode(mode))
    })?;
    Ok(true)
}

/// Removes the cluster's services of all init systems, except those of other state directories. Returns the removed paths.
/// Keeps the copy of kayak, which may be running.
pub fn remove_units(dirs: &Dirs, cluster: &str) -> Result<Vec<Utf8PathBuf>, UnitError> {
    let mut removed = Vec::new();
    for init in Init::ALL {
        let unit = Unit::of(init, dirs, cluster)?;
        if unit.is_foreign()? {
            continue;
        }
        // The link first: init systems report dangling links at boot.
        for path in [unit.link(), unit.file()] {
            if existing(fs_err::remove_file(&path))?.is_some() {
                durable::sync_directory(atomic_write::parent(&path).as_ref())?;
                removed.push(path);
            }
        }
        if removed.contains(&unit.file())
            && let Some(Err(error)) = unit.in_systemd().map(|unit| systemd::forget(&unit))
        {
            tracing::warn!("systemd shows the removed service until the next boot: {error}");
        }
    }
    Ok(removed)
}

fn read(path: &Utf8Path) -> io::Result<Option<Vec<u8>>> {
    existing(fs_err::read(path))
}

/// Returns `None` if the file or a parent directory does not exist.
fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

fn replace_link(target: &Utf8Path, link: &Utf8Path) -> Result<(), UnitError> {
    let directory = atomic_write::parent(link);
    fs_err::create_dir_all(directory)?;
    Ok(durable::link(link.as_ref(), target.as_ref())?)
}
