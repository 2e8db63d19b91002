//! Stores [items](crate::storage::item), and finds them by their tags.

use super::{Expiry, Shard};
use crate::key::{Db, Key, PartitionId};
use crate::memcached::VALUE_BYTES_DEFAULT;
use crate::storage::heap::Handle;
use crate::storage::item::{Prefix, STALE, TagHash};
use crate::storage::record::Tag;

/// Tokens count milliseconds from November 2023, which keeps them below 2^63 until 2093.
const TOKEN_EPOCH_MS: u64 = 1_700_000_000_000;
/// The bits of a token for the writes within one millisecond. More only make it run ahead.
const TOKEN_COUNT_BITS: u32 = 14;
/// How far ahead of its lookup a part of the tag index is prefetched.
const PREFETCH_PARTITIONS: u16 = 4;
const BUFFER_BYTES_RETAINED: usize = 16 * 1024;

/// What a shard keeps for writing items.
pub(super) struct ItemWriter {
    token_count: u64,
    value_bytes_max: usize,
    /// Joins a prefix and its string.
    buffer: Vec<u8>,
}

impl Default for ItemWriter {
    fn default() -> ItemWriter {
        ItemWriter {
            token_count: 0,
            value_bytes_max: VALUE_BYTES_DEFAULT,
            buffer: Vec::new(),
        }
    }
}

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
    #[inline]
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
        let mut value = std::mem::take(&mut self.items.buffer);
        prefix.encode(&mut value);
        value.extend_from_slice(text);
        let is_overwritten = prefix.tags.is_empty()
            && self.first_match(db, key).is_some_and(|handle| {
                self.overwrite_short(db, key, (Tag::ITEM, handle), &value, expiry, now)
            });
        if !is_overwritten {
            self.put_tagged(db, key, Tag::ITEM, &value, expiry, now);
        }
        if value.capacity() <= BUFFER_BYTES_RETAINED {
            value.clear();
            self.items.buffer = value;
        }
    }

    /// A CAS token that the key has never had. Tokens increase, follow the clock across restarts
    /// and failovers, and end in the key's partition, so that no other shard makes the same one.
    #[inline]
    pub(crate) fn new_token(&mut self, key: &Key<'_>, now: u64) -> u64 {
        let first_of_now = now.saturating_sub(TOKEN_EPOCH_MS) << TOKEN_COUNT_BITS;
        if self.items.token_count < first_of_now {
            // A new primary whose clock is behind then hardly repeats a token of the old one.
            let offset = self.rng.below(1 << (TOKEN_COUNT_BITS - 1));
            self.items.token_count = first_of_now + offset as u64;
        }
        self.items.token_count += 1;
        self.items.token_count << u8::BITS | u64::from(key.partition().0)
    }

    /// Stores a string. It keeps the prefix of the item that it replaces, apart from the token.
    pub(crate) fn replace_text(
        &mut self,
        db: Db,
        key: &Key<'_>,
        text: &[u8],
        expiry: Expiry,
        now: u64,
    ) {
        let Some(mut prefix) = self.item_prefix(db, key, now).map(<[u8]>::to_vec) else {
            return self.put_string(db, key, text, expiry, now);
        };
        Prefix::void_token(&mut prefix);
        self.put_item(db, key, (Prefix::split(&prefix).0, text), expiry, now);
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
    /// The longest value that a memcached client may store.
    pub fn item_bytes_max(&self) -> usize {
        self.items.value_bytes_max
    }

    /// Applies `memcached-max-value-size`.
    pub fn set_item_bytes_max(&mut self, bytes: usize) {
        self.items.value_bytes_max = bytes;
    }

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
        prefix.fresh_until = Some(STALE);
        // The fill of a memcached client is overtaken too.
        prefix.token = None;
        prefix.is_claimed = false;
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
        // An invalidation asks each partition in turn.
        let ahead = PartitionId(partition.0 + PREFETCH_PARTITIONS);
        keyspace.tags().prefetch(ahead, tag);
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
