//! Reads and writes files in a node's persistent directories from outside of the node.

use std::fs::{File, Permissions};
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use rustix::fs::{
    CWD, Mode, OFlags, ResolveFlags, mkdirat, openat, openat2, readlinkat, renameat, symlinkat, unlinkat,
};
use rustix::io::Errno;

use crate::driver::FileContent;

/// A persistent directory. Symbolic links are resolved only inside it: those of a compromised node must not lead to files
/// of this machine.
pub(crate) struct Directory {
    fd: OwnedFd,
    /// The directory's path in the node, with which absolute links begin.
    path_in_node: Utf8PathBuf,
}

const MAX_LINKS: usize = 8;

/// The temporary name of a file that is being written.
const PARTIAL: &str = ".kayak-partial";

impl Directory {
    pub(crate) fn open(path: &Utf8Path, path_in_node: &Utf8Path) -> io::Result<Self> {
        let fd = openat(CWD, path.as_std_path(), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { fd, path_in_node: path_in_node.to_owned() })
    }

    fn open_inside(&self, path: &Utf8Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = if path == "" { Utf8Path::new(".") } else { path };
        openat2(&self.fd, path.as_std_path(), flags | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::IN_ROOT)
    }

    /// Returns `None` if the file does not exist.
    pub(crate) fn read(&self, path: &Utf8Path) -> io::Result<Option<Vec<u8>>> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            // The kubelet's link to its current certificate is absolute.
            if let Some(target) = self.link(&path)?.filter(|target| target.is_absolute()) {
                let Ok(target) = target.strip_prefix(&self.path_in_node) else { return Ok(None) };
                path = target.to_owned();
                continue;
            }
            let file = match self.open_inside(&path, OFlags::RDONLY | OFlags::NONBLOCK) {
                Ok(file) => file,
                Err(Errno::NOENT) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let mut bytes = Vec::new();
            File::from(file).read_to_end(&mut bytes)?;
            return Ok(Some(bytes));
        }
        Err(Errno::LOOP.into())
    }

    /// Returns the target of a symbolic link; `None` if the path is not a link.
    fn link(&self, path: &Utf8Path) -> io::Result<Option<Utf8PathBuf>> {
        let fd = match self.open_inside(path, OFlags::PATH | OFlags::NOFOLLOW) {
            Ok(fd) => fd,
            Err(Errno::NOENT) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        match readlinkat(&fd, "", Vec::new()) {
            Ok(target) => Ok(target.into_string().ok().map(Utf8PathBuf::from)),
            // The path is not a link.
            Err(Errno::NOENT | Errno::INVAL) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes a file atomically. Creates missing parent directories.
    pub(crate) fn write(&self, path: &Utf8Path, content: &FileContent) -> io::Result<()> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidFilename.into());
        };
        let parent = self.create_directory(parent)?;
        match unlinkat(&parent, PARTIAL, rustix::fs::AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        let create = |mode| {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = File::from(openat(&parent, PARTIAL, flags, Mode::RUSR | Mode::WUSR)?);
            // The mode in `openat` is subject to the umask.
            file.set_permissions(Permissions::from_mode(mode)).map(|()| file)
        };
        let fill = |mut file: File, from: &mut dyn io::Read| {
            let written = io::copy(from, &mut file).and_then(|_| file.sync_data());
            // A part of a large file would keep the disk full.
            written.or_else(|error| file.set_len(0).and(Err(error)))
        };
        match content {
            FileContent::Link(target) => symlinkat(target.as_std_path(), &parent, PARTIAL)?,
            FileContent::Regular { bytes, mode } => fill(create(*mode)?, &mut bytes.as_slice())?,
            FileContent::CopyOf(source) => fill(create(0o600)?, &mut fs_err::File::open(source)?)?,
        }
        renameat(&parent, PARTIAL, &parent, name)?;
        Ok(rustix::fs::fsync(&parent)?)
    }

    fn create_directory(&self, path: &Utf8Path) -> io::Result<OwnedFd> {
        match self.open_inside(path, OFlags::DIRECTORY) {
            Err(Errno::NOENT) => {
                let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                    return Err(Errno::NOENT.into());
                };
                match mkdirat(self.create_directory(parent)?, name, Mode::from_raw_mode(0o755)) {
                    Ok(()) | Err(Errno::EXIST) => Ok(self.open_inside(path, OFlags::DIRECTORY)?),
                    Err(error) => Err(error.into()),
                }
            }
            found => Ok(found?),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn files_are_replaced_with_their_mode() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let directory = Directory::open(root, "/var".into()).unwrap();
        let path = Utf8Path::new("a/b/key");
        for bytes in ["long content", "short"] {
            directory.write(path, &FileContent::Regular { bytes: bytes.into(), mode: 0o600 }).unwrap();
            assert_eq!(directory.read(path).unwrap().unwrap(), bytes.as_bytes());
        }
        assert_eq!(root.join(path).metadata().unwrap().permissions().mode() & 0o7777, 0o600);
        directory.write("a/current".into(), &FileContent::Link("b/key".into())).unwrap();
        assert_eq!(directory.read("a/current".into()).unwrap().unwrap(), b"short");
        symlink("/var/a/b/key", root.join("a/renewed")).unwrap();
        assert_eq!(
            directory.read("a/renewed".into()).unwrap().unwrap(),
            b"short",
            "an absolute path of the node"
        );
        assert_eq!(directory.read("a/absent".into()).unwrap(), None);
        assert_eq!(root.join("a").read_dir().unwrap().count(), 3);
    }

    #[test]
    fn links_do_not_lead_out_of_the_directory() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let directory = Directory::open(root, "/var".into()).unwrap();
        symlink("/etc", root.join("out")).unwrap();
        symlink("/etc/passwd", root.join("passwd")).unwrap();
        symlink("/var/round", root.join("round")).unwrap();
        assert_eq!(directory.read("out/passwd".into()).unwrap(), None);
        assert_eq!(directory.read("passwd".into()).unwrap(), None);
        assert!(directory.read("round".into()).is_err());
        assert_eq!(directory.read("../../../../etc/passwd".into()).unwrap(), None);
    }
}
