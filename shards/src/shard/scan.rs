//! Scans over many records: `SCAN`, the keys of a slot, random keys and digests.
//!
//! Scans advance by partition and hash, never by memory address, so a table may grow, split or
//! shrink between steps. A record that exists throughout is visited exactly once.

use super::{KeyView, Shard};
use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::storage::record::Record;
use crate::storage::table::{DRAWS_MAX, TableStats};
use wire::slot::Slot;

/// Records that [`Shard::random_key`] tries before it treats the database as empty. Expired ones
/// are removed along the way, so a second call tries others.
const RANDOM_ATTEMPTS_MAX: usize = 16_384;

/// Home buckets that a scan step visits per requested record. Bounds the work on a sparse table.
const RANGES_PER_COUNT: usize = 10;

/// A `SCAN` cursor. It follows hash order, so it survives table resizing. Zero is both the start
/// and the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor(pub u64);

impl Shard {
    /// Visits about `count` live records in hash order from `cursor`. A full scan visits each
    /// record that exists throughout exactly once. Returns the next cursor, or zero at the end. A
    /// value that is on disk appears empty.
    pub fn scan_keys(
        &self,
        db: Db,
        cursor: Cursor,
        count: usize,
        now: u64,
        visit: &mut dyn FnMut(&KeyView<'_>),
    ) -> Cursor {
        self.scan_with_expired(db, cursor, count, &mut |record| {
            if !record.is_over(now) {
                visit(&KeyView::of_raw(record));
            }
        })
    }

    /// Like [`Shard::scan_keys`], including expired records that have not been removed.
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
        self.scan_slot(slot, now, &mut |_| {
            count += 1;
            true
        });
        count
    }

    /// Counts the keys of each of a partition's slots in database 0. Reads every record of it.
    pub fn count_slots_of(&self, partition: PartitionId, now: u64) -> Vec<u64> {
        let slot_count = wire::slot::SLOT_COUNT / PARTITION_COUNT;
        let mut counts = vec![0; slot_count.into()];
        let start = Cursor::at(partition.0, 0);
        self.scan_ranges(Db(0), start, partition.0 + 1, &mut |record| {
            if let Some(record) = record.filter(|record| !record.is_over(now)) {
                counts[usize::from(Slot::of(record.key()).0 % slot_count)] += 1;
            }
            true
        });
        counts
    }

    /// Visits the keys of one slot in database 0 until `visit` returns false, for
    /// `CLUSTER GETKEYSINSLOT`.
    pub fn scan_slot(&self, slot: Slot, now: u64, visit: &mut dyn FnMut(&KeyView<'_>) -> bool) {
        let partition = PartitionId::of(slot).0;
        let mut continues = true;
        self.scan_ranges(
            Db(0),
            Cursor::at(partition, 0),
            partition + 1,
            &mut |record| {
                if let Some(found) = record.map(KeyView::of_raw)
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
            if self.keeps_expired() {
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
        let whole = self.resolve_or_omit(db, record)?;
        Some(self.value_of(Record::trusted(&whole), now).digest(name))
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
            let Some(next) = keyspace
                .partition_from(partition)
                .filter(|next| next.0 < end)
            else {
                break;
            };
            if next.0 != partition {
                partition = next.0;
                hash = 0;
            }
            let table = keyspace
                .table(PartitionId(partition))
                .expect("a partition with keys has a table");
            let next = table.visit_range(hash, &mut |entry| {
                visit(Some(self.raw_record(entry.handle)));
            });
            match next {
                Some(next) => hash = next,
                None => {
                    partition += 1;
                    hash = 0;
                }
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
