//! What secondary indexes need from a shard: a feed of changed keys, read access to hashes, and
//! memory accounting.
//!
//! The feed is written below the command layer, where a key is touched or unlinked. It therefore
//! also covers expiry, eviction, replay, rollback and work done while the shard is on another core.
//! It may report a key that did not change.
//!
//! An index reads vectors where their hashes store them, by *address*. Code that moves or frees a
//! hash's elements must either report the key to the feed, or call
//! [`Indexing::invalidate_addresses`].

use crate::collection::View;
use crate::collection::elements::Elements;
use crate::key::{Db, PartitionId};
use crate::modified_keys::{Fate, ModifiedKeys, Touch};
use crate::shard::{Kind, Shard};
use crate::storage::heap::Handle;
use crate::storage::record::{Record, Shape};
use crate::value::Large;

/// A feed that outgrows this, as in one huge script, reports whole databases instead.
const FEED_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct Indexing {
    prefixes: Vec<(Db, Vec<u8>)>,
    feed: ModifiedKeys,
    /// Index memory by database.
    bytes: Vec<usize>,
    /// By database, the index memory that removing one document is expected to free.
    document_bytes: Vec<usize>,
    address_epoch: u32,
}

impl Indexing {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        !self.prefixes.is_empty()
    }

    fn covers(&self, db: Db, key: &[u8]) -> bool {
        self.prefixes
            .iter()
            .any(|(indexed, prefix)| *indexed == db && key.starts_with(prefix))
    }

    pub(crate) fn note_key(&mut self, db: Db, key: &[u8]) {
        if !self.covers(db, key) {
            return;
        }
        if self.feed.bytes() > FEED_BYTES_MAX {
            self.feed = ModifiedKeys::default();
            self.prefixes
                .chunk_by(|a, b| a.0 == b.0)
                .for_each(|prefixes| self.feed.note(prefixes[0].0, b"", None));
        }
        self.feed.note(db, key, Some(Fate::Written));
    }

    pub(crate) fn note_databases(&mut self, dbs: &[Db]) {
        for db in dbs
            .iter()
            .filter(|db| self.prefixes.iter().any(|(indexed, _)| indexed == *db))
        {
            self.feed.note(*db, b"", None);
        }
    }

    pub(crate) fn invalidate_addresses(&mut self) {
        self.address_epoch = self.address_epoch.wrapping_add(1);
    }

    pub(crate) fn bytes_of(&self, db: Db) -> usize {
        self.bytes.get(usize::from(db.0)).copied().unwrap_or(0)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.iter().sum()
    }
}

/// A live hash, read in place without its expired fields.
pub struct HashView<'a> {
    elements: Elements<'a>,
    /// The key's partition.
    pub partition: PartitionId,
    /// When the key or its last field expires.
    pub expires_at: Option<u64>,
}

impl HashView<'_> {
    /// A field's value and expiry time.
    pub fn field(&self, name: &[u8]) -> Option<(&[u8], Option<u64>)> {
        self.elements
            .field(name)
            .map(|field| (field.value, field.deadline.map(|deadline| deadline.0)))
    }

    /// Visits names and values until `visit` returns false.
    pub fn each(&self, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        let (mut cursor, mut continues) = (0, true);
        while continues {
            cursor = self.elements.scan(cursor, 64, &mut |name, value| {
                continues = continues && visit(name, value)
            });
            continues &= cursor != 0;
        }
    }
}

impl Shard {
    /// Sets the key prefixes that the feed reports, ordered by database. With none, it costs
    /// nothing.
    pub fn set_indexed_prefixes(&mut self, prefixes: Vec<(Db, Vec<u8>)>) {
        self.indexing.prefixes = prefixes;
        self.is_observed = self.touches_noted || self.indexing.is_on();
    }

    /// Whether the feed has entries.
    #[inline]
    pub fn has_indexed_changes(&self) -> bool {
        !self.indexing.feed.is_empty()
    }

