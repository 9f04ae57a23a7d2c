//! Copies a unit's output into its log.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fs_err as fs;
use rustix::fs::{CWD, Mode, mkfifoat};
use tokio::net::unix::pipe;

use super::log::Log;

/// A named pipe that the unit writes to, and the log.
///
/// The next agent reads on from the same pipe. Both sides open it for reading and writing: without an agent the pipe would
/// have no reader, and SIGPIPE would kill the unit.
pub(super) struct Output {
    path: PathBuf,
    pipe: pipe::Receiver,
    log: Log,
}

impl Output {
    pub(super) fn open(path: PathBuf, log: Log) -> io::Result<Self> {
        match mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR) {
            Err(error) if error != rustix::io::Errno::EXIST => return Err(error.into()),
            _ => {}
        }
        let pipe = pipe::OpenOptions::new().read_write(true).open_receiver(&path)?;
        Ok(Self { path, pipe, log })
    }

    /// Opens the unit's side.
    pub(super) fn writer(path: &Path) -> io::Result<std::fs::File> {
        Ok(fs::OpenOptions::new().read(true).write(true).open(path)?.into_file())
    }

    /// Copies output as long as the future runs.
    pub(super) async fn copy(&mut self) -> Infallible {
        loop {
            let copied = match self.pipe.readable().await {
                Ok(()) => self.copy_available(),
                Err(error) => Err(error),
            };
            if let Err(error) = copied {
                tracing::error!("failed to read `{}`: {error}", self.path.display());
                return std::future::pending().await;
            }
        }
    }

    /// Copies the rest of the output after the unit has ended.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.copy_available()
    }

    fn copy_available(&mut self) -> io::Result<()> {
        let mut buffer = [0; 4 << 10];
        loop {
            match self.pipe.try_read(&mut buffer) {
                Ok(count) => {
                    // On a full disk the output is lost: the unit would hang if nothing read the pipe.
                    if let Err(error) = self.log.append(&buffer[..count]) {
                        tracing::error!("{error}");
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}
