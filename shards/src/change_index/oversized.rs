//! Remembers the values that were too large to send, so that the links report them for as long as
//! the other regions lack them.

use super::elements::Part;
use super::rows::OVERSIZED;
use super::{Keys, Partition};
use crate::key::Key;
use crate::storage::record::Record;

/// A larger value can only predate the link or be computed from others. It is sent as absent.
const VALUE_BYTES_MAX: usize = 64 << 20;

pub(super) fn is_oversized(keys: &impl Keys, key: &Key<'_>, record: Record<'_>) -> bool {
    // Most records hold their value, and need no second lookup.
    let holds_value = !record.tag().is_large() && !record.is_stub();
    if holds_value && record.bytes().len() <= VALUE_BYTES_MAX {
        return false;
    }
    keys.value_bytes(key) > VALUE_BYTES_MAX
}

fn row_name(key: &[u8]) -> Vec<u8> {
    [&[OVERSIZED], key].concat()
}

impl Partition<'_> {
    pub(super) fn record_oversized(&mut self, key: &[u8]) {
        let name = row_name(key);
        if self.rows.row(&name).is_none() {
            self.rows.set(&name, Some(&[]));
        }
        self.events.note();
    }

    /// Forgets the values that have shrunk or are gone, and returns the number of the others.
    pub(super) fn review_oversized(&mut self, keys: &impl Keys) -> u64 {
        let rows = self.rows.rows_from(&[OVERSIZED]);
        let names: Vec<Vec<u8>> = rows
            .map_while(|(name, _)| Some(name.strip_prefix(&[OVERSIZED])?.to_vec()))
            .collect();
        let mut count = 0;
        for name in &names {
            let key = self.key(name);
            let record = keys.raw_record(&key);
            let is_linked = !self.definition.links.is_empty();
            if is_linked && record.is_some_and(|record| is_oversized(keys, &key, record)) {
                count += 1;
                continue;
            }
            self.rows.set(&row_name(name), None);
            // The write that has shrunk it may have sent only the elements that it removed.
            if record.is_some() && self.definition.merges_elements() {
                self.push_message(&key, &Part::Snapshot);
            }
        }
        count
    }
}
