//! The most common work of a cache, without the general machinery: reading and overwriting a
//! [`ShortString`], and prefetching for it.
//!
//! Each shortcut either does exactly what the general operation would, or does nothing and returns
//! `false`.

use super::{Deadline, Expiry, Shard};
use crate::key::{Db, Key, PartitionId};
use crate::storage::bytes;
use crate::storage::heap::Handle;
use crate::storage::item::Prefix;
use crate::storage::record::{self, DEADLINE_BYTES, ShortString, Tag, short_deadline};
use crate::storage::table::Home;
use wire::Reply;
use wire::slot::Slot;

/// Keys whose buckets are prefetched before the first of their records. About as many cache misses
/// as a CPU can overlap.
const PREFETCH_GROUP: usize = 16;

/// Where to look for a key.
#[derive(Clone, Copy, Debug)]
pub struct HashedKey {
    /// The table hash of the key.
    pub hash: u32,
    /// The cluster slot of the key.
    pub slot: Slot,
    /// The database of the key.
    pub db: Db,
}

/// The result of [`Shard::read_short_item`].
pub(crate) enum ShortItem<'a> {
    Found {
        flags: u8,
        value: &'a [u8],
    },
    Absent,
    /// Nothing was done.
    Other,
}

impl Shard {
    /// Prefetches the buckets and records of keys that are about to be used.
    pub fn prefetch_keys(&self, keys: &[HashedKey]) {
        let home = |key: &HashedKey| {
            self.dbs
                .get(usize::from(key.db.0))?
                .table(PartitionId::of(key.slot))?
                .prefetch_home(key.hash)
        };
        let prefetch_record = |home: Home<'_>, key: &HashedKey| {
            home.prefetch_record(key.hash, &self.heap, || {
                if self.access.bytes() > 0 {
                    self.access
                        .prefetch_history(key.db, PartitionId::of(key.slot), key.hash);
                }
            });
        };
        let mut homes = [None; PREFETCH_GROUP];
        let (first, later) = keys.split_at(keys.len().min(PREFETCH_GROUP));
        homes
            .iter_mut()
            .zip(first)
            .for_each(|(slot, key)| *slot = home(key));
        // A key's record is prefetched one group after its bucket, which has arrived by then.
        for (index, (key, later_key)) in keys.iter().zip(later).enumerate() {
            let slot = &mut homes[index % PREFETCH_GROUP];
            if let Some(home) = *slot {
                prefetch_record(home, key);
            }
            *slot = home(later_key);
        }
        for (index, key) in (later.len()..).zip(&keys[later.len()..]) {
            if let Some(home) = homes[index % PREFETCH_GROUP] {
                prefetch_record(home, key);
            }
        }
    }

    /// Replies like `GET` if the key holds a short string or is plainly absent. Returns whether it
    /// did.
    #[inline(always)]
    pub(crate) fn reply_short(
        &mut self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        reply: &mut Reply<'_>,
    ) -> bool {
        let Some(handle) = self.first_match(db, key) else {
            if self.reads_through() {
                return false;
            }
            self.note_miss(db, key);
            reply.null();
            return true;
        };
        let found = self.read_short(
            db,
            handle,
            key,
            now,
            |_| Tag::STRING,
            |_, value| Some(value),
        );
        let Some(value) = found else {
            return false;
        };
        reply.short_bulk(value);
        true
    }

    /// Reads a key like [`Shard::read_key`], if it holds a short item in the [usual
    /// form](Prefix::split_usual) or is plainly absent.
    #[inline(always)]
    pub(crate) fn read_short_item(&mut self, db: Db, key: &Key<'_>, now: u64) -> ShortItem<'_> {
        let Some(handle) = self.first_match(db, key) else {
            if self.reads_through() {
                return ShortItem::Other;
            }
            self.note_miss(db, key);
            return ShortItem::Absent;
        };
        let found = self.read_short(
            db,
            handle,
            key,
            now,
            |_| Tag::ITEM,
            |_, value| Prefix::split_usual(value),
        );
        found.map_or(ShortItem::Other, |(flags, value)| ShortItem::Found {
            flags,
            value,
        })
    }

    /// Reads a key like [`Shard::read_key`], if it holds a short string that is not stale.
    #[inline(always)]
    pub(crate) fn read_short_fresh(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<&[u8]> {
        let handle = self.first_match(db, key)?;
        self.read_short(
            db,
            handle,
            key,
            now,
            Tag::of_string_in,
            |tag, value| match tag {
                Tag::STRING => Some(value),
                _ => Prefix::fresh_text(value, now),
            },
        )
    }

    /// The first record with the key's hash.
    #[inline(always)]
    pub(super) fn first_match(&self, db: Db, key: &Key<'_>) -> Option<Handle> {
        let table = self.dbs[usize::from(db.0)].table(key.partition())?;
        table.first_match(key.hash)
    }

    /// Counts a hit and a use, if the record is a live [`ShortString`] with the tag that `tag_in`
    /// wants of its slot, and `decode` accepts its value.
    #[inline(always)]
    fn read_short<'s, T>(
        &'s mut self,
        db: Db,
        handle: Handle,
        key: &Key<'_>,
        now: u64,
        tag_in: impl FnOnce(&[u8]) -> Tag,
        decode: impl FnOnce(Tag, &'s [u8]) -> Option<T>,
    ) -> Option<T> {
        let is_use = self.read_is_use(db);
        let slot = self.heap.slot_mut(handle)?;
        let tag = tag_in(slot);
        let string = ShortString::live(slot, tag, key.bytes, now)?;
        let len = string.value_len();
        let ShortString { head, rest, .. } = string;
        let decoded = decode(tag, <[u8]>::get(rest, ..len)?)?;
        self.counts.hits += 1;
        if is_use {
            let access = record::access_of(head);
            let used = self.access.used(access, now, &mut self.rng);
            if used != access {
                record::set_access(head, used);
            }
        }
        Some(decoded)
    }

    /// Does a [`Shard::put`] that replaces a short string with one of the same length, and needs no
    /// new timer. Returns whether it did. `handle` is the first record with the key's hash. An
    /// item must have no tags.
    #[inline(always)]
    pub(super) fn overwrite_short(
        &mut self,
        db: Db,
        key: &Key<'_>,
        (tag, handle): (Tag, Handle),
        value: &[u8],
        expiry: Expiry,
        now: u64,
    ) -> bool {
        if self.is_observed || self.access.no_touch() || key.partition().0 >= self.scanned_from {
            return false;
        }
        let keyspace = &mut self.dbs[usize::from(db.0)];
        let Some(string) = self
            .heap
            .slot_mut(handle)
            .and_then(|slot| ShortString::live(slot, tag, key.bytes, now))
        else {
            return false;
        };
        let is_armed = string.is_armed();
        if string.value_len() != value.len() {
            return false;
        }
        // With the same presence byte, the old item has no tags to remove either.
        if tag == Tag::ITEM && string.rest.first() != value.first() {
            return false;
        }
        match (string.deadline, expiry) {
            (None, Expiry::Never | Expiry::Keep) | (Some(_), Expiry::Keep) => {}
            (Some(bytes), Expiry::At(new))
                if is_armed && (short_deadline(bytes)..=Deadline::MAX).contains(&new) =>
            {
                keyspace.note_deadline(Some(short_deadline(bytes)), Some(new));
                bytes.copy_from_slice(&new.0.to_le_bytes()[..DEADLINE_BYTES]);
            }
            _ => return false,
        }
        self.changes += 1;
        let access = self
            .access
            .used(record::access_of(string.head), now, &mut self.rng);
        record::set_access(string.head, access);
        bytes::copy(string.rest, value);
        true
    }
}
