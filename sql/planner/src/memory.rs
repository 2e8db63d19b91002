//! The memory limit that all operators and subqueries of one statement execution share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use sql_types::{Datum, Error, Result, sqlstate};

/// The bytes that a statement holds. Clones share the count.
#[derive(Clone, Debug)]
pub struct Memory {
    used: Arc<AtomicUsize>,
    limit: usize,
}

impl Memory {
    /// Starts at zero, with a limit in bytes.
    pub fn new(limit: usize) -> Self {
        Self { used: Arc::default(), limit }
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Fails if `bytes` more would exceed the limit.
    pub fn check(&self, bytes: usize) -> Result<()> {
        if self.used().saturating_add(bytes) > self.limit { Err(self.exhausted()) } else { Ok(()) }
    }

    /// The error of a statement that exceeds the limit.
    pub fn exhausted(&self) -> Error {
        Error::new(sqlstate::OUT_OF_MEMORY, format!("the statement exceeds its memory limit of {} bytes", self.limit))
    }

    /// Adds to the count without checking the limit.
    pub fn grow(&self, bytes: usize) {
        self.used.fetch_add(bytes, Relaxed);
    }

    /// Undoes [`Self::grow`].
    pub fn shrink(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Relaxed);
    }

    /// An empty reservation.
    pub fn budget(&self) -> Budget {
        Budget { memory: self.clone(), bytes: 0 }
    }
}

/// The memory reserved for a collection of rows. It is released on drop.
pub struct Budget {
    memory: Memory,
    bytes: usize,
}

pub(crate) fn row_size(row: &[Datum]) -> usize {
    size_of::<Vec<Datum>>() + row.iter().map(Datum::memory_size).sum::<usize>()
}

impl Budget {
    /// Reserves the size of a row.
    pub fn charge(&mut self, row: &[Datum]) -> Result<()> {
        self.charge_bytes(row_size(row))
    }

    /// Reserves `bytes` more.
    pub fn charge_bytes(&mut self, bytes: usize) -> Result<()> {
        self.memory.check(bytes)?;
        self.memory.grow(bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Releases the size of a row, or what is left of the reservation.
    pub fn release(&mut self, row: &[Datum]) {
        if self.bytes > 0 {
            let bytes = row_size(row).min(self.bytes);
            self.memory.shrink(bytes);
            self.bytes -= bytes;
        }
    }

    /// Releases everything.
    pub fn clear(&mut self) {
        self.memory.shrink(std::mem::take(&mut self.bytes));
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.clear();
    }
}
