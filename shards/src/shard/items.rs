//! Stores [items](crate::storage::item), and finds them by their tags.

use super::{Deadline, Expiry, Shard};
use crate::key::{Db, Key, PartitionId};
use crate::storage::heap::Handle;
use crate::storage::item::{Prefix, TagHash};
use crate::storage::record::Tag;

/// A part of the items that have a tag.
#[derive(Debug, Default)]
pub struct TaggedKeys {
    /// Live keys.
    pub keys: Vec<Box<[u8]>>,
    /// The index entries that were read.
    pub visited: usize,
    /// Where the next part starts, if there is one.
    pub next: Option<u32>,
}

impl Shard {
    /// Stores a string, which is a plain one if the prefix is empty.
    pub(crate) fn put_item(
        &mut self,
        db: Db,
        key: &Key<'_>,
        (prefix, text): (Prefix<'_>, &[u8]),
        expiry: Expiry,
        now: u64,
    ) {
        if prefix.is_empty() {
            return self.put_string(db, key, text, expiry, now);
        }
        self.put_tagged(db, key, Tag::ITEM, &prefix.followed_by(text), expiry, now);
    }

    /// Replaces the prefix of a string, if the key exists.
    pub(crate) fn set_item_prefix(&mut self, db: Db, key: &Key<'_>, prefix: Prefix<'_>, now: u64) {
        if let Some(found) = self.peek_key(db, key, now) {
            let text = found.value.to_vec();
            self.put_item(db, key, (prefix, &text), Expiry::Keep, now);
        }
    }

    /// Call before an item or a stub is replaced or freed. `db` is `None` if its database was
    /// flushed, and with it the index.
    #[inline(never)]
    pub(super) fn remove_tags(&mut self, db: Option<Db>, handle: Handle) {
        let record = self.raw_record(handle);
        if let Some(db) = db.filter(|_| !record.tags().is_empty()) {
            let key = self.key(record.key());
            let place = (key.partition(), key.hash);
            self.dbs[usize::from(db.0)].remove_tags(&mut self.heap, place, handle);
        }
    }
}

#[doc(hidden)]
impl Shard {
    /// The argument of the `CACHE.ANNOTATE` that recreates an item from its string. `None` for any
    /// other key.
    #[inline]
    pub fn item_prefix(&self, db: Db, key: &Key<'_>, now: u64) -> Option<&[u8]> {
        let is_item = self.peek_metadata(db, key, now)?.is_item();
        let record = is_item.then(|| self.live_record(db, key, now))??;
        Some(record.encoded_prefix())
    }

    /// The argument of the `CACHE.ANNOTATE` that makes an item stale. `None` if its value is on
    /// disk.
    pub fn stale_prefix(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Vec<u8>> {
        let record = self.live_raw_record(db, key, now)?;
        let (mut prefix, _) = (record.tag() == Tag::ITEM).then(|| Prefix::split(record.value()))?;
        // Unlike the current time, this is in the past for every member's clock.
        prefix.fresh_until = Some(Deadline(0));
        Some(prefix.followed_by(b""))
    }

    /// The number of entries in a database's tag index: one for each tag of each item.
    pub fn tag_entries(&self, db: Db) -> usize {
        self.dbs[usize::from(db.0)].tags().len()
    }

    /// Whether any item of a partition has tags.
    pub fn has_tags_in(&self, db: Db, partition: PartitionId) -> bool {
        self.dbs[usize::from(db.0)].tags().has_partition(partition)
    }

    /// Reads up to `entries_max` index entries of a tag. `from` is zero or [`TaggedKeys::next`].
    pub fn tagged_keys(
        &self,
        (db, partition): (Db, PartitionId),
        (tag, from): (TagHash, u32),
        entries_max: usize,
        now: u64,
    ) -> TaggedKeys {
        let keyspace = &self.dbs[usize::from(db.0)];
        let mut candidates = keyspace.tags().candidates(partition, tag, from);
        let mut found = TaggedKeys::default();
        for hash in candidates.by_ref().take(entries_max) {
            found.visited += 1;
            let table = keyspace.table(partition).expect("it has items");
            // Accepting no record visits all that have this hash.
            table.find(hash, |handle| {
                let record = self.raw_record(handle);
                if record.tags().contains(&tag) && !record.is_over(now) {
                    found.keys.push(record.key().into());
                }
                false
            });
        }
        found.next = candidates.next();
        found
    }
}
