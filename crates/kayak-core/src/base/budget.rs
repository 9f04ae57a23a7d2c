//! Limits how much a parser reads at a time.
//!
//! The `tar` crate reads long names and extended headers into memory, whatever size they declare. A small compressed file
//! could fill the memory this way.

use std::cell::Cell;
use std::io::{self, Read};

/// Room for the padding of one tar entry, and for all headers of the next one.
pub const TAR_HEADERS: u64 = 64 << 10;

/// The bytes that a [reader](Self::reader) may still read.
pub struct Budget(Cell<u64>);

impl Budget {
    pub fn new(bytes: u64) -> Self {
        Self(Cell::new(bytes))
    }

    pub fn set(&self, bytes: u64) {
        self.0.set(bytes);
    }

    /// Returns a reader that fails when its input is longer than the budget.
    pub fn reader(&self, inner: impl Read) -> impl Read {
        Reader { inner, budget: self }
    }
}

struct Reader<'a, R> {
    inner: R,
    budget: &'a Budget,
}

impl<R: Read> Read for Reader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.budget.0.get().checked_sub(count as u64);
        self.budget.set(left.ok_or_else(|| io::Error::other("it has too much data outside of its files"))?);
        Ok(count)
    }
}
