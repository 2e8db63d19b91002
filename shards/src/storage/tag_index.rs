//! Finds the items of one database that have a tag.
//!
//! An entry is 32 bits of a tag's hash and the key's table hash, so it stays valid when the record
//! moves or is spilled. It names candidates, whose records must be checked.

use super::item::TagHash;
use super::sorted_chunks::SortedChunks;
use crate::key::PartitionId;
use std::collections::BTreeMap;
use std::ops::Range;

/// The memory of an entry, with its share of spare capacity and of the list of chunks.
const ENTRY_BYTES: usize = 11;
/// The memory of a partition's first chunk and of its place among the partitions.
const PARTITION_BYTES: usize = 256;

/// An entry is there once for each tag of each item, so it repeats if their hashes collide.
type Entries = SortedChunks;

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
            entries.insert(entry_of(*tag, key_hash));
            self.len += 1;
        }
    }

    pub(crate) fn remove(&mut self, partition: PartitionId, key_hash: u32, tags: &[TagHash]) {
        const INDEXED: &str = "every tag of a stored item has an entry";
        for tag in tags {
            let entries = self.partitions.get_mut(&partition).expect(INDEXED);
            let was_indexed = entries.remove(entry_of(*tag, key_hash));
            assert!(was_indexed, "{INDEXED}");
            self.len -= 1;
            if entries.len() == 0 {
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
        let last = entry_of(tag, u32::MAX);
        let mut previous = None;
        let entries = self.partitions.get(&partition).into_iter();
        entries
            .flat_map(move |entries| entries.iter_from(entry_of(tag, first)))
            .take_while(move |entry| *entry <= last)
            .filter(move |entry| previous.replace(*entry) != Some(*entry))
            .map(|entry| entry as u32)
    }

    /// Prefetches for the first [`TagIndex::candidates`] of a tag in several partitions, so that
    /// their cache misses overlap.
    pub(crate) fn prefetch(&self, partitions: Range<PartitionId>, tag: TagHash) {
        let first = entry_of(tag, 0);
        let all = self
            .partitions
            .range(partitions)
            .map(|(_, entries)| entries);
        all.clone()
            .for_each(|entries| entries.prefetch_lasts(first));
        let chunks = all.map(|entries| (entries, entries.prefetch_chunk_pointer(first)));
        for (entries, index) in Vec::from_iter(chunks) {
            entries.prefetch_chunk(index);
        }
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
        if entries.len() > 0 {
            self.len += entries.len();
            self.partitions.insert(partition, entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colliding_keys_are_one_candidate_until_both_are_gone() {
        let partition = PartitionId(7);
        let tag = [1; 6];
        let mut index = TagIndex::default();
        index.insert(partition, 5, &[tag, [2; 6]]);
        index.insert(partition, 5, &[tag]);
        index.insert(partition, 9, &[tag]);
        assert_eq!(Vec::from_iter(index.candidates(partition, tag, 0)), [5, 9]);
        index.remove(partition, 5, &[tag, [2; 6]]);
        assert_eq!(Vec::from_iter(index.candidates(partition, tag, 0)), [5, 9]);
        assert_eq!(Vec::from_iter(index.candidates(partition, tag, 6)), [9]);
        index.remove(partition, 5, &[tag]);
        index.remove(partition, 9, &[tag]);
        assert_eq!(index, TagIndex::default());
    }
}
