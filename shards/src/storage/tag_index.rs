//! Finds the items of one database that have a tag.
//!
//! An entry is 32 bits of a tag's hash and the key's table hash, so it stays valid when the record
//! moves or is spilled. It names candidates, whose records must be checked.

use super::item::TagHash;
use crate::key::PartitionId;
use std::collections::BTreeMap;

/// The memory of an entry, in B-tree nodes that are two thirds full.
const ENTRY_BYTES: usize = 17;
/// The memory of a partition's first node and of its place among the partitions.
const PARTITION_BYTES: usize = 160;

/// How many tags of how many items an entry stands for. It is one, unless their hashes collide.
type Entries = BTreeMap<u64, u8>;

/// Each partition has entries of its own, so that they can move with its table.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TagIndex {
    /// None is empty.
    partitions: BTreeMap<PartitionId, Entries>,
    len: usize,
}

fn entry_of([a, b, c, d, ..]: TagHash, key_hash: u32) -> u64 {
    u64::from(u32::from_le_bytes([a, b, c, d])) << u32::BITS | u64::from(key_hash)
}

impl TagIndex {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn bytes(&self) -> usize {
        self.len * ENTRY_BYTES + self.partitions.len() * PARTITION_BYTES
    }

    pub(crate) fn has_partition(&self, partition: PartitionId) -> bool {
        self.partitions.contains_key(&partition)
    }

    pub(crate) fn insert(&mut self, partition: PartitionId, key_hash: u32, tags: &[TagHash]) {
        for tag in tags {
            let entries = self.partitions.entry(partition).or_default();
            let count = entries.entry(entry_of(*tag, key_hash)).or_default();
            self.len += usize::from(*count == 0);
            *count = count.saturating_add(1);
        }
    }

    pub(crate) fn remove(&mut self, partition: PartitionId, key_hash: u32, tags: &[TagHash]) {
        const INDEXED: &str = "every tag of a stored item has an entry";
        for tag in tags {
            let entries = self.partitions.get_mut(&partition).expect(INDEXED);
            let entry = entry_of(*tag, key_hash);
            match entries.get_mut(&entry).expect(INDEXED) {
                1 => {
                    entries.remove(&entry);
                    self.len -= 1;
                }
                // Only deliberate collisions saturate a count. Its entry then stays until a flush.
                &mut u8::MAX => {}
                count => *count -= 1,
            }
            if entries.is_empty() {
                self.partitions.remove(&partition);
            }
        }
    }

    /// The ascending table hashes, from `first` on, of the keys that may have a tag.
    pub(crate) fn candidates(
        &self,
        partition: PartitionId,
        tag: TagHash,
        first: u32,
    ) -> impl Iterator<Item = u32> {
        let range = entry_of(tag, first)..=entry_of(tag, u32::MAX);
        let entries = self.partitions.get(&partition).into_iter();
        entries
            .flat_map(move |entries| entries.range(range.clone()).map(|(entry, _)| *entry as u32))
    }

    /// O(1) in the entries.
    pub(crate) fn swap_partition(&mut self, other: &mut TagIndex, partition: PartitionId) {
        let own = self.take(partition);
        self.put(partition, other.take(partition));
        other.put(partition, own);
    }

    pub(crate) fn take(&mut self, partition: PartitionId) -> Entries {
        let entries = self.partitions.remove(&partition).unwrap_or_default();
        self.len -= entries.len();
        entries
    }

    fn put(&mut self, partition: PartitionId, entries: Entries) {
        if !entries.is_empty() {
            self.len += entries.len();
            self.partitions.insert(partition, entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colliding_keys_share_an_entry_until_both_are_gone() {
        let partition = PartitionId(7);
        let tag = [1; 6];
        let mut index = TagIndex::default();
        index.insert(partition, 5, &[tag, [2; 6]]);
        index.insert(partition, 5, &[tag]);
        index.insert(partition, 9, &[tag]);
        index.remove(partition, 5, &[tag, [2; 6]]);
        assert_eq!(Vec::from_iter(index.candidates(partition, tag, 0)), [5, 9]);
        assert_eq!(Vec::from_iter(index.candidates(partition, tag, 6)), [9]);
        index.remove(partition, 5, &[tag]);
        index.remove(partition, 9, &[tag]);
        assert_eq!(index, TagIndex::default());
    }
}
