//! The logical digest that `verify` compares. It is a sum over records, so it depends neither on the number of cores nor on how
//! values are encoded. The shard must not be written while it is computed.

use seahash::SeaHasher;
use shards::key::PARTITION_COUNT;
use shards::shard::Cursor;
use shards::system::SYSTEM_DB;
use shards::{Db, LIBRARIES, PartitionId, Shard};
use std::hash::Hasher;

/// Keys and fields that expire within this time are left out, because nodes free them at different moments.
const EXPIRY_MARGIN_MS: u64 = 60_000;
const KEYS_PER_STEP: usize = 2048;

/// One shard's digest in progress.
pub(super) struct Digest {
    pub(super) sum: u64,
    pub(super) keys: u64,
    cutoff_ms: u64,
    db: Db,
    cursor: Cursor,
}

impl Digest {
    pub(super) fn new(leader_time_ms: u64) -> Digest {
        Digest { sum: 0, keys: 0, cutoff_ms: leader_time_ms.saturating_add(EXPIRY_MARGIN_MS), db: Db(0), cursor: Cursor::default() }
    }

    /// Adds the next keys. Returns true, once, when the digest is complete.
    pub(super) fn step(&mut self, shard: &Shard) -> bool {
        while self.db.0 < shard.db_count() {
            let (db, now) = (self.db, self.cutoff_ms);
            self.cursor = shard.scan(db, self.cursor, KEYS_PER_STEP, now, &mut |record| {
                let value = shard.digest_of_value(db, &shard.key(record.key), now).wrapping_add(record.kind as u64);
                self.add(db, record.key, &value.to_le_bytes());
                self.keys += 1;
            });
            if self.cursor != Cursor::default() {
                return false;
            }
            self.db.0 += 1;
        }
        shard.libraries().iter().for_each(|(name, code)| self.add(LIBRARIES, name, code));
        shard.system_records().iter().for_each(|(name, value)| self.add(SYSTEM_DB, name, value));
        self.sum = (0..PARTITION_COUNT).map(|partition| shard.stores_digest(PartitionId(partition))).fold(self.sum, u64::wrapping_add);
        self.sum = self.sum.wrapping_add(shard.partitions().digest());
        true
    }

    fn add(&mut self, db: Db, name: &[u8], value: &[u8]) {
        let mut hasher = SeaHasher::new();
        hasher.write_u16(db.0);
        hasher.write_u64(name.len() as u64);
        hasher.write(name);
        hasher.write(value);
        self.sum = self.sum.wrapping_add(hasher.finish());
    }
}
