//! What the engine's search indexes use of a shard; see [`crate::indexing`].

use super::{Kind, Shard};
use crate::collection::View;
use crate::collection::elements::Elements;
use crate::indexing::HashView;
use crate::key::Db;
use crate::modified_keys::Touch;
use crate::storage::heap::Handle;
use crate::storage::record::{Record, Shape};
use crate::value::Large;
use std::cell::OnceCell;

impl Shard {
    /// Sets the key prefixes that the feed reports, ordered by database. With none, it costs
    /// nothing.
    pub fn set_indexed_prefixes(&mut self, prefixes: Vec<(Db, Vec<u8>)>) {
        self.indexing.set_prefixes(prefixes);
        self.update_is_observed();
    }

    /// Sets the prefixes of the hashes that [`Shard::field_address`] is used for. Those stay plain.
    pub fn set_addressed_prefixes(&mut self, prefixes: Vec<(Db, Vec<u8>)>) {
        self.indexing.set_addressed_prefixes(prefixes);
    }

    /// Whether the feed has entries.
    #[inline]
    pub fn has_indexed_changes(&self) -> bool {
        !self.indexing.feed().is_empty()
    }

    /// Visits and clears the feed. Call it between commands.
    pub fn drain_indexed_changes(&mut self, mut visit: impl FnMut(&Shard, Touch<'_>)) {
        self.indexing
            .feed()
            .iter()
            .for_each(|change| visit(self, change));
        self.indexing.clear_feed();
    }

    /// Sets the memory of a database's indexes, which counts toward the memory limit and the
    /// database's quota.
    pub fn set_index_bytes(&mut self, db: Db, bytes: usize) {
        self.indexing.set_bytes(&mut self.heap, db, bytes);
    }

    /// Sets the mean memory of one document in a database's indexes.
    pub fn set_document_index_bytes(&mut self, db: Db, bytes: usize) {
        self.indexing.set_document_bytes(db, bytes);
    }

    /// Looks up a hash without counting an access.
    pub fn hash_view(&self, db: Db, key: &[u8], now: u64) -> Option<HashView<'_>> {
        let key = self.key(key);
        let record = Some(self.record(self.locate_readable(db, &key, now)?))
            .filter(|record| record.is(Kind::Hash))?;
        let elements = Elements::of(self.view_of(record, now), Kind::Hash);
        Some(HashView {
            text: OnceCell::new(),
            elements,
            partition: key.partition(),
            expires_at: record.ends_at().map(|end| end.0),
        })
    }

    /// The address of a field's value. It is valid until the feed reports the key, or
    /// [`Shard::address_epoch`] changes. A packed or detached hash has no addresses, nor has one
    /// with field TTLs.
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
    #[inline]
    pub fn value_at(&self, address: u32, name_bytes: usize, value_bytes: usize) -> Option<&[u8]> {
        let end = Shape::new(name_bytes, value_bytes, None).bytes();
        self.heap
            .bytes_if_allocated(Handle::from_bits(address)?)?
            .get(end - value_bytes..end)
    }

    /// Changes when the values of unchanged hashes may have moved.
    pub fn address_epoch(&self) -> u32 {
        self.indexing.address_epoch()
    }

    /// Reports a record that is being unlinked.
    #[inline]
    pub(super) fn unindex(&mut self, db: Db, handle: Handle) {
        if self.indexing.is_on() {
            self.indexing
                .note_key(db, Record::trusted(self.heap.bytes(handle)).key());
        }
    }
}
