//! The interface to a core's spill log, which holds data that has left memory. See
//! `docs/internals/spill.md`.

pub use crate::tree::Sweep;

use crate::mvcc::Table;
use crate::tree::Span;
use crate::{KeyRange, Store};

/// Names an entry of a [`Spill`] log until it is released. Compaction does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpillId(pub u32);

/// Where an entry is. Incremental snapshots store this in place of its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The segment's number in its log.
    pub segment: u32,
    /// The entry's offset in the segment.
    pub offset: u32,
    /// The length of its value.
    pub len: u32,
}

/// The contents of a cold value or leaf that is being loaded from a snapshot.
#[derive(Clone, Copy)]
pub enum Contents<'a> {
    /// They stay on disk. The receiver owns this entry of its log, even if it fails.
    Entry(SpillId),
    /// They have been read.
    Bytes(&'a [u8]),
}

/// Who waits for a read. Each has its own memory budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// A client's request.
    Request,
    /// A snapshot or replay.
    Background,
}

/// A log of immutable byte strings on disk.
pub trait Spill: std::any::Any + Send + Sync {
    /// The length of the longest entry.
    fn entry_bytes_max(&self) -> usize;

    /// Adds an entry. `None` if the log is full, or must first write what it has buffered.
    fn append(&self, bytes: &[u8]) -> Option<SpillId>;

    /// The length of an entry.
    fn entry_bytes(&self, id: SpillId) -> usize;

    /// Starts to read an entry. Returns `false` if the caller should ask again after the next read
    /// has completed. Otherwise it should call [`Spill::read`], which blocks only if the reader's
    /// budget is used up.
    fn prefetch(&self, id: SpillId, reader: Reader) -> bool;

    /// Returns an entry, and blocks the thread unless it was prefetched.
    ///
    /// # Panics
    /// If the entry is unreadable or damaged. No caller could give a correct reply without it.
    fn read(&self, id: SpillId) -> Vec<u8>;

    /// Deletes an entry. Its ID may be reused at once.
    fn release(&self, id: SpillId);

    /// An entry's location, if the snapshot in progress has linked its segment and may refer to it.
    fn linked_location(&self, id: SpillId) -> Option<Location>;

    /// Has all data that is deleted by now removed from the disk, and left out of later snapshots.
    fn request_erasure(&self);
}

/// Collects the reads that a request will make, so that its cold leaves are read before it runs;
/// see [`crate::Command::prefetch`].
pub struct Prefetch<'a> {
    store: &'a Store,
    reader: Reader,
    is_ready: bool,
}

impl<'a> Prefetch<'a> {
    pub(crate) fn new(store: &'a Store, reader: Reader) -> Prefetch<'a> {
        Prefetch {
            store,
            reader,
            is_ready: true,
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// A versioned key will be read or written.
    pub fn key(&mut self, key: &[u8]) {
        self.add(Table::Current, key, Span::ROW);
    }

    /// An unversioned row will be read or written.
    pub fn row(&mut self, key: &[u8]) {
        self.add(Table::Rows, key, Span::ROW);
    }

    /// Up to `rows` versioned keys at one end of a range will be read.
    pub fn range(&mut self, range: &KeyRange, rows: usize, is_reverse: bool) {
        if let Some(key) = range.as_key() {
            return self.key(key);
        }
        // Finding the range's ranks needs both ends.
        self.key(&range.start);
        range.end.iter().for_each(|end| self.key(end));
        match (&range.end, is_reverse) {
            (end, false) => self.add(
                Table::Current,
                &range.start,
                Span {
                    rows,
                    is_reverse,
                    bound: end.as_deref(),
                },
            ),
            (Some(end), true) => self.add(
                Table::Current,
                end,
                Span {
                    rows,
                    is_reverse,
                    bound: Some(&range.start),
                },
            ),
            (None, true) => {}
        }
    }

    fn add(&mut self, table: Table, key: &[u8], span: Span<'_>) {
        self.is_ready &= self.store.table(table).prefetch(key, span, self.reader);
    }
}

impl Store {
    /// For a key that a request learns of while it runs. Returns whether it can be read now.
    /// Otherwise its leaf is on its way from the disk, for a later request.
    pub fn start_reading(&self, key: &[u8]) -> bool {
        let tree = self.table(Table::Current);
        tree.saved_bytes() == 0 || tree.prefetch(key, Span::ROW, Reader::Request)
    }
}
