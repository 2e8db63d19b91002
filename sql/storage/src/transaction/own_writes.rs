//! Questions about a transaction's buffered writes. None needs I/O.

use super::{Transaction, View};
use crate::KeyRange;
use bytes::Bytes;
use std::collections::BTreeSet;

#[doc(hidden)]
impl Transaction {
    /// What the transaction has last written to a key. The inner `None` is a deletion.
    pub fn own_write(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.state().writes.get(key, View::Latest)
    }

    /// Whether the current statement, or one inside it, has written to a key.
    pub fn is_pending(&self, key: &[u8]) -> bool {
        self.state()
            .writes
            .layers(View::Latest)
            .next_back()
            .is_some_and(|writes| writes.contains_key(key))
    }

    /// Whether the transaction has written to any key of the range.
    pub fn has_written(&self, range: &KeyRange) -> bool {
        let buffer = &self.state().writes;
        buffer.loaded(&range.start).is_some()
            || buffer.layers(View::Latest).any(|writes| {
                writes
                    .range::<Bytes, _>(&range.start..&range.end)
                    .next()
                    .is_some()
            })
    }

    /// The keys in a range that the transaction has written or deleted.
    pub fn written_keys(&self, range: &KeyRange) -> BTreeSet<Bytes> {
        let state = self.state();
        let written = state
            .writes
            .layers(View::Latest)
            .flat_map(|writes| writes.range::<Bytes, _>(&range.start..&range.end));
        written.map(|(key, _)| key.clone()).collect()
    }
}
