//! The versioned keys that one revision has written. Several writes to a key make one change.

use crate::ChangeKind;
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Default)]
pub(super) struct WriteSet {
    keys: Vec<u8>,
    /// In the order of each key's first write.
    writes: Vec<Write>,
    /// The positions of the writes from the first one that broke the ascending order of keys.
    unsorted: BTreeMap<Vec<u8>, usize>,
}

pub(super) struct Write {
    key: Range<usize>,
    existed: bool,
    pub(super) exists: bool,
}

impl WriteSet {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Whether the keys so far ascend, and are all below `key`.
    pub(super) fn precedes(&self, key: &[u8]) -> bool {
        self.unsorted.is_empty()
            && self
                .writes
                .last()
                .is_none_or(|last| self.keys[last.key.clone()] < *key)
    }

    pub(super) fn get(&mut self, key: &[u8]) -> Option<&mut Write> {
        if self.precedes(key) {
            return None;
        }
        let sorted = &self.writes[..self.writes.len() - self.unsorted.len()];
        let position = sorted
            .binary_search_by(|write| self.keys[write.key.clone()].cmp(key))
            .ok();
        position
            .or_else(|| self.unsorted.get(key).copied())
            .map(|position| &mut self.writes[position])
    }

    /// Adds a key that is not in the set.
    pub(super) fn push(&mut self, key: &[u8], existed: bool, exists: bool) {
        if !self.precedes(key) {
            self.unsorted.insert(key.to_vec(), self.writes.len());
        }
        self.writes.push(Write {
            key: self.keys.len()..self.keys.len() + key.len(),
            existed,
            exists,
        });
        self.keys.extend_from_slice(key);
    }

    /// Each key with its net change, in the order of their sequence numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<ChangeKind>)> {
        self.writes.iter().map(|write| {
            let kind = match (write.existed, write.exists) {
                (false, false) => None,
                (false, true) => Some(ChangeKind::Create),
                (true, true) => Some(ChangeKind::Update),
                (true, false) => Some(ChangeKind::Delete),
            };
            (&self.keys[write.key.clone()], kind)
        })
    }
}
