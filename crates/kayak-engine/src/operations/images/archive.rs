//! Copies a user's image archive, without programs of the machine.
//!
//! Nodes get the copy: containerd then reads exactly the validated entries, and a malformed archive cannot hide a name by
//! being parsed differently.

use std::io::{self, BufReader, Read, Write};
use std::path::{Component, Path, PathBuf};

use flate2::read::MultiGzDecoder;
use fs_err as fs;
use kayak_core::base::budget::{Budget, TAR_HEADERS};
use tar::{Archive, Builder, EntryType, Header};

use super::Source;
use super::contents::{Contents, DOCKER_MANIFEST, OCI_INDEX, Unusable};

/// Of all files, after decompression.
const MOST_BYTES: u64 = 128 << 30;
const MOST_ENTRIES: usize = 100_000;
/// containerd's own limit (`core/images/archive/importer.go`).
const LONGEST_JSON: u64 = 20 << 20;
/// What may follow the last entry: `tar` fills its last record with zeros.
const LONGEST_PADDING: u64 = 16 << 20;

/// Copies images. `name` is the one that the user gave. An error that the input causes contains an [`Unusable`].
pub(super) fn copy(from: &Source, name: Option<&str>, to: impl Write) -> io::Result<()> {
    match from {
        Source::Docker(image) => copy_archive(image.open()?, name, to),
        Source::File(path) if path.is_dir() => copy_directory(path.as_std_path(), name, to),
        Source::File(path) => {
            let file = fs::File::open(path)?;
            if file.metadata()?.len() > MOST_BYTES {
                return Err(too_large());
            }
            copy_archive(file, name, to)
        }
    }
}

fn too_large() -> io::Error {
    Unusable::TooLarge(format!("{} GiB or {MOST_ENTRIES} files", MOST_BYTES >> 30)).into()
}

fn malformed(error: io::Error) -> io::Error {
    if error.raw_os_error().is_some() {
        error
    } else {
        Unusable::Malformed(error.to_string().escape_debug().to_string()).into()
    }
}

fn copy_directory(root: &Path, name: Option<&str>, to: impl Write) -> io::Result<()> {
    if ![OCI_INDEX, DOCKER_MANIFEST].iter().any(|index| root.join(index).exists()) {
        return Err(Unusable::NoIndex.into());
    }
    let (mut copy, mut directories) = (Output::new(to), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            // Links to files are followed, since containerd ignores links in a layout.
            let (path, target) = (directory.join(entry.file_name()), fs::metadata(entry.path())?);
            copy.count(target.len())?;
            if entry.file_type()?.is_dir() {
                directories.push(path);
            } else if target.is_file() {
                copy.add_file(&path, target.len(), fs::File::open(entry.path())?)?;
            }
        }
    }
    copy.finish(name)
}

pub(super) fn copy_archive(from: impl Read, name: Option<&str>, to: impl Write) -> io::Result<()> {
    let (mut copy, budget) = (Output::new(to), Budget::new(TAR_HEADERS));
    let mut archive = Archive::new(budget.reader(decompressed(from)?));
    for entry in archive.entries()? {
        let entry = entry.map_err(malformed)?;
        let (path, size) = (plain(&entry.path()?).map_err(malformed)?, entry.size());
        copy.count(size)?;
        budget.set(size + TAR_HEADERS);
        // containerd ignores all other types.
        match entry.header().entry_type() {
            EntryType::Regular => copy.add_file(&path, size, entry)?,
            EntryType::Symlink => copy.add_link(&path, &entry.link_name()?.unwrap_or_default())?,
            _ => {}
        }
    }
    // The checksum of a compressed file is at its end, and a sender would fail if its output was closed early.
    budget.set(LONGEST_PADDING);
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(malformed)?;
    copy.finish(name)
}

/// Recognizes the compression by its magic number.
fn decompressed<'a>(mut from: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut magic = Vec::new();
    from.by_ref().take(4).read_to_end(&mut magic)?;
    let input = BufReader::new(io::Cursor::new(magic.clone()).chain(from));
    Ok(match magic[..] {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(input)),
        [0x28, 0xb5, 0x2f, 0xfd] => Box::new(zstd::Decoder::with_buffer(input)?),
        [0xfd, b'7', b'z', b'X'] => return Err(Unusable::Compression("xz").into()),
        [b'B', b'Z', b'h', _] => return Err(Unusable::Compression("bzip2").into()),
        _ => Box::new(input),
    })
}

/// The copy. Each file and link gets a new header.
struct Output<W: Write> {
    tar: Builder<W>,
    contents: Contents,
    bytes: u64,
    entries: usize,
}

impl<W: Write> Output<W> {
    fn new(to: W) -> Self {
        Self { tar: Builder::new(to), contents: Contents::default(), bytes: 0, entries: 0 }
    }

    /// Checks the limits before an entry is read.
    fn count(&mut self, size: u64) -> io::Result<()> {
        (self.bytes, self.entries) = (self.bytes.saturating_add(size), self.entries + 1);
        if self.bytes > MOST_BYTES || self.entries > MOST_ENTRIES { Err(too_large()) } else { Ok(()) }
    }

    fn add_file(&mut self, path: &Path, size: u64, content: impl Read) -> io::Result<()> {
        let is_index = [OCI_INDEX, DOCKER_MANIFEST].iter().any(|index| path == Path::new(index));
        let mut content = content.take(size);
        if size > LONGEST_JSON {
            if is_index {
                return Err(Unusable::TooLarge(format!(
                    "{} MiB in `{}`",
                    LONGEST_JSON >> 20,
                    path.display()
                ))
                .into());
            }
            return self.tar.append_data(&mut header(size), path, content);
        }
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes).map_err(malformed)?;
        self.contents.add(path, &bytes)?;
        if is_index {
            Ok(())
        } else {
            self.tar.append_data(&mut header(bytes.len() as u64), path, bytes.as_slice())
        }
    }

    fn add_link(&mut self, path: &Path, target: &Path) -> io::Result<()> {
        let mut header = header(0);
        header.set_entry_type(EntryType::Symlink);
        self.tar.append_link(&mut header, path, target)
    }

    fn finish(mut self, name: Option<&str>) -> io::Result<()> {
        let (path, index) = self.contents.into_index(name)?;
        self.tar.append_data(&mut header(index.len() as u64), path, index.as_bytes())?;
        self.tar.into_inner()?.flush()
    }
}

fn header(size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(size);
    header
}

/// Normalises a path as containerd does, and refuses paths outside the archive.
fn plain(path: &Path) -> io::Result<PathBuf> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    let parts = parts.map(|part| match part {
        Component::Normal(name) => Ok(name),
        Component::Prefix(_) | Component::RootDir | Component::CurDir | Component::ParentDir => {
            Err(io::Error::other(format!("`{}` is no path in an image archive", path.display())))
        }
    });
    parts.collect()
}

#[cfg(test)]
pub(super) mod tests;
