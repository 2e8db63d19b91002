//! Copies a big collection structurally, without hashing or comparing its elements.
//!
//! The pages of a set, a hash or a sorted set are shared until they are written to, so only its
//! indexes are copied at once.

use super::{Expiry, Shard};
use crate::collection::{Large, LargeId};
use crate::key::{Db, Key};
use crate::storage::heap::Heap;
use crate::storage::record::{Record, Tag};

/// The copy of a large value, and what its record needs.
pub(super) struct Duplicate {
    large: Large,
    tag: Tag,
    access: u32,
    expiry: Expiry,
    value: Vec<u8>,
}

impl Duplicate {
    /// The size of what it does not share with the source.
    pub(super) fn copied_bytes(&self) -> usize {
        self.large.directory_bytes()
    }
}

impl Shard {
    /// Copies a key's value for this shard, or for the one with the heap `other`. The copy must
    /// then be stored.
    pub(super) fn duplicate(
        &mut self,
        db: Db,
        key: &Key<'_>,
        other: Option<&mut Heap>,
        now: u64,
    ) -> Option<Duplicate> {
        let record: Record<'_> = self
            .live_raw_record(db, key, now)
            .filter(|record| record.tag().is_large())?;
        let id = LargeId::of(record);
        let tag = record.tag();
        let access = record.access();
        let value = record.value().to_vec();
        let expiry = record.deadline().map_or(Expiry::Never, Expiry::At);
        let large = self
            .larges
            .get_mut(id)
            .duplicate(other.unwrap_or(&mut self.heap), &self.pack_limits)?;
        Some(Duplicate {
            large,
            tag,
            access,
            expiry,
            value,
        })
    }

    /// Stores a copy, with the source's expiry time unless another is given.
    pub(super) fn put_duplicate(
        &mut self,
        db: Db,
        key: &Key<'_>,
        mut copy: Duplicate,
        expiry: Option<Expiry>,
        now: u64,
    ) {
        *copy
            .value
            .last_chunk_mut()
            .expect("the value ends with the ID") = self.larges.insert(copy.large).bytes();
        self.put_tagged(
            db,
            key,
            copy.tag,
            &copy.value,
            expiry.unwrap_or(copy.expiry),
            now,
        );
        self.set_access(db, key, copy.access);
    }

    /// Copies a big collection with its TTL, replacing any existing value. Returns `false` without
    /// changes for any other source.
    pub(crate) fn copy_large(
        &mut self,
        source: (Db, &Key<'_>),
        target: (Db, &Key<'_>),
        now: u64,
    ) -> bool {
        self.duplicate(source.0, source.1, None, now)
            .map(|copy| self.put_duplicate(target.0, target.1, copy, None, now))
            .is_some()
    }
}
