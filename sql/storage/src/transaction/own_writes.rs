//! Questions about a transaction's buffered writes. None needs a request.

use super::{Transaction, View};
use crate::KeyRange;
use crate::write_buffer::spill::Span;
use bytes::Bytes;
use sql_types::Result;
use std::collections::BTreeSet;

impl Transaction {
    /// What the transaction has last written to a key. The inner `None` is a deletion.
    pub fn own_write(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.state().writes.peek(key)
    }

    /// Whether the current statement, or one inside it, has written to a key.
    pub fn is_pending(&self, key: &[u8]) -> bool {
        self.state().writes.is_pending(key)
    }

    /// Whether the transaction has written to any key of the range. For a part of a table, it may
    /// also be true if the transaction has written keys on both sides.
    pub fn has_written(&self, range: &KeyRange) -> bool {
        self.state().writes.overlaps(range)
    }

    /// The keys in a range that the transaction has written or deleted.
    pub fn written_keys(&self, range: &KeyRange) -> Result<BTreeSet<Bytes>> {
        let mut keys = BTreeSet::new();
        for layer in self.state().writes.layers(View::Latest) {
            keys.extend(layer.read(Span::new(range, false))?.into_keys());
        }
        Ok(keys)
    }
}
