//! Digests of records. They are stored in snapshots and compared between releases, so their
//! formulas never change.

use super::{Stored, ValueType, with_type};
use crate::storage::record::{Deadline, Record};
use std::hash::Hasher;

/// An incremental digest of one record.
pub(crate) struct RecordDigest(seahash::SeaHasher);

impl RecordDigest {
    #[inline]
    pub(crate) fn new(key: &[u8], value_bytes: usize) -> RecordDigest {
        // The seeds are part of the format: digests of different versions must agree.
        let mut hasher =
            seahash::SeaHasher::with_seeds(0x636f_7265, 0x7768_6565, 0x6c64_6967, 0x6573_7401);
        hasher.write_u64(key.len() as u64);
        hasher.write(key);
        hasher.write_u64(value_bytes as u64);
        RecordDigest(hasher)
    }

    #[inline]
    pub(crate) fn of(key: &[u8], value: &[u8]) -> RecordDigest {
        let mut digest = RecordDigest::new(key, value.len());
        digest.value(value);
        digest
    }

    /// The finished digest of a record that holds its value.
    pub(crate) fn of_record(record: Record<'_>) -> u64 {
        RecordDigest::of(record.key(), record.value()).finish(record.deadline())
    }

    /// The digest of a collection of `len` elements whose order does not matter. `elements` is the
    /// XOR of their digests.
    pub(crate) fn of_unordered(key: &[u8], len: usize, elements: u64) -> RecordDigest {
        let mut digest = RecordDigest::new(key, len);
        digest.value(&elements.to_le_bytes());
        digest
    }

    /// The finished digest of one element of a collection: its name, then any value or score.
    pub(crate) fn of_element(parts: &[&[u8]], deadline: Option<Deadline>) -> u64 {
        let mut digest = RecordDigest::new(parts[0], parts.len());
        parts[1..].iter().for_each(|part| digest.value(part));
        digest.finish(deadline)
    }

    #[inline]
    pub(crate) fn value(&mut self, piece: &[u8]) {
        self.0.write(piece);
    }

    #[inline]
    pub(crate) fn finish(&mut self, deadline: Option<Deadline>) -> u64 {
        self.0.write_u64(deadline.map_or(0, |Deadline(at)| at));
        self.0.finish()
    }
}

impl Stored<'_> {
    /// The digest of `name`, the value and its expiry time.
    pub(crate) fn digest(self, name: &[u8]) -> u64 {
        with_type!(self.value_type(), T => T::digest(self, name)).finish(self.record.deadline())
    }
}
