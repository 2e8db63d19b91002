//! Removes ranges that will never be read again, without reading them from the disk.
//!
//! A rollback does not undo these operations, so a handler must not fail after one.

use super::Context;
use crate::mvcc::Table;
use crate::transaction::Op;

impl Context<'_> {
    /// Whether some current keys are on disk.
    pub fn has_cold_keys(&self) -> bool {
        self.table(Table::Current).saved_bytes() > 0
    }

    /// Where a slice of the current keys from `start` up to `end` should end, so that discarding it
    /// takes about a millisecond and reads nothing. That differs between nodes.
    pub fn end_of_slice(&self, start: &[u8], end: &[u8]) -> Vec<u8> {
        const SLICE_LEAVES: usize = 128;
        let current = self.table(Table::Current);
        let slice_end = current.end_of_leaves(start, SLICE_LEAVES);
        slice_end.unwrap_or(end).min(end).to_vec()
    }

    /// Removes the current keys from `start` up to `end`, from every revision at which they were
    /// current. It makes no revision and no changes.
    pub fn discard(&mut self, start: &[u8], end: &[u8]) {
        self.apply(Op::Discard(start, end));
    }

    /// Removes the unversioned rows from `first` through `last`.
    pub fn discard_rows(&mut self, first: &[u8], last: &[u8]) {
        self.apply(Op::DeleteRows(first, last));
    }
}
