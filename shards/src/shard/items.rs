//! Stores [items](crate::storage::item), and finds them by their tags.

use super::{Cursor, Expiry, KeyView, Kind, Shard};
use crate::key::{Db, Key, PartitionId};
use crate::memcached::VALUE_BYTES_DEFAULT;
use crate::storage::heap::Handle;
use crate::storage::item::{Prefix, STALE, TagHash};
use crate::storage::record::Tag;
use std::collections::VecDeque;

/// Tokens count milliseconds from November 2023, which keeps them below 2^63 until 2093.
const TOKEN_EPOCH_MS: u64 = 1_700_000_000_000;
/// The bits of a token for the writes within one millisecond. More only make it run ahead.
const TOKEN_COUNT_BITS: u32 = 14;
/// The parts of the tag index that are prefetched together.
const PREFETCH_PARTITIONS: u16 = 16;
/// How many [arrivals](Shard::tagged_arrival) are remembered.
const ARRIVALS_MAX: usize = 16_384;
const BUFFER_BYTES_RETAINED: usize = 16 * 1024;

/// What a shard keeps for writing items.
pub(super) struct ItemWriter {
    token_count: u64,
    value_bytes_max: usize,
    /// Whether memcached clients may displace the strings of Redis clients.
    is_disposable: bool,
    /// Joins a prefix and its string.
    buffer: Vec<u8>,
    /// The latest of `arrival_count`, oldest first.
    arrivals: VecDeque<ItemPlace>,
    arrival_count: u64,
}

impl Default for ItemWriter {
    fn default() -> ItemWriter {
        ItemWriter {
            token_count: 0,
            value_bytes_max: VALUE_BYTES_DEFAULT,
            is_disposable: false,
            buffer: Vec::new(),
            arrivals: VecDeque::new(),
            arrival_count: 0,
        }
    }
}

/// Where a key is, or was. Other keys may have the same place.
#[derive(Clone, Copy, Debug)]
pub struct ItemPlace {
    /// The key's database.
    pub db: Db,
    /// The key's partition.
    pub partition: PartitionId,
    hash: u32,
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
        match self.first_match(db, key) {
            None => self.put_new_item(db, key, &value, expiry, now),
            Some(handle)
                if prefix.tags.is_empty()
                    && self.overwrite_short(db, key, (Tag::ITEM, handle), &value, expiry, now) => {}
            Some(_) => self.put_tagged(db, key, Tag::ITEM, &value, expiry, now),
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

    /// Call when an item with tags is renamed or copied to `key`.
    #[cold]
    pub(super) fn note_tagged_arrival(&mut self, db: Db, key: &Key<'_>) {
        if self.items.arrivals.len() == ARRIVALS_MAX {
            self.items.arrivals.pop_front();
        }
        self.items.arrivals.push_back(ItemPlace {
            db,
            partition: key.partition(),
            hash: key.hash,
        });
        self.items.arrival_count += 1;
    }

    /// Call before an item or a stub is replaced or freed. `db` is `None` if its database was
    /// flushed, and with it the index.
    #[inline(never)]
    pub(super) fn remove_tags(&mut self, db: Option<Db>, handle: Handle) {
        // A record's tags may be in another cache line than its header.
        let uses_tags = |db: &Db| self.dbs[usize::from(db.0)].tags().len() > 0;
        let record = self.raw_record(handle);
        if let Some(db) = db.filter(uses_tags)
            && !record.tags().is_empty()
        {
            let key = self.key(record.key());
            let place = (key.partition(), key.hash);
            self.dbs[usize::from(db.0)].remove_tags(&mut self.heap, place, handle);
        }
    }
}

impl Shard {
    /// The longest value that a memcached client may store.
    pub fn item_bytes_max(&self) -> usize {
        self.items.value_bytes_max
    }

    /// Applies `memcached-max-value-size`.
    pub fn set_item_bytes_max(&mut self, bytes: usize) {
        self.items.value_bytes_max = bytes;
    }

    /// Sets whether a refused memcached `set` also removes the string of a Redis client.
    pub fn set_disposable(&mut self, is_disposable: bool) {
        self.items.is_disposable = is_disposable;
    }

    /// Whether the key holds a value that a refused memcached `set` must leave alone.
    pub(crate) fn outlasts_refused_set(&self, db: Db, key: &Key<'_>, now: u64) -> bool {
        self.locate_live(db, key, now).is_some_and(|(_, handle)| {
            let record = self.raw_record(handle);
            match self.items.is_disposable {
                true => !KeyView::of_raw(record).is(Kind::String),
                false => !record.is_from_memcached(),
            }
        })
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
        let (_, handle) = self.locate_live(db, key, now)?;
        let record = (!self.raw_record(handle).is_on_disk()).then(|| self.record(handle))?;
        let (mut prefix, _) = (record.tag() == Tag::ITEM).then(|| Prefix::split(record.value()))?;
        prefix.fresh_until = Some(STALE);
        // The fill of a memcached client is overtaken too.
        prefix.token = None;
        prefix.is_claimed = false;
        prefix.is_adopted = false;
        Some(prefix.followed_by(b""))
    }

    /// Scans about `count` keys. Returns those that memcached clients have stored, and the next
    /// cursor.
    pub fn memcached_keys(&self, db: Db, from: Cursor, count: usize) -> (Vec<Box<[u8]>>, Cursor) {
        let mut keys = Vec::new();
        let next = self.scan_with_expired(db, from, count, &mut |record| {
            if record.is_from_memcached() {
                keys.push(record.key().into());
            }
        });
        (keys, next)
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
        if from == 0 && partition.0.is_multiple_of(PREFETCH_PARTITIONS) {
            let end = PartitionId(partition.0 + PREFETCH_PARTITIONS);
            keyspace.tags().prefetch(partition..end, tag);
        }
        let mut candidates = keyspace.tags().candidates(partition, tag, from);
        let mut found = TaggedKeys::default();
        for hash in candidates.by_ref().take(entries_max) {
            found.visited += 1;
            let place = ItemPlace {
                db,
                partition,
                hash,
            };
            found
                .keys
                .append(&mut self.tagged_keys_at(place, &[tag], now));
        }
        found.next = candidates.next();
        found
    }

    /// The live keys at a place that have any of the sorted `tags`.
    pub fn tagged_keys_at(&self, place: ItemPlace, tags: &[TagHash], now: u64) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        let Some(table) = self.dbs[usize::from(place.db.0)].table(place.partition) else {
            return keys;
        };
        // Accepting no record visits all that have this hash.
        table.find(place.hash, |handle| {
            let record = self.raw_record(handle);
            let has_tag = record
                .tags()
                .iter()
                .any(|tag| tags.binary_search(tag).is_ok());
            if has_tag && !record.is_over(now) {
                keys.push(record.key().into());
            }
            false
        });
        keys
    }

    /// The number of items with tags that have arrived from another key or shard.
    pub fn tagged_arrivals(&self) -> u64 {
        self.items.arrival_count
    }

    /// Where the arrival with this number, from zero, was stored. An invalidation that has passed
    /// that place must return to it. `None` if that was too long ago.
    pub fn tagged_arrival(&self, number: u64) -> Option<ItemPlace> {
        let forgotten = self.items.arrival_count - self.items.arrivals.len() as u64;
        let index = number.checked_sub(forgotten)?;
        Some(self.items.arrivals[index as usize])
    }
}