    /// Visits and clears the feed. Call it between commands.
    pub fn drain_indexed_changes(&mut self, mut visit: impl FnMut(&Shard, Touch<'_>)) {
        self.indexing
            .feed
            .iter()
            .for_each(|change| visit(self, change));
        self.indexing.feed.clear();
    }

    /// Sets the memory of a database's indexes, which counts toward the memory limit and the
    /// database's quota.
    pub fn set_index_bytes(&mut self, db: Db, bytes: usize) {
        self.indexing.bytes.resize(self.dbs.len(), 0);
        let before = std::mem::replace(&mut self.indexing.bytes[usize::from(db.0)], bytes);
        self.heap.note_directory(before, bytes);
    }

    /// Sets the mean memory of one document in a database's indexes.
    #[doc(hidden)]
    pub fn set_document_index_bytes(&mut self, db: Db, bytes: usize) {
        self.indexing.document_bytes.resize(self.dbs.len(), 0);
        self.indexing.document_bytes[usize::from(db.0)] = bytes;
    }

    /// Deducts a victim's expected part of the index memory. The indexes free it only when they
    /// read the feed, and until then eviction would remove further keys for it. The next
    /// [`Shard::set_index_bytes`] corrects the estimate.
    #[cold]
    pub(crate) fn deduct_index_bytes(&mut self, db: Db, victim: Handle) {
        if !self.indexing.covers(db, self.raw_record(victim).key()) {
            return;
        }
        let expected_bytes = self
            .indexing
            .document_bytes
            .get(usize::from(db.0))
            .copied()
            .unwrap_or(0);
        self.set_index_bytes(
            db,
            self.indexing.bytes_of(db).saturating_sub(expected_bytes),
        );
    }

    /// Looks up a hash without counting an access.
    pub fn hash_view(&self, db: Db, key: &[u8], now: u64) -> Option<HashView<'_>> {
        let key = self.key(key);
        let record = Some(self.record(self.locate_readable(db, &key, now)?))
            .filter(|record| record.kind() == Kind::Hash)?;
        let elements = Elements::of(self.view_of(record, now), Kind::Hash);
        Some(HashView {
            elements,
            partition: key.partition(),
            expires_at: record.ends_at().map(|end| end.0),
        })
    }

    /// The address of a field's value. It is valid until the feed reports the key, or
    /// [`Shard::address_epoch`] changes. A packed or detached hash has no addresses, nor has one
    /// with field TTLs.
    #[doc(hidden)]
    pub fn field_address(&self, db: Db, key: &[u8], field: &[u8], now: u64) -> Option<u32> {
        match self.view_of(
            self.record(self.locate_readable(db, &self.key(key), now)?),
            now,
        ) {
            View::Large(Large::Hash(members), heap) if !members.is_detached() => {
                members.find(heap, field).map(Handle::bits)
            }
            _ => None,
        }
    }

    /// The value at an address, given the lengths of the field's name and value.
    #[doc(hidden)]
    #[inline]
    pub fn value_at(&self, address: u32, name_bytes: usize, value_bytes: usize) -> Option<&[u8]> {
        let end = Shape::new(name_bytes, value_bytes, None).bytes();
        self.heap
            .bytes_if_allocated(Handle::from_bits(address)?)?
            .get(end - value_bytes..end)
    }

    /// Changes when the values of unchanged hashes may have moved.
    #[doc(hidden)]
    pub fn address_epoch(&self) -> u32 {
        self.indexing.address_epoch
    }

    /// Visits one bucket of a partition's keys, expired ones included. Returns the next cursor, or
    /// `None` at the end.
    pub fn scan_partition(
        &self,
        db: Db,
        partition: PartitionId,
        cursor: u32,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Option<u32> {
        let table = self.dbs[usize::from(db.0)]
            .table(partition)
            .filter(|table| table.len() > 0)?;
        table.visit_range(cursor, &mut |entry| {
            visit(self.raw_record(entry.handle).key())
        })
    }

    /// Reports a record that is being unlinked.
    #[inline]
    pub(crate) fn unindex(&mut self, db: Db, handle: Handle) {
        if self.indexing.is_on() {
            self.indexing
                .note_key(db, Record::trusted(self.heap.bytes(handle)).key());
        }
    }
}
