//! The interface to a core's spill log, which holds data that has left memory. See `docs/internals/spill.md`.

/// Names an entry of a [`Spill`] log until it is released. Compaction does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpillId(pub u32);

/// Who waits for a read. Each has its own memory budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A client's request.
    Request,
    /// A snapshot or replay.
    Background,
}

/// A log of immutable byte strings on disk. Its contents last only as long as the process.
pub trait Spill: Send + Sync {
    /// The length of the longest entry.
    fn entry_bytes_max(&self) -> usize;

    /// Adds an entry. `None` if the log is full, or must first write what it has buffered.
    fn append(&self, bytes: &[u8]) -> Option<SpillId>;

    /// The length of an entry.
    fn entry_bytes(&self, id: SpillId) -> usize;

    /// Starts to read an entry. Returns `false` if the caller should ask again after the next read has completed. Otherwise it should
    /// call [`Spill::read`], which blocks only if the reader's budget is used up.
    fn prefetch(&self, id: SpillId, reader: Reader) -> bool;

    /// Returns an entry, and blocks the thread unless it was prefetched.
    ///
    /// # Panics
    /// If the entry is unreadable or damaged. No caller could give a correct reply without it.
    fn read(&self, id: SpillId) -> Vec<u8>;

    /// Deletes an entry. Its ID may be reused at once.
    fn release(&self, id: SpillId);
}
