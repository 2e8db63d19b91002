//! Chooses the values to spill.
//!
//! A hand goes round the tables in hash order, which is random. It collects a batch of values that
//! may be spilled, and spills the least used quarter. Unlike sampling, a lap also shows when almost
//! nothing is left to spill.

use super::SpillStep;
use super::stub::{STUB_VALUE_BYTES, Stub};
use crate::key::{Db, PartitionId};
use crate::shard::Shard;
use crate::storage::record::{self, Record, Shape, Tag};
use crate::storage::table::Entry;
use std::cmp::Reverse;

/// A shorter value would save too little for the disk read that it costs.
const VALUE_BYTES_MIN: usize = 256;
const BATCH_LEN: usize = 32;
const VICTIMS_ONE_IN: usize = 4;
/// Table entries visited per step: about 20 µs, because the size class of most rules them out
/// without a cache miss.
const VISITS_PER_STEP: usize = 4096;
/// Timer wheel entries swept per spilled value. A record with a TTL leaves a dead slot, which only
/// a sweep frees.
const SWEEP_PER_VICTIM: usize = 128;

/// The position of the hand among the keys.
#[derive(Clone, Copy, Default)]
pub(super) struct KeyPosition {
    db: u16,
    partition: u16,
    hash: u32,
}

struct Candidate {
    db: Db,
    partition: PartitionId,
    entry: Entry,
}

impl Shard {
    /// Spills values until about `bytes` of memory are freed, or for about 20 µs if it finds few.
    /// Also returns the memory of the values that it considered.
    pub(super) fn spill_values(&mut self, bytes: usize, now: u64) -> (SpillStep, usize) {
        let (spills_all, entry_bytes_max) = (
            self.cold().options.spills_all,
            self.cold().log.entry_bytes_max(),
        );
        let (mut freed, mut candidate_bytes, mut visits, mut batch) =
            (0, 0, VISITS_PER_STEP, Vec::new());
        while freed < bytes && visits > 0 {
            let is_lap_over = self.collect_candidates(&mut batch, &mut visits, entry_bytes_max);
            candidate_bytes += batch
                .iter()
                .map(|candidate| self.heap.bytes_of(candidate.entry.handle))
                .sum::<usize>();
            let count = if spills_all {
                batch.len()
            } else {
                batch.len().div_ceil(VICTIMS_ONE_IN)
            };
            batch.sort_by_cached_key(|candidate| {
                Reverse(self.coldness(self.raw_record(candidate.entry.handle), now))
            });
            for victim in batch.drain(..).take(count) {
                if freed < bytes {
                    let Some(saved_bytes) = self.spill_value(&victim) else {
                        return (SpillStep::Refused, candidate_bytes);
                    };
                    freed += saved_bytes;
                }
            }
            if is_lap_over {
                self.cold_mut().hand.position = KeyPosition::default();
                return (SpillStep::LapOver, candidate_bytes);
            }
        }
        (SpillStep::More, candidate_bytes)
    }

    /// Fills `batch`, visiting about `visits` entries at most. Returns whether the hand has reached
    /// the end.
    fn collect_candidates(
        &mut self,
        batch: &mut Vec<Candidate>,
        visits: &mut usize,
        entry_bytes_max: usize,
    ) -> bool {
        let KeyPosition {
            mut db,
            mut partition,
            mut hash,
        } = self.cold().hand.position;
        let bytes_min = if self.cold().options.spills_all {
            0
        } else {
            VALUE_BYTES_MIN
        };
        while let Some(keyspace) = self
            .dbs
            .get(usize::from(db))
            .filter(|_| batch.len() < BATCH_LEN && *visits > 0)
        {
            let Some(next) = keyspace.partition_from(partition) else {
                (db, partition, hash) = (db + 1, 0, 0);
                continue;
            };
            let table = keyspace
                .table(next)
                .expect("a partition with keys has a table");
            let mut visited = 0;
            let next_hash =
                table.visit_range(if next.0 == partition { hash } else { 0 }, &mut |entry| {
                    visited += 1;
                    if self.heap.capacity(entry.handle) >= bytes_min {
                        self.heap.prefetch_head(entry.handle);
                        batch.push(Candidate {
                            db: Db(db),
                            partition: next,
                            entry,
                        });
                    }
                });
            *visits = visits.saturating_sub(visited.max(1));
            (partition, hash) = next_hash.map_or((next.0 + 1, 0), |hash| (next.0, hash));
        }
        batch.retain(|candidate| {
            let record = self.raw_record(candidate.entry.handle);
            // Active expiry edits a hash with field TTLs, and must not wait for the disk.
            let is_packed =
                !record.is_stub() && !record.tag().is_large() && !record.tag().is_timed();
            is_packed
                && (bytes_min..=entry_bytes_max).contains(&record.value().len())
                && !self.is_being_sliced(candidate.db, record.key())
        });
        self.cold_mut().hand.position = KeyPosition {
            db,
            partition,
            hash,
        };
        db >= self.db_count()
    }

    /// Returns the memory freed, or `None` if the log refused the value.
    fn spill_value(
        &mut self,
        &Candidate {
            db,
            partition,
            entry,
        }: &Candidate,
    ) -> Option<usize> {
        let (old, record) = (entry.handle, self.raw_record(entry.handle));
        let (id, bytes) = (
            self.cold().log.append(record.value())?,
            Shape::new(record.key().len(), STUB_VALUE_BYTES, record.deadline()).bytes(),
        );
        let table = self.dbs[usize::from(db.0)]
            .table(partition)
            .expect("the candidate is in it");
        let (place, _) = table
            .find(entry.hash, |handle| handle == old)
            .expect("spilling removes no key");
        let new = self.heap.take(bytes);
        let (old_bytes, new_bytes) = (self.heap.bytes_of(old), self.heap.bytes_of(new));
        let (source, target) = self.heap.bytes_pair(old, new);
        let record = Record::trusted(source);
        let saved_bytes = (old_bytes as isize - new_bytes as isize) as i32;
        let stub = Stub {
            id,
            saved_bytes,
            tag: record.tag(),
            first_byte: record.value().first().copied().unwrap_or(0),
        };
        record::write(
            target,
            Tag::STUB,
            record.access(),
            record.deadline(),
            record.key(),
            &stub.encode(),
        );
        self.swap_record(db, partition, place, old, new);
        self.dbs[usize::from(db.0)].note_bytes(new_bytes, old_bytes);
        if self.wheel.is_sweeping() {
            self.sweep(SWEEP_PER_VICTIM);
        }
        Some(old_bytes.saturating_sub(new_bytes))
    }
}
