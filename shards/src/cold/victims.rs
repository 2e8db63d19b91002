//! Chooses the values to spill.
//!
//! A hand goes round the tables in hash order, which is random. It collects a batch of values that may be spilled, and spills the
//! least used quarter. Unlike sampling, a lap also shows when almost nothing is left to spill.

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
/// Table entries visited per step: about 20 µs, because the size class of most rules them out without a cache miss.
const VISITS_PER_STEP: usize = 4096;
/// A shard is exhausted if less than this fraction of its memory could be spilled.
const EXHAUSTED_DIVISOR: usize = 64;
/// Timer wheel entries swept per spilled value. A record with a TTL leaves a dead slot, which only a sweep frees.
const SWEEP_PER_VICTIM: usize = 128;

#[derive(Default)]
pub(super) struct Hand {
    db: u16,
    partition: u16,
    hash: u32,
    /// The memory of this lap's candidates, or `None` if the lap was interrupted.
    lap_bytes: Option<usize>,
    /// The shard's usage when a lap found it exhausted.
    exhausted_at_bytes: Option<usize>,
}

/// Why [`Shard::spill`] returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpillStep {
    /// It has done a step's work.
    More,
    /// The hand has passed all keys.
    LapOver,
    /// The log takes no more for now.
    Refused,
}

struct Candidate {
    db: Db,
    partition: PartitionId,
    entry: Entry,
}

#[doc(hidden)]
impl Shard {
    /// Spills values until about `bytes` of memory are freed, or for about 20 µs if it finds few.
    pub fn spill(&mut self, bytes: usize, now: u64) -> SpillStep {
        let (spills_all, entry_bytes_max) = (self.cold().options.spills_all, self.cold().log.entry_bytes_max());
        let (mut freed, mut visits, mut batch) = (0, VISITS_PER_STEP, Vec::new());
        while freed < bytes && visits > 0 {
            let is_lap_over = self.collect_candidates(&mut batch, &mut visits, entry_bytes_max);
            let count = if spills_all { batch.len() } else { batch.len().div_ceil(VICTIMS_ONE_IN) };
            batch.sort_by_cached_key(|candidate| Reverse(self.coldness(self.raw_record(candidate.entry.handle), now)));
            for victim in batch.drain(..).take(count) {
                if freed < bytes {
                    let Some(saved_bytes) = self.spill_value(&victim) else { return SpillStep::Refused };
                    freed += saved_bytes;
                }
            }
            if is_lap_over {
                self.end_lap();
                return SpillStep::LapOver;
            }
        }
        SpillStep::More
    }

    /// Whether waiting for this shard to spill is pointless, because nearly all of its data must stay in memory.
    pub fn is_spill_exhausted(&self) -> bool {
        let (hand, used_bytes) = (&self.cold().hand, self.used_bytes());
        let threshold = used_bytes / EXHAUSTED_DIVISOR;
        hand.exhausted_at_bytes.is_some_and(|before| used_bytes <= before + threshold) && hand.lap_bytes.unwrap_or(0) <= threshold
    }

    /// Call when there is enough free memory. What the hand has seen may be outdated by the time it moves again.
    pub fn pause_spilling(&mut self) {
        let hand = &mut self.cold_mut().hand;
        (hand.lap_bytes, hand.exhausted_at_bytes) = (None, None);
    }
}

impl Shard {
    /// Fills `batch`, visiting about `visits` entries at most. Returns whether the hand has reached the end.
    fn collect_candidates(&mut self, batch: &mut Vec<Candidate>, visits: &mut usize, entry_bytes_max: usize) -> bool {
        let Hand { mut db, mut partition, mut hash, .. } = self.cold().hand;
        let bytes_min = if self.cold().options.spills_all { 0 } else { VALUE_BYTES_MIN };
        while let Some(keyspace) = self.dbs.get(usize::from(db)).filter(|_| batch.len() < BATCH_LEN && *visits > 0) {
            let Some(next) = keyspace.partition_from(partition) else {
                (db, partition, hash) = (db + 1, 0, 0);
                continue;
            };
            let table = keyspace.table(next).expect("a partition with keys has a table");
            let mut visited = 0;
            let next_hash = table.visit_range(if next.0 == partition { hash } else { 0 }, &mut |entry| {
                visited += 1;
                if self.heap.capacity(entry.handle) >= bytes_min {
                    self.heap.prefetch_head(entry.handle);
                    batch.push(Candidate { db: Db(db), partition: next, entry });
                }
            });
            *visits = visits.saturating_sub(visited.max(1));
            (partition, hash) = next_hash.map_or((next.0 + 1, 0), |hash| (next.0, hash));
        }
        batch.retain(|candidate| {
            let record = self.raw_record(candidate.entry.handle);
            // Active expiry edits a hash with field TTLs, and must not wait for the disk.
            let is_packed = !record.is_stub() && !record.tag().is_large() && !record.tag().is_timed();
            is_packed && (bytes_min..=entry_bytes_max).contains(&record.value().len()) && !self.is_being_sliced(candidate.db, record.key())
        });
        let bytes: usize = batch.iter().map(|candidate| self.heap.bytes_of(candidate.entry.handle)).sum();
        let hand = &mut self.cold_mut().hand;
        (hand.db, hand.partition, hand.hash, hand.lap_bytes) = (db, partition, hash, hand.lap_bytes.map(|before| before + bytes));
        db >= self.db_count()
    }

    fn end_lap(&mut self) {
        let used_bytes = self.used_bytes();
        let hand = &mut self.cold_mut().hand;
        let exhausted_at_bytes = hand.lap_bytes.filter(|bytes| *bytes <= used_bytes / EXHAUSTED_DIVISOR).map(|_| used_bytes);
        *hand = Hand { lap_bytes: Some(0), exhausted_at_bytes, ..Hand::default() };
    }

    /// Returns the memory freed, or `None` if the log refused the value.
    fn spill_value(&mut self, &Candidate { db, partition, entry }: &Candidate) -> Option<usize> {
        let (old, record) = (entry.handle, self.raw_record(entry.handle));
        let (id, bytes) =
            (self.cold().log.append(record.value())?, Shape::new(record.key().len(), STUB_VALUE_BYTES, record.deadline()).bytes());
        let table = self.dbs[usize::from(db.0)].table(partition).expect("the candidate is in it");
        let (place, _) = table.find(entry.hash, |handle| handle == old).expect("spilling removes no key");
        let new = self.heap.take(bytes);
        let (old_bytes, new_bytes) = (self.heap.bytes_of(old), self.heap.bytes_of(new));
        let (source, target) = self.heap.bytes_pair(old, new);
        let record = Record::trusted(source);
        let saved_bytes = (old_bytes as isize - new_bytes as isize) as i32;
        let stub = Stub { id, saved_bytes, tag: record.tag(), first_byte: record.value().first().copied().unwrap_or(0) };
        record::write(target, Tag::STUB, record.access(), record.deadline(), record.key(), &stub.encode());
        self.swap_record(db, partition, place, old, new);
        self.dbs[usize::from(db.0)].note_bytes(new_bytes, old_bytes);
        if self.wheel.is_sweeping() {
            self.sweep(SWEEP_PER_VICTIM);
        }
        Some(old_bytes.saturating_sub(new_bytes))
    }
}
