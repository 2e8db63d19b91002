//! Prefetches keys, and elements of large collections, for pipelined commands.
//!
//! Prefetching a key loads the collection's record but not its elements, so a pipeline on one key
//! would take cache misses serially. Elements are prefetched in two stages, like keys: the bucket
//! first, and the record a few requests later. Both are hints, and are harmless if the collection
//! changes or is deleted in between.

use super::Shard;
use crate::collection::LargeId;
use crate::key::{Db, PartitionId};
use wire::slot::Slot;

/// Identifies a large collection for prefetching. It remains safe to use after the collection
/// changes or is deleted.
#[derive(Clone, Copy, Debug)]
pub struct SoughtIn(LargeId);

impl Shard {
    /// First prefetch stage before a batch runs: prefetches the key's bucket. Takes the parts of a
    /// [`Key`], because batching callers often keep only those.
    #[inline]
    pub fn prefetch_bucket(&self, db: Db, slot: Slot, hash: u32) {
        if let Some(table) = self
            .dbs
            .get(usize::from(db.0))
            .and_then(|keyspace| keyspace.table(PartitionId::of(slot)))
        {
            table.prefetch(hash);
        }
    }

    /// Second stage, a few keys later: prefetches the records that match the key's hash.
    #[inline]
    pub fn prefetch_record(&self, db: Db, slot: Slot, hash: u32) {
        if let Some(table) = self
            .dbs
            .get(usize::from(db.0))
            .and_then(|keyspace| keyspace.table(PartitionId::of(slot)))
        {
            table.prefetch_records(hash, &self.heap);
        }
    }

    /// The hash that collections use to look up an element.
    #[inline]
    pub fn hash_element(&self, element: &[u8]) -> u32 {
        self.config.key_seed.hash(element)
    }

    /// The large collection under a key with this slot and hash. It reads the key's bucket and
    /// record, so prefetch those first.
    pub fn seek_collection(&self, db: Db, slot: Slot, hash: u32) -> Option<SoughtIn> {
        let table = self
            .dbs
            .get(usize::from(db.0))?
            .table(PartitionId::of(slot))?;
        // Matching the hash alone is enough: prefetching from another key's collection is harmless.
        let (_, handle) = table.find(hash, |handle| self.raw_record(handle).tag().is_large())?;
        Some(SoughtIn(LargeId::of(self.raw_record(handle))))
    }

    /// First stage: prefetches the bucket for an element hash, if the collection has a hash table.
    #[inline]
    pub fn prefetch_element_bucket(&self, SoughtIn(collection): SoughtIn, element: u32) {
        if let Some(members) = self.larges.members(collection) {
            members.prefetch(element);
        }
    }

    /// Second stage, a few requests later: prefetches the records that match the element hash.
    #[inline]
    pub fn prefetch_element_record(&self, SoughtIn(collection): SoughtIn, element: u32) {
        if let Some(members) = self.larges.members(collection) {
            members.prefetch_record(&self.heap, element);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::PackLimits;
    use crate::collection::list::End;
    use crate::key::{Key, KeySeed};
    use crate::shard::editors::Editor;
    use crate::shard::{Expiry, ShardConfig};
    use crate::storage::record::Kind;

    const DB: Db = Db(0);
    const SEED: u64 = 5;

    fn key(bytes: &[u8]) -> Key<'_> {
        Key::new(bytes, &KeySeed::new(SEED))
    }

    fn seek(shard: &Shard, name: &[u8]) -> Option<SoughtIn> {
        shard.seek_collection(DB, key(name).slot, key(name).hash)
    }

    fn push_many(shard: &mut Shard, name: &[u8]) {
        let mut list = shard
            .edit_list(DB, key(name), None, 0)
            .expect("the key does not exist yet");
        list.push(End::Tail, [&b"a"[..]; 20].into_iter());
        list.close();
    }

    #[test]
    fn only_large_collections_are_prefetched() {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(SEED),
            chance_seed: 5,
            db_count: 1,
        });
        shard.pack_limits = PackLimits {
            set: (2, 64),
            list: 2,
            ..PackLimits::default()
        };
        for (name, members) in [(&b"small"[..], 2), (b"large", 20)] {
            let mut set = Editor::open(&mut shard, DB, key(name), Kind::Set, 0)
                .expect("the key does not exist yet");
            (0..members).for_each(|member| assert!(set.add(&[b'a' + member])));
            set.close();
        }
        push_many(&mut shard, b"list");
        shard.put(DB, &key(b"string"), Kind::String, b"a", Expiry::Never, 0);
        for name in [&b"none"[..], b"small", b"string"] {
            assert!(
                seek(&shard, name).is_none(),
                "{}",
                String::from_utf8_lossy(name)
            );
        }
        let element = shard.hash_element(b"a");
        let prefetch = |shard: &Shard, collection| {
            shard.prefetch_element_bucket(collection, element);
            shard.prefetch_element_record(collection, element);
        };
        prefetch(&shard, seek(&shard, b"list").expect("a large list"));
        let collection = seek(&shard, b"large").expect("a large set");
        prefetch(&shard, collection);

        // The collection is deleted before the prefetch, and later its ID is reused.
        assert!(shard.delete(DB, &key(b"large"), 0));
        prefetch(&shard, collection);
        push_many(&mut shard, b"other");
        prefetch(&shard, collection);
    }
}
