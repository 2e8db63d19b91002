//! Scans over many records: `SCAN`, the keys of a slot, random keys and digests.
//!
//! Scans advance by partition and hash, never by memory address, so a table may grow, split or
//! shrink between steps. A record that exists throughout is visited exactly once.

use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::shard::{Cursor, Found, Shard};
use crate::storage::record::{Deadline, Record};
use crate::storage::table::TableStats;
use crate::value::{Stored, ValueType, with_type};
use std::hash::Hasher;
use wire::slot::Slot;

/// Records that [`Shard::random_key`] tries before it treats the database as empty. Expired ones
/// are removed along the way, so a second call tries others.
const RANDOM_ATTEMPTS_MAX: usize = 16_384;

/// Maximum draws to find an occupied slot in one table. All but the emptiest tables are at least
/// three eighths full.
pub(crate) const DRAWS_MAX: usize = 64;

/// Home buckets that a scan step visits per requested record. Bounds the work on a sparse table.
const RANGES_PER_COUNT: usize = 10;

impl Shard {
    /// Visits about `count` live records in hash order from `cursor`. A full scan visits each
    /// record that exists throughout exactly once. Returns the next cursor, or zero at the end. A
    /// value that is on disk appears empty.
    pub fn scan(
        &self,
        db: Db,
        cursor: Cursor,
        count: usize,
        now: u64,
        visit: &mut dyn FnMut(&Found<'_>),
    ) -> Cursor {
        self.scan_with_expired(db, cursor, count, &mut |record| {
            if !record.is_over(now) {
                visit(&Found::of_raw(record));
            }
        })
    }

    /// Like [`Shard::scan`], including expired records that have not been removed.
    pub(crate) fn scan_with_expired(
        &self,
        db: Db,
        cursor: Cursor,
        count: usize,
        visit: &mut dyn FnMut(Record<'_>),
    ) -> Cursor {
        let mut left = count.max(1);
        let mut ranges = left.saturating_mul(RANGES_PER_COUNT);
        self.scan_ranges(db, cursor, PARTITION_COUNT, &mut |record| {
            if let Some(record) = record {
                visit(record);
                left = left.saturating_sub(1);
            } else {
                ranges -= 1;
            }
            left > 0 && ranges > 0
        })
    }

    /// Counts the keys of one slot, for `CLUSTER COUNTKEYSINSLOT`. Reads every record of the slot's
    /// partition.
    pub fn count_in_slot(&self, slot: Slot, now: u64) -> usize {
        let mut count = 0;
        self.visit_slot(slot, now, &mut |_| {
            count += 1;
            true
        });
        count
    }

    /// Visits the keys of one slot in database 0 until `visit` returns false, for
    /// `CLUSTER GETKEYSINSLOT`.
    pub fn visit_slot(&self, slot: Slot, now: u64, visit: &mut dyn FnMut(&Found<'_>) -> bool) {
        let partition = PartitionId::of(slot).0;
        let mut continues = true;
        self.scan_ranges(
            Db(0),
            Cursor::at(partition, 0),
            partition + 1,
            &mut |record| {
                if let Some(found) = record.map(Found::of_raw)
                    && continues
                    && Slot::of(found.key) == slot
                    && !found.is_over(now)
                {
                    continues = visit(&found);
                }
                continues
            },
        );
    }

    /// A random key, chosen with the shard's seeded RNG, or `None` if the database is empty.
    pub fn random_key(&mut self, db: Db, now: u64) -> Option<Vec<u8>> {
        for _ in 0..RANDOM_ATTEMPTS_MAX {
            let len = self.len(db);
            if len == 0 {
                return None;
            }
            let nth = self.rng.below(len);
            let keyspace = &self.dbs[usize::from(db.0)];
            let partition = keyspace
                .partition_of_nth(nth)
                .expect("the index is below the key count");
            let table = keyspace
                .table(partition)
                .expect("a partition with keys has a table");
            // Redraw in the same table after an empty slot, which keeps the choice uniform.
            let rng = &mut self.rng;
            let Some(entry) = (0..DRAWS_MAX).find_map(|_| table.pick(rng.next())) else {
                continue;
            };
            let record = self.raw_record(entry.handle);
            if !record.is_over(now) {
                return Some(record.key().to_vec());
            }
            if self.keeps_expired {
                continue;
            }
            let (place, handle) = table
                .find(entry.hash, |handle| handle == entry.handle)
                .expect("just picked");
            self.expire_at(db, partition, place, handle);
        }
        None
    }

    /// A digest of a database's keys, values and expiry times, for comparing shards or replicas. It
    /// is the same in every process and version. Reads every record.
    pub fn digest(&self, db: Db, now: u64) -> u64 {
        let mut digest = 0;
        self.scan_ranges(db, Cursor::default(), PARTITION_COUNT, &mut |record| {
            if let Some(record) = record.filter(|record| !record.is_over(now)) {
                digest ^= self
                    .digest_of_raw(db, record, record.key(), now)
                    .unwrap_or(0);
            }
            true
        });
        digest
    }

    /// A digest of one value that ignores its key's name, or zero if the key does not exist.
    pub fn digest_of_value(&self, db: Db, key: &Key<'_>, now: u64) -> u64 {
        self.live_raw_record(db, key, now)
            .and_then(|record| self.digest_of_raw(db, record, b"", now))
            .unwrap_or(0)
    }

    /// `None` if the value is unreadable and its key will be evicted.
    pub(crate) fn digest_of_raw(
        &self,
        db: Db,
        record: Record<'_>,
        name: &[u8],
        now: u64,
    ) -> Option<u64> {
        Some(
            Stored {
                shard: self,
                record: Record::trusted(&self.resolve_or_omit(db, record)?),
                now,
            }
            .digest(name),
        )
    }

    /// Statistics of a database's tables.
    pub fn table_stats(&self, db: Db) -> TableStats {
        let mut sum = TableStats::default();
        for stats in self.dbs[usize::from(db.0)]
            .tables()
            .map(|table| table.stats())
        {
            sum.entries += stats.entries;
            sum.segments += stats.segments;
            sum.buckets += stats.buckets;
            sum.directory_bytes += stats.directory_bytes;
        }
        sum
    }

    /// Scans one home bucket at a time up to partition `end`. `visit` gets each record, then `None`
    /// at the end of a bucket's range, which is the only point where the scan can stop. Returns the
    /// next cursor, or zero at the end.
    fn scan_ranges(
        &self,
        db: Db,
        from: Cursor,
        end: u16,
        visit: &mut dyn FnMut(Option<Record<'_>>) -> bool,
    ) -> Cursor {
        let keyspace = &self.dbs[usize::from(db.0)];
        let (mut partition, mut hash) = from.parts();
        while partition < end {
            match keyspace.partition_from(partition) {
                Some(next) if next.0 < end => {
                    (partition, hash) = (next.0, if next.0 == partition { hash } else { 0 })
                }
                _ => break,
            }
            let table = keyspace
                .table(PartitionId(partition))
                .expect("a partition with keys has a table");
            let next = table.visit_range(hash, &mut |entry| {
                visit(Some(self.raw_record(entry.handle)));
            });
            match next {
                Some(next) => hash = next,
                None => (partition, hash) = (partition + 1, 0),
            }
            if !visit(None) {
                return if partition < end {
                    Cursor::at(partition, hash)
                } else {
                    Cursor::default()
                };
            }
        }
        Cursor::default()
    }
}

impl Cursor {
    fn at(partition: u16, hash: u32) -> Cursor {
        Cursor(u64::from(partition) << 32 | u64::from(hash))
    }

    /// Every value is a valid cursor. A partition past the last means the end.
    fn parts(self) -> (u16, u32) {
        (
            u16::try_from(self.0 >> 32).unwrap_or(u16::MAX),
            self.0 as u32,
        )
    }
}

impl Stored<'_> {
    /// The digest of `name`, the value and its expiry time.
    fn digest(self, name: &[u8]) -> u64 {
        with_type!(self.value_type(), T => T::digest(self, name)).finish(self.record.deadline())
    }
}

pub(crate) fn digest_of(found: &Found<'_>) -> u64 {
    RecordDigest::of(found.key, found.value).finish(found.deadline)
}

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
