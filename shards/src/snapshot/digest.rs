//! The logical digest of a shard, which `shard/digest.rs` computes.

use crate::key::Db;
use seahash::SeaHasher;
use std::hash::Hasher;

/// A finished digest. Those of several shards combine by wrapping addition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// As given to [`crate::Shard::begin_digest`].
    pub id: u64,
    /// Equal for equal data.
    pub sum: u64,
    /// The number of keys that it covers.
    pub keys: u64,
}

impl Digest {
    /// Adds one named value. Releases compare the result, so the formula never changes.
    pub(crate) fn add(&mut self, db: Db, name: &[u8], value: &[u8]) {
        let mut hasher = SeaHasher::new();
        hasher.write_u16(db.0);
        hasher.write_u64(name.len() as u64);
        hasher.write(name);
        hasher.write(value);
        self.sum = self.sum.wrapping_add(hasher.finish());
    }
}
